//! What the suite of moto does not check, on an encrypted cluster whose queues span two groups.

use anyhow::{Context, Result, ensure};
use elastickv_proto::v1;
use elastickv_tests::cluster::Cluster;
use elastickv_tests::sqs::{Message, SqsClient, arn, redrive_policy};
use elastickv_tests::wait::{self, TIMEOUT};
use elastickv_tests::{partitions, test_slots};
use serde_json::{Value as Json, json};
use tokio::task::JoinSet;

use super::{config, divide_queues};

const POLLS: usize = 200;
const DEAD_LETTERS: u64 = 30;

#[tokio::test(flavor = "multi_thread")]
async fn queues_work_across_groups() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let cluster = config("sqs-behavior").encrypted().start().await?;
    cluster.encrypt().await?;
    let mut client = cluster.nodes()[0].sqs();
    for queue in ["failed", "polled", "large"] {
        client.create(queue, json!({})).await?;
    }
    client.create("jobs", json!({"RedrivePolicy": redrive_policy("failed", 1)})).await?;
    client.create("orders.fifo", json!({"DeduplicationScope": "messageGroup"})).await?;
    divide_queues(&cluster).await?;

    a_send_wakes_one_poll(&cluster).await.context("long polls")?;
    large_messages_pass_through_every_node(&cluster).await.context("large messages")?;
    a_repeated_attempt_gets_the_same_messages(&mut client).await.context("FIFO")?;
    bad_requests_change_nothing(&mut client).await.context("bad requests")?;
    a_redrive_survives_a_failover(&cluster).await.context("redrive")?;
    cluster.check_group_digests().await?;
    cluster.finish().await
}

async fn receive_all(
    client: &mut SqsClient,
    queue: &str,
    count: usize,
    timeout: u32,
) -> Result<Vec<Message>> {
    let mut messages = Vec::new();
    while messages.len() < count {
        let options = json!({"MaxNumberOfMessages": 10, "WaitTimeSeconds": 20, "VisibilityTimeout": timeout});
        let more = client.receive(queue, options).await?;
        ensure!(!more.is_empty(), "only {} of {count} messages have arrived", messages.len());
        messages.extend(more);
    }
    Ok(messages)
}

async fn a_send_wakes_one_poll(cluster: &Cluster) -> Result<()> {
    let (node, mut polls) = (&cluster.nodes()[1], JoinSet::new());
    let calls = async || cluster.sum_of_metric("elastickv_executed_calls").await;
    let count_clients =
        async |count| cluster.sum_of_metric("elastickv_sqs_clients").await.is_ok_and(|it| it == count);
    for mut client in (0..POLLS).map(|_| node.sqs()) {
        polls.spawn(async move {
            client.receive("polled", json!({"WaitTimeSeconds": 20, "VisibilityTimeout": 600})).await
        });
    }
    wait::until_true("all polls", TIMEOUT, async || count_clients(POLLS as u64 + 1).await).await?;
    // This message comes after the first attempts of the polls.
    let mut sender = cluster.nodes()[2].sqs();
    sender.run("SendMessage", "polled", json!({"MessageBody": "delayed", "DelaySeconds": 1})).await?;
    ensure!(polls.join_next().await.context("no poll")???.len() == 1, "the end of a delay must wake a poll");

    let before = calls().await?;
    sender.send("polled", "now").await?;
    ensure!(polls.join_next().await.context("no poll")???.len() == 1, "a send must wake a poll");
    let used = calls().await? - before;
    println!("with {POLLS} polls, a send and its receive have needed {used} calls");
    ensure!(used < POLLS as u64 / 4, "{used} calls");

    polls.shutdown().await;
    wait::until_true("closed polls", TIMEOUT, async || count_clients(2).await).await?;
    sender.send("polled", "last").await?;
    let last = receive_all(&mut sender, "polled", 1, 600).await?;
    ensure!(last[0].receives == 1, "a closed connection has received the message");
    Ok(())
}

async fn large_messages_pass_through_every_node(cluster: &Cluster) -> Result<()> {
    let body = "é".repeat(1 << 19);
    for node in cluster.nodes() {
        let mut client = node.sqs();
        for _ in 0..5 {
            client.send("large", &body).await?;
        }
        for message in receive_all(&mut client, "large", 5, 600).await? {
            ensure!(message.body == body, "the body has changed");
            client.delete("large", &message).await?;
        }
    }
    Ok(())
}

async fn a_repeated_attempt_gets_the_same_messages(client: &mut SqsClient) -> Result<()> {
    let entry = |n: u32| json!({"Id": n.to_string(), "MessageBody": n.to_string(), "MessageGroupId": n.to_string(), "MessageDeduplicationId": "same"});
    client
        .run("SendMessageBatch", "orders.fifo", json!({"Entries": Json::from_iter((0..10).map(entry))}))
        .await?;
    let mut attempt = async |id: &str| {
        let options =
            json!({"MaxNumberOfMessages": 6, "ReceiveRequestAttemptId": id, "VisibilityTimeout": 600});
        anyhow::Ok(Vec::from_iter(
            client.receive("orders.fifo", options).await?.into_iter().map(|it| it.handle),
        ))
    };
    let (first, repeated, second) = (attempt("a").await?, attempt("a").await?, attempt("b").await?);
    ensure!(
        first.len() == 6 && repeated == first && second.len() == 4,
        "{first:?}, {repeated:?}, {second:?}"
    );
    Ok(())
}

async fn bad_requests_change_nothing(client: &mut SqsClient) -> Result<()> {
    let bad_attribute = json!({"n": {"DataType": "Number", "StringValue": "many"}});
    for (operation, body, code) in [
        ("SendMessage", json!({"MessageBody": "\u{1}"}), "InvalidMessageContents"),
        (
            "SendMessage",
            json!({"MessageBody": "a", "MessageAttributes": bad_attribute}),
            "InvalidParameterValue",
        ),
        ("SendMessage", json!({"MessageBody": 7}), "MalformedInput"),
        ("SendMessage", json!({"MessageBody": "a".repeat((1 << 20) + 1)}), "InvalidParameterValue"),
        ("ReceiveMessage", json!({"AttributeNames": vec!["a"; 1000]}), "InvalidParameterValue"),
        ("DeleteMessage", json!({"ReceiptHandle": "AAAA"}), "ReceiptHandleIsInvalid"),
        (
            "SetQueueAttributes",
            json!({"Attributes": {"DelaySeconds": "9", "VisibilityTimeout": "-1"}}),
            "InvalidAttributeValue",
        ),
        (
            "SetQueueAttributes",
            json!({"Attributes": {"DelaySeconds": "9", "RedrivePolicy": redrive_policy("none", 1)}}),
            "InvalidParameterValue",
        ),
        ("Unknown", json!({}), "InvalidAction"),
    ] {
        let response = client.call(operation, "large", body).await?;
        ensure!(
            response.headers.get("x-amzn-query-error") == Some(&format!("{code};Sender")),
            "{response:?}"
        );
    }
    let attributes =
        client.run("GetQueueAttributes", "large", json!({"AttributeNames": ["DelaySeconds"]})).await?;
    ensure!(attributes["Attributes"]["DelaySeconds"] == "0" && client.depth("large").await? == [0; 3]);

    // A web page could send this request through an image.
    let signature = "X-Amz-Algorithm=AWS4-HMAC-SHA256&X-Amz-Credential=k/d/r/sqs/t&X-Amz-Date=d&X-Amz-SignedHeaders=host&X-Amz-Signature=0";
    let response = client
        .send_raw(&format!("GET /1/large?Action=DeleteQueue&{signature} HTTP/1.1\r\nhost: a\r\n\r\n"))
        .await?;
    ensure!(response.status == 403 && response.body.to_string().contains("refuses browsers"), "{response:?}");
    Ok(())
}

async fn a_redrive_survives_a_failover(cluster: &Cluster) -> Result<()> {
    let [leader, follower, _] = cluster.leader_and_followers().await?;
    let mut client = follower.sqs();
    for number in 0..DEAD_LETTERS {
        client.send("jobs", &number.to_string()).await?;
    }
    let originals = receive_all(&mut client, "jobs", DEAD_LETTERS as usize, 0).await?;
    while client.depth("jobs").await? != [0; 3] {
        client.receive("jobs", json!({"VisibilityTimeout": 0})).await?;
    }
    let dead = receive_all(&mut client, "failed", 1, 0).await?.remove(0);
    let attributes = &dead.json["Attributes"];
    ensure!(attributes["DeadLetterQueueSourceArn"] == arn("jobs") && dead.receives == 2, "{dead:?}");
    let is_original = |it: &Message| {
        it.id == dead.id && it.json["Attributes"]["SentTimestamp"] == attributes["SentTimestamp"]
    };
    ensure!(originals.iter().any(is_original), "a dead letter must keep its id and its time");

    let source = json!({"SourceArn": arn("failed"), "MaxNumberOfMessagesPerSecond": 10});
    client.run("StartMessageMoveTask", "", source.clone()).await?;
    let task = async || {
        anyhow::Ok(follower.sqs().run("ListMessageMoveTasks", "", source.clone()).await?["Results"][0].take())
    };
    let has_begun = async || task().await.is_ok_and(|task| task["ApproximateNumberOfMessagesMoved"] != 0);
    wait::until_true("the first moves", TIMEOUT, has_begun).await?;
    cluster.kill(&[leader.index])?;
    wait::until_true("the end of the task", TIMEOUT, async || {
        task().await.is_ok_and(|it| it["Status"] == "COMPLETED")
    })
    .await?;
    cluster.start(leader.index)?;
    ensure!(client.depth("failed").await? == [0; 3] && client.depth("jobs").await? == [DEAD_LETTERS, 0, 0]);
    let moved = receive_all(&mut client, "jobs", DEAD_LETTERS as usize, 600).await?;
    let mut bodies = moved.iter().map(|it| it.body.parse()).collect::<Result<Vec<u64>, _>>()?;
    bodies.sort_unstable();
    ensure!(bodies == Vec::from_iter(0..DEAD_LETTERS), "{bodies:?}");
    ensure!(moved.iter().all(|it| it.receives == 1 && originals.iter().all(|old| old.id != it.id)));
    cluster.settle(TIMEOUT).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn expired_purged_and_deleted_messages_leave_no_rows() -> Result<()> {
    let cluster = config("sqs-cleanup").nodes(1).start().await?;
    let (node, queues) =
        (cluster.node(cluster.settle(TIMEOUT).await?), ["expired.fifo", "purged", "deleted"]);
    let mut client = node.sqs();
    for queue in queues {
        let retention = if queue == "expired.fifo" { "60" } else { "86400" };
        client.create(queue, json!({"MessageRetentionPeriod": retention})).await?;
        for batch in 0..40 {
            let entry = |n: u32| {
                let id = queue.ends_with(".fifo").then(|| format!("{batch}-{n}"));
                json!({"Id": n.to_string(), "MessageBody": "a", "MessageGroupId": n.to_string(), "MessageDeduplicationId": id})
            };
            client
                .run("SendMessageBatch", queue, json!({"Entries": Json::from_iter((0..10).map(entry))}))
                .await?;
        }
        client.receive(queue, json!({"MaxNumberOfMessages": 10, "VisibilityTimeout": 3600})).await?;
        ensure!(client.depth(queue).await? == [390, 10, 0]);
    }
    let metric = |state| format!("elastickv_sqs_messages{{state=\"{state}\"");
    wait::until_true("the metrics", TIMEOUT, async || {
        cluster.sum_of_metric(&metric("visible")).await.is_ok_and(|it| it == 1170)
    })
    .await?;
    client.run("PurgeQueue", "purged", json!({})).await?;
    client.send("purged", "after the purge").await?;
    client.run("DeleteQueue", "deleted", json!({})).await?;
    wait::until("the cleanup", TIMEOUT * 2, || async {
        let rows =
            node.client().as_internal().scan_all(elastickv_tests::client::Consistency::Linearizable).await?;
        // The secret, two definitions with eight copies, two rows with counters, the three rows of one message,
        // and the deduplication ids.
        ensure!(rows.len() == 24 + 400, "{} rows are left", rows.len());
        Ok(())
    })
    .await?;
    ensure!(
        partitions::queues(&node.client()).await?.len() == 2 && client.depth("purged").await? == [1, 0, 0]
    );
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn a_dead_letter_queue_that_is_down_blocks_no_other_message() -> Result<()> {
    let cluster = config("sqs-poison").setting("request-timeout", "2s").start_with_learners(4).await?;
    let (leader, other) = (cluster.node(cluster.leader(TIMEOUT).await?), &cluster.nodes()[3]);
    let mut client = leader.sqs();
    client.create("failed", json!({})).await?;
    let start = partitions::queues(&leader.client()).await?.pop_first().context("no queue")?;
    client.create("jobs", json!({"RedrivePolicy": redrive_policy("failed", 1)})).await?;
    let settings =
        v1::ConfigurePlacementRequest { replicas: Some(1), paused: Some(true), ..Default::default() };
    cluster.ranges().configure(settings).await?;
    cluster.ranges().split(&[[&start[..], &[0]].concat(), [&start[..], &[8]].concat()]).await?;
    cluster.ranges().move_key([&start[..], &[0]].concat(), &[&other.name]).await?;
    client.send("jobs", "poison").await?;
    receive_all(&mut client, "jobs", 1, 0).await?;
    client.send("jobs", "good").await?;

    cluster.kill(&[other.index])?;
    ensure!(receive_all(&mut client, "jobs", 1, 600).await?[0].body == "good");
    ensure!(client.depth("jobs").await? == [0, 1, 1], "the dead letter must wait in its queue");
    cluster.start(other.index)?;
    cluster.settle(TIMEOUT).await?;
    cluster.finish().await
}
