//! A revocation ends the deliveries that a user has set up: events, dead letters and move tasks.

use anyhow::{Context, Result, ensure};
use elastickv_tests::s3::events::{self, configuration};
use elastickv_tests::sqs::{arn, redrive_policy};
use elastickv_tests::test_slots;
use elastickv_tests::wait::{self, TIMEOUT};
use serde_json::{Value, json};

use super::{SharedCluster, Tenant, YES};

/// The name of a user, and the commands that take its grants. `GRANTS` stands for the grants that it had.
const REVOCATIONS: [(&str, &[&str]); 4] = [
    ("target", &["user revoke target write=queue:target-their*"]),
    ("source", &["user revoke source all=bucket:source all=queue:source-own*"]),
    ("removed", &["user remove removed"]),
    ("namesake", &["user remove namesake", "user add namesake GRANTS"]),
];
const DELIVERIES: [&str; 4] = ["new events", "waiting events", "dead letters", "moves"];
/// At one message per second, a move task runs longer than the test.
const MOVED_BATCHES: usize = 30;

fn grants(name: &str) -> String {
    format!("all=bucket:{name} all=queue:{name}-own* write=queue:{name}-their*")
}

/// The resources of one user, as an owner of all data sees them.
struct Team<'a> {
    name: &'a str,
    owner: &'a Tenant<'a>,
}

impl Team<'_> {
    fn queue(&self, suffix: &str) -> String {
        format!("{}-{suffix}", self.name)
    }

    async fn configure(&self, author: &Tenant<'_>) -> Result<()> {
        let rules =
            configuration(&[("new", &self.queue("their-events")), ("late", &self.queue("their-late"))]);
        let unchecked = [("x-amz-skip-destination-validation", "true")];
        author.s3(0).call(&format!("PUT /{}?notification", self.name), &unchecked, rules).await?.success()?;
        let policy = json!({"Attributes": {"RedrivePolicy": redrive_policy(&self.queue("their-dead"), 1)}});
        author.sqs(1).run("SetQueueAttributes", &self.queue("own"), policy).await.map(drop)
    }

    /// Starts all deliveries. One event waits, because its queue does not exist yet.
    async fn set_up(&self, author: &Tenant<'_>) -> Result<()> {
        let mut sqs = self.owner.sqs(2);
        for suffix in ["own", "own-dead", "their-events", "their-dead", "their-moved"] {
            sqs.create(&self.queue(suffix), json!({})).await?;
        }
        author.s3(0).run(&format!("PUT /{}", self.name), "").await?;
        self.configure(author).await?;
        self.owner.s3(2).run(&format!("PUT /{}/late", self.name), "").await?;

        let dead = self.queue("own-dead");
        let policy = json!({"RedrivePolicy": redrive_policy(&dead, 1)});
        sqs.create(&self.queue("own-source"), policy).await?;
        let entries =
            Value::from_iter((0..10).map(|id| json!({"Id": id.to_string(), "MessageBody": "dead"})));
        for _ in 0..MOVED_BATCHES {
            sqs.run("SendMessageBatch", &dead, json!({"Entries": entries})).await?;
        }
        let target = arn(&self.queue("their-moved"));
        let task =
            json!({"SourceArn": arn(&dead), "DestinationArn": target, "MaxNumberOfMessagesPerSecond": 1});
        author.sqs(0).run("StartMessageMoveTask", &dead, task).await.map(drop)
    }

    async fn has_events(&self, suffix: &str) -> Result<bool> {
        Ok(!events::receive(&mut self.owner.sqs(0), &self.queue(suffix)).await?.is_empty())
    }

    /// A message that is not moved must stay available.
    async fn moves_dead_letters(&self) -> Result<bool> {
        let (own, dead) = (self.queue("own"), self.queue("their-dead"));
        let before = self.owner.sqs(0).depth(&dead).await?;
        self.owner.sqs(0).send(&own, "poison").await?;
        wait::until("the second receive", TIMEOUT, async || {
            let mut sqs = self.owner.sqs(0);
            let received = sqs.receive(&own, json!({"VisibilityTimeout": 0})).await?;
            if let Some(message) = received.iter().find(|message| message.receives > 1) {
                return sqs.delete(&own, message).await.map(|()| false);
            }
            ensure!(sqs.depth(&dead).await? != before);
            Ok(true)
        })
        .await
    }

    async fn keeps_moving(&self) -> Result<bool> {
        let dead = self.queue("own-dead");
        let task = async || {
            let request = json!({"SourceArn": arn(&dead)});
            anyhow::Ok(
                self.owner.sqs(0).run("ListMessageMoveTasks", &dead, request).await?["Results"][0].take(),
            )
        };
        let moved = |task: &Value| task["ApproximateNumberOfMessagesMoved"].as_u64().context("no count");
        let before = moved(&task().await?)?;
        wait::until("the task to move or fail", TIMEOUT, async || {
            let task = task().await?;
            // One step may have begun before the revocation.
            let has_moved = moved(&task)? > before + 1;
            ensure!(has_moved || task["FailureReason"] == "AccessDenied", "{task}");
            Ok(has_moved)
        })
        .await
    }
}

async fn wait_for_empty_backlogs(cluster: &SharedCluster) -> Result<()> {
    let is_empty = |bucket: &Value| bucket["pending_events"] == json!([]);
    let are_empty =
        |report: &Value| report["data"]["buckets"].as_array().is_some_and(|all| all.iter().all(is_empty));
    cluster.trial.wait_for("s3 list", are_empty).await
}

/// Returns the deliveries that continue, for each revocation and then for a user that keeps its grants.
async fn deliveries_after_revocations(
    cluster: &SharedCluster,
    owner: &Tenant<'_>,
) -> Result<Vec<Vec<&'static str>>> {
    let cases = Vec::from_iter(REVOCATIONS.into_iter().chain([("kept", &[][..])]));
    for &(name, _) in &cases {
        Team { name, owner }.set_up(&cluster.add_user(name, &grants(name))?).await?;
    }
    for &(name, commands) in &cases {
        for command in commands {
            cluster.trial.run(&format!("{} {YES}", command.replace("GRANTS", &grants(name))))?;
        }
        owner.sqs(0).create(&format!("{name}-their-late"), json!({})).await?;
        owner.s3(1).run(&format!("PUT /{name}/new"), "").await?;
    }
    wait_for_empty_backlogs(cluster).await?;
    let mut all = Vec::new();
    for &(name, _) in &cases {
        let team = Team { name, owner };
        let continues = [
            team.has_events("their-events").await?,
            team.has_events("their-late").await?,
            team.moves_dead_letters().await?,
            team.keeps_moving().await?,
        ];
        all.push(DELIVERIES.into_iter().zip(continues).filter_map(|(what, it)| it.then_some(what)).collect());
    }
    Ok(all)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn a_revocation_ends_the_deliveries_of_its_user() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let cluster = SharedCluster::start("deliveries").await?;
    let owner = cluster.add_user("owner", "all=*")?;
    let found = deliveries_after_revocations(&cluster, &owner).await?;
    ensure!(found == [&[][..], &[], &[], &[], &DELIVERIES], "{found:?}");

    wait::until("the findings", 3 * TIMEOUT, async || {
        let report = cluster.trial.operator.run_json("doctor")?.to_string();
        ensure!(report.contains("drops events") && report.contains("moves no dead letters"), "{report}");
        Ok(())
    })
    .await?;

    // The backup has the same settings, and a restore must not make them work again.
    let removed = Team { name: "removed", owner: &owner };
    for resource in ["--bucket removed", "--queue removed-own"] {
        cluster.trial.run(&format!("backup restore {resource} --at newest {YES}"))?;
    }
    owner.s3(1).run("PUT /removed/new", "").await?;
    wait_for_empty_backlogs(&cluster).await?;
    ensure!(!removed.has_events("their-events").await? && !removed.moves_dead_letters().await?);

    // Another user takes the settings over, or the author gets its grant back.
    removed.configure(&owner).await?;
    cluster.trial.run("user grant target write=queue:target-their*")?;
    for team in [removed, Team { name: "target", owner: &owner }] {
        owner.s3(1).run(&format!("PUT /{}/new", team.name), "").await?;
        wait_for_empty_backlogs(&cluster).await?;
        ensure!(team.has_events("their-events").await? && team.moves_dead_letters().await?, "{}", team.name);
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow control"]
async fn control_without_the_check_all_deliveries_continue() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let cluster = SharedCluster::start("deliveries-control").await?;
    cluster.restart_with("--testing-without=delivery-grants").await?;
    let owner = cluster.add_user("owner", "all=*")?;
    let found = deliveries_after_revocations(&cluster, &owner).await?;
    ensure!(found == [DELIVERIES; 5], "{found:?}");
    Ok(())
}
