//! Clients on three nodes get the answers that they get from one Valkey.

use std::net::SocketAddr;

use anyhow::{Context, Result, ensure};
use elastickv_tests::cluster::ClusterConfig;
use elastickv_tests::redis::{Connection, ReferenceServer, Reply};
use elastickv_tests::test_slots;
use elastickv_tests::wait::{self, TIMEOUT};

use crate::redis::common::steady_config;

const SUBSCRIPTIONS: [&[&str]; 3] = [
    &["SUBSCRIBE news", "SUBSCRIBE sport", "PSUBSCRIBE n*"],
    &["SUBSCRIBE news", "PSUBSCRIBE n*", "PSUBSCRIBE s*", "SSUBSCRIBE orders"],
    &["SUBSCRIBE weather", "SSUBSCRIBE orders", "SSUBSCRIBE news"],
];
/// Each question is a pipeline.
const QUESTIONS: [&str; 18] = [
    "PUBSUB CHANNELS",
    "PUBSUB CHANNELS *s*",
    "PUBSUB SHARDCHANNELS",
    "PUBSUB NUMSUB news sport weather none news",
    "PUBSUB SHARDNUMSUB orders news none",
    "PUBSUB NUMPAT",
    "PUBLISH news 1",
    "SPUBLISH orders 1",
    "MULTI; PUBLISH news 1; PUBLISH none 1; SPUBLISH orders 1; PUBSUB NUMSUB weather; EXEC",
    // The script must write only once, and the second channel depends on the first count.
    "DEL runs; EVAL return{redis.call('INCR','runs'),redis.call('PUBLISH','news','1')} 0; GET runs",
    "EVAL return(redis.call('PUBLISH',ARGV[redis.call('PUBLISH','news','1')],'1')) 0 a a a sport",
    "CLIENT LIST",
    "CLIENT LIST TYPE pubsub",
    "CLIENT LIST TYPE normal",
    "CLIENT LIST TYPE replica",
    "CLUSTER INFO",
    "CLUSTER SLOTS",
    "CLUSTER KEYSLOT a",
];

/// Removes what may differ between two servers: the order of names, and the details of connections.
fn comparable(question: &str, reply: Reply) -> Result<Reply> {
    let mut lines = if question.contains("CHANNELS") {
        reply.texts()?
    } else if question.starts_with("CLIENT LIST") {
        let is_stable =
            |field: &&str| ["name=", "sub=", "psub=", "ssub="].iter().any(|name| field.starts_with(name));
        reply
            .text()?
            .lines()
            .map(|line| Vec::from_iter(line.split(' ').filter(is_stable)).join(" "))
            .collect()
    } else {
        return Ok(reply);
    };
    lines.sort();
    Ok(Reply::Array(lines.iter().map(Reply::bulk).collect()))
}

async fn connect(address: SocketAddr, name: &str) -> Result<(Connection, i64)> {
    let mut connection = Connection::open(address).await?;
    connection.run(&format!("CLIENT SETNAME {name}")).await?;
    let id = connection.run("CLIENT ID").await?.integer()?;
    Ok((connection, id))
}

/// Returns the questions with their answers.
async fn ask(addresses: [SocketAddr; 3]) -> Result<Vec<String>> {
    let mut subscribers = Vec::new();
    let mut clients = Vec::new();
    for (number, (address, lines)) in addresses.into_iter().zip(SUBSCRIPTIONS).enumerate() {
        let (mut subscriber, _) = connect(address, &format!("subscriber-{number}")).await?;
        for line in lines {
            subscriber.run(line).await?;
        }
        subscribers.push(subscriber);
        clients.push(connect(address, &format!("client-{number}")).await?);
    }
    let ids = Vec::from_iter(clients.iter().map(|(_, id)| id.to_string()));
    let mut answers = Vec::new();
    for (client, _) in &mut clients {
        for question in QUESTIONS {
            let commands = Vec::from_iter(question.split("; ").map(|line| Vec::from_iter(line.split(' '))));
            for reply in client.pipeline(&commands).await? {
                answers.push(format!("{question}: {:?}", comparable(question, reply)?));
            }
        }
        let by_id = client.run(&format!("CLIENT LIST ID {} {}", ids[0], ids[2])).await?;
        answers.push(format!("by id: {:?}", comparable("CLIENT LIST", by_id)?));
    }
    let (client, _) = clients.first_mut().context("no client")?;
    for line in [format!("CLIENT KILL ID {}", ids[1]), "CLIENT KILL TYPE pubsub".to_owned()] {
        answers.push(format!("killed: {:?}", client.run(&line).await?));
    }
    answers.push(format!("left: {:?}", comparable("CLIENT LIST", client.run("CLIENT LIST").await?)?));
    Ok(answers)
}

async fn differences(config: ClusterConfig) -> Result<Vec<(String, String)>> {
    let reference = ReferenceServer::start_package("valkey-server", &[]).await?;
    let expected = ask([reference.address; 3]).await?;
    let _slot = test_slots::acquire().await?;
    let cluster = config.start().await?;
    cluster.divide_adapters().await?;
    let found = ask(cluster.leader_and_followers().await?.map(|node| node.redis_address)).await?;
    cluster.finish().await?;
    Ok(expected.into_iter().zip(found).filter(|(expected, found)| expected != found).collect())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: needs Valkey"]
async fn three_nodes_answer_like_one_valkey() -> Result<()> {
    let differences = differences(steady_config("one-server")).await?;
    ensure!(differences.is_empty(), "{differences:#?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: needs Valkey"]
async fn control_a_node_that_answers_only_for_itself_differs() -> Result<()> {
    let config = steady_config("three-servers").setting("testing-without", "one-redis-server");
    let differences = differences(config).await?;
    for command in ["PUBSUB NUMSUB", "PUBSUB CHANNELS", "CLIENT LIST", "killed"] {
        ensure!(differences.iter().any(|(expected, _)| expected.starts_with(command)), "{command} is equal");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn a_client_is_found_and_unblocked_through_another_node_while_the_third_is_down() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let cluster = steady_config("one-server-unblock").start().await?;
    let [leader, follower, dead] = cluster.leader_and_followers().await?;
    let (mut blocked, id) = connect(follower.redis_address, "blocked").await?;
    let mut subscriber = follower.redis().await?;
    subscriber.run("SUBSCRIBE news").await?;
    cluster.kill(&[dead.index])?;
    blocked.send(&["BLPOP", "empty", "0"]).await?;
    wait::until("the client to be blocked", TIMEOUT, || async {
        let line = leader.redis().await?.run(&format!("CLIENT LIST ID {id}")).await?.text()?;
        ensure!(line.contains("name=blocked") && line.contains("flags=b"), "{line}");
        Ok(())
    })
    .await?;
    let mut operator = leader.redis().await?;
    ensure!(operator.run(&format!("CLIENT UNBLOCK {id}")).await? == Reply::Integer(1));
    ensure!(blocked.receive().await? == Reply::Nil);
    ensure!(operator.run("EVAL return(redis.call('PUBLISH','news','1')) 0").await? == Reply::Integer(1));
    cluster.finish().await
}
