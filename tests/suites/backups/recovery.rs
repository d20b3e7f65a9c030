//! `cluster recover` after the loss of voters, of replicas, of a whole group, and of the target of a move.
//!
//! All nonces have the same salt here, so that a reused epoch causes repeated nonces. `Cluster::finish` checks them.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use elastickv_proto::v1;
use elastickv_tests::client::CONTROL_GROUP;
use elastickv_tests::cluster::{Cluster, ClusterConfig, kek};
use elastickv_tests::dynamodb::simple_table;
use elastickv_tests::links::NodeIndex;
use elastickv_tests::operator::{admin, admin_on_cluster};
use elastickv_tests::test_slots::{self, TestSlot};
use elastickv_tests::wait::{self, TIMEOUT};
use futures_util::future::join_all;
use serde_json::Value;

use super::{ALL_THREE, YES, content, items, number, objects, put, run_on, schedule, wait_until_covered};

const LEARNERS: [&str; 3] = ["n4", "n5", "n6"];

/// The keys before `m` are in the control group. The ranges from `m` and from `t` on are on the given nodes.
async fn start(config: ClusterConfig, nodes: usize, groups: &[[&str; 3]]) -> Result<(Cluster, TestSlot)> {
    let slot = test_slots::acquire().await?;
    let cluster =
        config.encrypted().setting("testing-without", "fresh-salts").start_with_learners(nodes).await?;
    cluster.encrypt().await?;
    cluster.ranges().pause().await?;
    cluster.ranges().spread(&["m".into(), "t".into()], groups).await?;
    for key in ["a", "m", "z"] {
        put(&cluster, key, "early").await?;
    }
    Ok((cluster, slot))
}

fn indexes(cluster: &Cluster, names: &[&str]) -> Result<Vec<NodeIndex>> {
    names.iter().map(|name| Ok(cluster.named(name)?.index)).collect()
}

/// Waits until `doctor` names the recovery, and returns that command without `--dry-run`.
async fn advice_of_doctor(cluster: &Cluster, lost: &[&str]) -> Result<String> {
    let command = format!("cluster recover --lost {}", lost.join(","));
    let advice = wait::until("doctor to name the recovery", TIMEOUT, || async {
        let report = admin_on_cluster(cluster, "doctor").await?.expect_status(9)?;
        ensure!(report["data"]["findings"].to_string().contains(&format!("{command} --dry-run")), "{report}");
        ensure!(!report["data"]["findings"].to_string().contains("cluster remove"), "{report}");
        Ok(())
    });
    advice.await.map(|()| format!("{command} {YES}"))
}

async fn value(cluster: &Cluster, key: &str) -> Result<Option<Bytes>> {
    Ok(content(cluster).await?.into_iter().find(|(found, _)| found == key).map(|(_, value)| value))
}

/// The recovered cluster accepts writes in all ranges, can replace its keys, and has equal replicas.
async fn finish(cluster: Cluster) -> Result<()> {
    for key in ["a", "m", "z"] {
        put(&cluster, key, "after the recovery").await?;
    }
    run_on(&cluster, &format!("encryption replace-deks {YES}")).await?;
    run_on(&cluster, "cluster digest").await?;
    cluster.finish().await
}

/// Resumes the lost members, or starts them with their old disks. Returns whether they accept a write for the key.
async fn old_members_accept_a_write(cluster: &Cluster, lost: &[&str], key: &'static str) -> Result<bool> {
    let lost = indexes(cluster, lost)?;
    for &index in &lost {
        let process = &cluster.node(index).process;
        process.resume().or_else(|_| process.start())?;
        wait::until("the old member to learn of its removal", TIMEOUT, || async {
            let reasons = cluster.node(index).client().describe().await?.reasons;
            ensure!(reasons.iter().any(|reason| reason.name == "Removed"));
            Ok(())
        })
        .await?;
    }
    // Together, they are a majority of the old voters. A write waits for several elections before it fails.
    let mut has_accepted = false;
    for _ in 0..3 {
        let client = cluster.node(lost[0]).client().with_deadline(3 * cluster.election_timeout());
        let write = client.put(key.into(), "from an old member".into(), Bytes::new());
        let elected = cluster.leader_among(&lost, 2 * cluster.election_timeout());
        has_accepted = has_accepted || (elected.await.is_ok() && write.await.is_ok());
    }
    cluster.kill(&lost)?;
    Ok(has_accepted)
}

/// The other members lag behind, and restart before the recovery. Returns whether the lost voters accept a write afterwards.
async fn lose_two_voters(config: ClusterConfig) -> Result<(Cluster, bool)> {
    let (cluster, _slot) = start(config, 5, &[["n3", "n4", "n5"], ["n1", "n4", "n5"]]).await?;
    let (lost, survivors) = (["n1", "n2"], indexes(&cluster, &["n3", "n4", "n5"])?);
    put(&cluster, "n", "in a data group").await?;
    let kept = put(&cluster, "b", "on all voters").await?;
    let leader = cluster.settle(TIMEOUT).await?;
    // The report counts only entries up to the saved commit index, and a node saves that index with the next entry.
    put(&cluster, "bb", "in all logs, but perhaps above their commit index").await?;
    wait::until("all members to have the whole log", TIMEOUT, async || {
        let (_, log) = cluster.replicas_among(CONTROL_GROUP, &[leader]).await.pop().context("no replica")?;
        ensure!(log.members.iter().all(|member| member.matched_index == Some(log.last_log_index)));
        Ok(())
    })
    .await?;
    cluster.kill(&survivors)?;
    let missing = put(&cluster, "c", "only on the lost voters").await?;
    cluster.kill(&indexes(&cluster, &lost)?)?;
    survivors.iter().try_for_each(|&index| cluster.start(index))?;
    let recover = advice_of_doctor(&cluster, &lost).await?;
    for wrong in ["n1", "n1,n2,n4"] {
        admin_on_cluster(&cluster, &format!("cluster recover --lost {wrong} {YES}"))
            .await?
            .expect_error(3, "RecoveryRefused")?;
    }
    let report = run_on(&cluster, &recover).await?;
    let [range] = items(&report["ranges"]) else { anyhow::bail!("{report}") };
    ensure!(
        range["end"]["text"] == "m" && (kept..missing).contains(&number(&range["complete_up_to_ts"])?),
        "expected a time in {kept}..{missing}: {report}"
    );
    let keys = Vec::from_iter(content(&cluster).await?.into_iter().map(|(key, _)| key));
    ensure!(keys == ["a", "b", "bb", "m", "n", "z"], "{keys:?}");
    ensure!(
        items(&run_on(&cluster, &recover).await?["groups"]).is_empty(),
        "a second recovery finds more damage"
    );
    let has_accepted = old_members_accept_a_write(&cluster, &lost, "b").await?;
    ensure!(
        value(&cluster, "b").await? == Some("on all voters".into()),
        "an old member has changed the cluster"
    );
    Ok((cluster, has_accepted))
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn two_of_three_voters_are_lost() -> Result<()> {
    let (mut cluster, has_accepted) = lose_two_voters(ClusterConfig::for_ranges("lost-voters")).await?;
    ensure!(!has_accepted, "the old members have accepted a write");
    let add = format!("cluster add n1={} --no-wait", cluster.named("n1")?.address);
    admin_on_cluster(&cluster, &add).await?.expect_error(3, "NodeNameUsed")?;
    cluster.join_node(&[]).await?;
    run_on(&cluster, "cluster promote n6").await?;
    finish(cluster).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow control"]
async fn control_removed_members_that_keep_replicating_accept_writes() -> Result<()> {
    let config = ClusterConfig::for_ranges("old-voters").setting("testing-without", "removed-node-stops");
    let (cluster, has_accepted) = lose_two_voters(config).await?;
    cluster.abandon();
    ensure!(has_accepted, "the test cannot notice a second cluster");
    Ok(())
}

/// Transactions that write one key in the healthy group, and one in the group that will be damaged.
#[derive(Default)]
struct Pairs {
    begun: Cell<u64>,
    /// The commit timestamp of each acknowledged transaction.
    acknowledged: RefCell<BTreeMap<u64, u64>>,
    is_stopped: Cell<bool>,
}

impl Pairs {
    async fn write(&self, cluster: &Cluster) {
        let client = cluster.nodes()[0].client().with_deadline(2 * cluster.election_timeout());
        while !self.is_stopped.get() {
            let id = self.begun.replace(self.begun.get() + 1);
            let put = |prefix: &str| v1::Mutation {
                key: format!("{prefix}/{id}").into(),
                change: Some(v1::mutation::Change::Put("value".into())),
                ..Default::default()
            };
            let request = v1::CommitRequest { mutations: vec![put("m"), put("z")], ..Default::default() };
            if let Ok(committed) = client.commit(request).await {
                self.acknowledged.borrow_mut().insert(id, committed.commit_ts);
            }
        }
    }

    async fn wait_for_more(&self) -> Result<()> {
        let wanted = self.acknowledged.borrow().len() + 30;
        wait::until_true("more transactions", TIMEOUT, || async {
            self.acknowledged.borrow().len() >= wanted
        })
        .await
    }

    /// Runs transactions until `faults` has ended.
    async fn during(cluster: &Cluster, faults: impl AsyncFnOnce(&Self) -> Result<()>) -> Result<Self> {
        let pairs = Self::default();
        let faults = async {
            let result = faults(&pairs).await;
            pairs.is_stopped.set(true);
            result
        };
        tokio::join!(faults, join_all((0..4).map(|_| pairs.write(cluster)))).0?;
        Ok(pairs)
    }

    /// Every transaction up to `complete_up_to` is whole. The report covers each one that is half applied.
    async fn check(&self, cluster: &Cluster, report: &Value, complete_up_to: u64) -> Result<()> {
        let keys = BTreeSet::from_iter(content(cluster).await?.into_iter().map(|(key, _)| key));
        let doubtful =
            items(&report["transactions"]).iter().flat_map(|transaction| items(&transaction["keys"]));
        let doubtful = BTreeSet::from_iter(doubtful.filter_map(|key| key["text"].as_str()));
        let mut halves = 0;
        for id in 0..self.begun.get() {
            let names = [format!("m/{id}"), format!("z/{id}")];
            let present = Vec::from_iter(names.iter().filter(|key| keys.contains(key.as_bytes())));
            let is_doubtful = names.iter().any(|key| doubtful.contains(key.as_str()));
            let is_safe =
                self.acknowledged.borrow().get(&id).is_some_and(|commit_ts| *commit_ts <= complete_up_to);
            ensure!(!is_safe || is_doubtful || present.len() == 2, "transaction {id} is lost: {report}");
            if let [half] = present[..] {
                let history = cluster.nodes()[0].client().history(half.clone().into()).await?;
                let commit_ts = history.versions.first().context("no version")?.commit_ts;
                ensure!(
                    commit_ts > complete_up_to || is_doubtful,
                    "{half} of {commit_ts} is not reported: {report}"
                );
                halves += 1;
            }
        }
        println!(
            "{halves} of {} transactions are half applied, and all of them are reported",
            self.begun.get()
        );
        ensure!(halves > 0, "the test has lost nothing");
        Ok(())
    }
}

/// The other ranges must serve all the time. Returns the report.
async fn recover_while_serving(cluster: &Cluster, line: &str) -> Result<Value> {
    let (client, is_done) = (cluster.nodes()[0].client(), Cell::new(false));
    let writes = async {
        while !is_done.get() {
            for key in ["a", "m"] {
                client
                    .put(key.into(), "meanwhile".into(), Bytes::new())
                    .await
                    .context("a healthy range fails")?;
            }
        }
        anyhow::Ok(())
    };
    let recovery = async { run_on(cluster, line).await.inspect(|_| is_done.set(true)) };
    Ok(tokio::try_join!(recovery, writes)?.0)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn two_of_three_replicas_are_lost() -> Result<()> {
    let (cluster, _slot) =
        start(ClusterConfig::for_ranges("lost-replicas"), 6, &[ALL_THREE, LEARNERS]).await?;
    let (lost, survivor) = (["n4", "n5"], cluster.named("n6")?.index);
    let pairs = Pairs::during(&cluster, async |pairs| {
        pairs.wait_for_more().await?;
        cluster.kill(&[survivor])?;
        pairs.wait_for_more().await?;
        cluster.kill(&indexes(&cluster, &lost)?).map(drop)
    });
    let pairs = pairs.await?;
    cluster.start(survivor)?;
    cluster.settle(TIMEOUT).await?;
    let report = recover_while_serving(&cluster, &advice_of_doctor(&cluster, &lost).await?).await?;
    let [range] = items(&report["ranges"]) else { anyhow::bail!("{report}") };
    ensure!(range["start"]["text"] == "t" && report["groups"][0]["source"] == "n6", "{report}");
    pairs.check(&cluster, &report, number(&range["complete_up_to_ts"])?).await?;
    ensure!(
        !old_members_accept_a_write(&cluster, &lost, "z").await?,
        "the old members have accepted a write"
    );
    ensure!(value(&cluster, "z").await? == Some("early".into()));
    cluster
        .ranges()
        .wait_for("new replicas", TIMEOUT, |status| status.groups.iter().all(|it| it.replicas.len() >= 3))
        .await?;
    cluster.ranges().wait_until_idle(TIMEOUT).await?;
    finish(cluster).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn all_replicas_are_lost_and_their_ranges_come_from_the_backup() -> Result<()> {
    let config = ClusterConfig::for_ranges("lost-group").with_redis().with_dynamodb().with_sqs().with_s3();
    let (cluster, _slot) = start(config, 6, &[ALL_THREE, LEARNERS]).await?;
    let dir = cluster.scratch().join("backups");
    cluster.nodes()[0].redis().await?.run("SET name backed-up").await?;
    cluster.nodes()[0].dynamodb().create_table(simple_table("orders")).await?;
    cluster.nodes()[0].sqs().create("jobs", serde_json::json!({})).await?;
    cluster.nodes()[0].s3().run("PUT /photos", "").await?;
    schedule(&cluster, &dir, "").await?;
    let pairs = Pairs::during(&cluster, async |pairs| {
        pairs.wait_for_more().await?;
        wait_until_covered(&cluster).await?;
        run_on(&cluster, "backup schedule --every 1h").await?;
        pairs.wait_for_more().await?;
        LEARNERS.iter().try_for_each(|name| cluster.named(name)?.process.suspend())
    });
    let pairs = pairs.await?;
    let recover = advice_of_doctor(&cluster, &LEARNERS).await?;
    admin_on_cluster(&cluster, &format!("{recover} --backup file:///nowhere"))
        .await?
        .expect_error(3, "RecoveryRefused")?;
    // The other ranges can be recovered without the backup. `doctor` must then still report the lost range.
    admin_on_cluster(&cluster, &format!("{recover} --no-backup")).await?.expect_error(2, "Usage")?;
    let doctor = admin_on_cluster(&cluster, "doctor").await?.expect_status(9)?;
    ensure!(doctor["error"]["try"].to_string().contains("cluster recover --dry-run"), "{doctor}");
    let report =
        recover_while_serving(&cluster, &format!("{recover} --backup file://{}", dir.display())).await?;
    ensure!(report["groups"][0]["source"].is_null() && items(&report["ranges"]).len() == 1, "{report}");
    // No survivor has the definitions.
    for resource in ["table orders", "queue jobs", "bucket photos"] {
        ensure!(report["ranges"][0].to_string().contains(resource), "{resource} is missing: {report}");
    }
    pairs.check(&cluster, &report, number(&report["restored"]["at_ts"])?).await?;
    ensure!(cluster.nodes()[1].redis().await?.run("GET name").await?.text()? == "backed-up");
    ensure!(
        !old_members_accept_a_write(&cluster, &LEARNERS, "z").await?,
        "the old members have accepted a write"
    );
    ensure!(value(&cluster, "z").await? == Some("early".into()));
    run_on(&cluster, "backup schedule --every 1s").await?;
    wait_until_covered(&cluster).await.context("the schedule continues")?;
    finish(cluster).await
}

/// The catalog names a group whose only survivor has never received the range.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn a_range_that_the_survivor_lacks_is_reported_as_lost_entirely() -> Result<()> {
    let (cluster, _slot) =
        start(ClusterConfig::for_ranges("lagging-target"), 6, &[ALL_THREE, LEARNERS]).await?;
    let (ranges, survivor) = (cluster.ranges(), cluster.named("n6")?.index);
    cluster.check_group_digests().await?;
    cluster.kill(&[survivor])?;
    ranges.move_to_group(ranges.range_of("m").await?.range_id, ranges.range_of("t").await?.group_id).await?;
    cluster.kill(&indexes(&cluster, &["n4", "n5"])?)?;
    cluster.start(survivor)?;
    cluster.settle(TIMEOUT).await?;
    let recover = advice_of_doctor(&cluster, &["n4", "n5"]).await?;
    let report = run_on(&cluster, &format!("{recover} --empty")).await?;
    let [moved, kept] = items(&report["ranges"]) else { anyhow::bail!("{report}") };
    ensure!(moved["complete_up_to"].is_null() && kept["complete_up_to"].is_string(), "{report}");
    ensure!(content(&cluster).await? == [("a".into(), "early".into()), ("z".into(), "early".into())]);
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn the_target_of_a_frozen_move_is_lost_and_its_other_range_is_declared_empty() -> Result<()> {
    let config = ClusterConfig::for_ranges("lost-target").with_fault_points().setting("worker-threads", 4);
    let (cluster, _slot) = start(config, 6, &[ALL_THREE, LEARNERS]).await?;
    let ranges = cluster.ranges();
    let (moved, target) = (ranges.range_of("m").await?, ranges.range_of("t").await?.group_id);
    let points = &cluster.node(cluster.group_leader(moved.group_id).await?).fault_points;
    points.pause_at("range-frozen", 1)?;
    tokio::select! {
        ended = ranges.move_to_group(moved.range_id, target) => anyhow::bail!("the move has ended: {:?}", ended.err()),
        frozen = points.wait_for_pause("range-frozen", 1, TIMEOUT) => frozen?,
    }
    cluster.kill(&indexes(&cluster, &LEARNERS)?)?;
    points.release("range-frozen")?;
    let recover = advice_of_doctor(&cluster, &LEARNERS).await?;
    let report = run_on(&cluster, &format!("{recover} --empty")).await?;
    let [frozen, empty] = items(&report["ranges"]) else { anyhow::bail!("{report}") };
    ensure!(frozen["start"]["text"] == "m" && frozen["complete_up_to"].is_string(), "{report}");
    ensure!(empty["start"]["text"] == "t" && empty["complete_up_to"].is_null(), "{report}");
    ensure!(content(&cluster).await? == [("a".into(), "early".into()), ("m".into(), "early".into())]);
    ensure!(
        !old_members_accept_a_write(&cluster, &LEARNERS, "m").await?,
        "the old members have accepted a write"
    );
    ensure!(value(&cluster, "z").await?.is_none());
    finish(cluster).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn a_recovery_uses_the_intact_part_of_a_backup_whose_end_is_damaged() -> Result<()> {
    let (cluster, _slot) =
        start(ClusterConfig::for_ranges("damaged-end"), 3, &[ALL_THREE, ALL_THREE]).await?;
    let dir = cluster.scratch().join("backups");
    schedule(&cluster, &dir, "").await?;
    wait_until_covered(&cluster).await?;
    cluster.settle(TIMEOUT).await?;
    let survivor = cluster.named("n3")?.index;
    cluster.kill(&[survivor])?;
    put(&cluster, "z", "intact").await?;
    let intact_until = wait_until_covered(&cluster).await?;
    let intact = objects(&dir)?;
    put(&cluster, "z", "damaged").await?;
    wait_until_covered(&cluster).await?;
    cluster.kill(&indexes(&cluster, &["n1", "n2"])?)?;
    for object in objects(&dir)? {
        if !intact.contains(&object) && object.parent().is_some_and(|parent| parent.ends_with("data")) {
            std::fs::write(object, "")?;
        }
    }
    cluster.start(survivor)?;

    let recover = advice_of_doctor(&cluster, &["n1", "n2"]).await?;
    let failed = admin_on_cluster(&cluster, &recover).await?.document;
    ensure!(failed["error"]["try"].to_string().contains("--at"), "{failed}");
    run_on(&cluster, &format!("{recover} --at {intact_until}")).await?;
    ensure!(value(&cluster, "z").await? == Some("intact".into()));

    wait_until_covered(&cluster).await?;
    let verified =
        admin(&format!("backup verify {} --kek {}", dir.display(), kek::uri(&cluster.kek_file()))).await?;
    ensure!(
        verified.status != 0 && items(&verified.document["data"]["backups"]).len() == 1,
        "{}",
        verified.document
    );
    cluster.finish().await
}
