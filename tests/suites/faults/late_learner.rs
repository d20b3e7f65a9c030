//! A node joins after the log was purged, so it needs a snapshot. While clients write, the test interrupts the transfer
//! twice: it kills first the sender and then the receiver. Then the new node becomes a voter and the leader, and
//! another member is permanently removed.
//!
//! The long version transfers 256 MiB. `ELASTICKV_SNAPSHOT_MIB` sets any other size.

use std::fs;
use std::time::Instant;

use anyhow::{Context, Result, bail, ensure};
use elastickv_proto::v1;
use elastickv_proto::v1::peer_client::PeerClient;
use elastickv_tests::client::{CONTROL_GROUP, CallError, Consistency};
use elastickv_tests::cluster::{Cluster, ClusterConfig, Node, control_group};
use elastickv_tests::large_data::LargeData;
use elastickv_tests::links::NodeIndex;
use elastickv_tests::scale;
use elastickv_tests::summary::{InjectedFault, RequiredMinimums, RunSummary};
use elastickv_tests::test_slots;
use elastickv_tests::verify::verify;
use elastickv_tests::wait::{self, TIMEOUT};
use elastickv_tests::workload::{WorkloadWriters, WriterConfig};

use super::snapshot_transfer::{
    CHUNK_BYTES, catch_up, purge_all_logs, received_bytes, snapshot_file, wait_until_received,
};

const SIZE_VAR: &str = "ELASTICKV_SNAPSHOT_MIB";
const SNAPSHOT_MIB: (u64, u64) = (24, 256);

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn a_snapshot_transfer_survives_kills_of_sender_and_receiver() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let mib = std::env::var(SIZE_VAR).ok().map(|text| text.parse()).transpose()?;
    let mib = mib.unwrap_or_else(|| scale::pick(SNAPSHOT_MIB.0, SNAPSHOT_MIB.1));
    let large_data = LargeData::of_mib(mib);
    // Only a copy in a file continues after a restart of its receiver.
    let config = ClusterConfig::new("late-learner").setting("snapshot-copy-limit", 4 * large_data.bytes());
    let mut cluster = config.setting("snapshot-entries", 0).start().await?;
    let founders = cluster.node_indexes();
    let leader = cluster.leader(TIMEOUT).await?;
    large_data.write(cluster.node(leader)).await?;
    purge_all_logs(&cluster).await?;

    let clients: Vec<_> = cluster.nodes().iter().map(|node| node.client()).collect();
    let writers = WorkloadWriters::start(&clients, WriterConfig { writers: 8, ..WriterConfig::default() });
    let progress = writers.progress();
    progress.wait_for_acknowledged(50, TIMEOUT).await?;

    let learner = cluster.add_joining_node().await?;
    cluster.start(learner)?;
    cluster.add_learner(&founders, learner).await?;
    let sender = cluster.leader_among(&founders, TIMEOUT).await?;
    let first_part = wait_until_received(&cluster, learner, None, large_data.bytes() / 4).await?;
    let sender_kill = kill(&cluster, sender)?;
    // The data from the first sender cannot be used anymore, because the new leader has a different snapshot.
    wait_until_received(&cluster, learner, Some(&first_part), large_data.bytes() / 2).await?;
    let receiver_kill = kill(&cluster, learner)?;
    let part = snapshot_file(&cluster, learner)?.context("the killed receiver has no snapshot file")?;
    // Take a newer snapshot. The leader must not abort the transfer of the older snapshot. The leader must also keep
    // the log entries that follow the older snapshot.
    let taken = cluster.node(cluster.leader(TIMEOUT).await?).client().snapshot(true).await?;
    ensure!(taken.first_log_index <= taken.index, "the log was purged up to {}", taken.index);
    cluster.start(learner)?;
    progress.wait_for_acknowledged(50, TIMEOUT).await?;
    let kills = [sender_kill, receiver_kill].map(|kill| InjectedFault { ended: Instant::now(), ..kill });
    catch_up(&cluster, learner).await?;
    check_resumed_transfer(cluster.node(learner), part.bytes).await?;
    cluster.start(sender)?;

    cluster.promote(&founders, learner).await?;
    cluster.transfer_leadership(learner, TIMEOUT).await?;
    let removed = sender;
    let members: Vec<_> = cluster.others(removed);
    cluster.remove(&members, removed).await?;
    progress.wait_for_acknowledged(50, TIMEOUT).await?;
    check_removed_node(&cluster, &members, removed).await?;

    let history = writers.finish().await;
    let content = cluster.node(learner).client().scan_all(Consistency::Linearizable).await?;
    let findings = verify(&history, &content);
    cluster.check_digests().await?;
    let summary = RunSummary::of(history.operations(), &kills);
    println!("late learner: {findings}; {summary}");
    ensure!(findings.is_clean(), "{findings}");
    large_data.check(&content)?;
    summary.require(&RequiredMinimums {
        effective_failures: 2,
        acknowledged: 300,
        acknowledged_share: 60.0,
        overlapping_share: 0.1,
    })?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn a_streamed_copy_survives_kills_of_receiver_and_sender() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let large_data = LargeData::of_mib(SNAPSHOT_MIB.1);
    let mut cluster = ClusterConfig::new("killed-stream").start().await?;
    let founders = cluster.node_indexes();
    large_data.write(cluster.node(cluster.leader(TIMEOUT).await?)).await?;
    purge_all_logs(&cluster).await?;
    let learner = cluster.add_joining_node().await?;
    cluster.start(learner)?;
    cluster.add_learner(&founders, learner).await?;
    for victim in [learner, cluster.leader_among(&founders, TIMEOUT).await?] {
        let received = wait::until("a part of the copy", TIMEOUT, || async {
            let received = received_bytes(cluster.node(learner)).await?;
            ensure!(received > large_data.bytes() / 8, "{received} bytes");
            Ok(received)
        })
        .await?;
        cluster.kill(&[victim])?;
        ensure!(received < large_data.bytes(), "the copy was complete before the kill");
        cluster.start(victim)?;
    }
    catch_up(&cluster, learner).await?;
    cluster.settle(TIMEOUT).await?;
    cluster.check_digests().await?;
    large_data.check(&cluster.node(learner).client().scan_all(Consistency::Linearizable).await?)?;
    cluster.finish().await
}

fn kill(cluster: &Cluster, index: NodeIndex) -> Result<InjectedFault> {
    let begun = Instant::now();
    Ok(InjectedFault { what: format!("kill {index:?}"), hits: cluster.kill(&[index])?, begun, ended: begun })
}

/// Check in the receiver's log and metrics that the transfer resumed and did not start from the beginning.
async fn check_resumed_transfer(node: &Node, bytes_before: u64) -> Result<()> {
    let log = node.process.log();
    let (_, second_start) = log.rsplit_once("---- start ----").context("the log has no start")?;
    let offer = second_start.lines().find(|line| line.contains("receiving a snapshot"));
    let offer = offer.context("the receiver got no snapshot after its restart")?;
    let (total_bytes, continued_at) = (field(offer, "bytes")?, field(offer, "continued_at")?);
    let durable = bytes_before.saturating_sub(1) / CHUNK_BYTES * CHUNK_BYTES;
    ensure!(durable >= CHUNK_BYTES && continued_at == durable, "{bytes_before} bytes existed, but: {offer}");
    let received = received_bytes(node).await?;
    ensure!(received == total_bytes - continued_at, "{received} bytes were received after: {offer}");
    Ok(())
}

/// The number after `name=` in a log line.
fn field(line: &str, name: &str) -> Result<u64> {
    let value = line.split_whitespace().find_map(|word| word.strip_prefix(name)?.strip_prefix('='));
    value.with_context(|| format!("no {name} in {line:?}"))?.parse().context("not a number")
}

/// Check that the removed node reports its removal and gets no votes. The node must not be able to join again under its
/// name, even with a new store.
async fn check_removed_node(cluster: &Cluster, members: &[NodeIndex], removed: NodeIndex) -> Result<()> {
    cluster.kill(&[removed])?;
    cluster.start(removed)?;
    wait::until("the removed node to report its removal", TIMEOUT, || async {
        let page = cluster.node(removed).http("/readyz").await?;
        ensure!(page.status == 503 && page.body.contains("Removed"), "/readyz returned {page:?}");
        let description = cluster.node(removed).client().describe().await?;
        let reasons: Vec<_> = description.reasons.iter().map(|reason| reason.name.as_str()).collect();
        ensure!(!description.ready && reasons.contains(&"Removed"), "unexpected reasons: {reasons:?}");
        Ok(())
    })
    .await?;
    let candidate = cluster.node(removed).client().describe().await?;
    for &member in members {
        check_no_vote(cluster, member, &candidate).await?;
    }
    check_name_rejected(cluster, members, removed).await?;
    cluster.kill(&[removed])?;
    fs::remove_dir_all(&cluster.node(removed).data_dir)?;
    cluster.node(removed).process.change(|config| {
        config.arguments.retain(|argument| !argument.to_string_lossy().starts_with("--bootstrap"));
        config.arguments.push("--join".into());
    });
    cluster.start(removed)?;
    cluster.wait_for_answer(removed, TIMEOUT).await?;
    check_name_rejected(cluster, members, removed).await?;
    cluster.kill(&[removed]).map(|_| ())
}

/// Request a vote with a high term and a long log. If the candidate were a member, it would get the vote.
async fn check_no_vote(cluster: &Cluster, member: NodeIndex, candidate: &v1::DescribeResponse) -> Result<()> {
    let node = cluster.node(member);
    let before = node.client().describe().await?;
    let term = control_group(&before)?.term + 1_000;
    let request = v1::VoteRequest {
        envelope: Some(v1::Envelope {
            cluster_id: candidate.cluster_id.clone(),
            from_node: candidate.node_name.clone(),
            from_store: candidate.store_id.clone(),
            to_node: before.node_name.clone(),
            to_store: before.store_id.clone(),
            group_id: CONTROL_GROUP,
            ..Default::default()
        }),
        vote: Some(v1::LeaderVote { term, node_id: candidate.full_node_id, committed: false }),
        last_log: Some(v1::LogId { term, index: 1 << 40 }),
        transfer_from: None,
    };
    let mut peer = PeerClient::new(node.client().channel());
    for response in [peer.pre_vote(request.clone()).await, peer.vote(request).await] {
        let error = CallError::from(response.err().context("a removed node may request votes")?);
        ensure!(error.is("Removed"), "{} rejected it with {error}", node.name);
    }
    let after = control_group(&node.client().describe().await?)?.term;
    ensure!(after < term, "{} adopted the term of a removed node", node.name);
    Ok(())
}

async fn check_name_rejected(cluster: &Cluster, members: &[NodeIndex], removed: NodeIndex) -> Result<()> {
    match cluster.add_learner(members, removed).await {
        Ok(()) => bail!("a removed node was admitted again"),
        Err(error) if format!("{error:#}").contains("NodeNameUsed") => Ok(()),
        Err(error) => Err(error.context("rejected for another reason than its name")),
    }
}
