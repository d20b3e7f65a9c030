//! A rejected membership change has no effect, regardless of which node is the leader.

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use elastickv_proto::{RaftAdminAddLearnerRequest, RaftAdminRemoveServerRequest};
use elastickv_tests::cluster::{Cluster, ClusterConfig};
use elastickv_tests::links::NodeIndex;
use elastickv_tests::transcripts::Operator;
use elastickv_tests::wait::{self, TIMEOUT};
use tokio::time::timeout;
use tonic::Status;

use crate::cluster::common::{put, rejected};

/// This storage reserve is larger than any disk. The disk therefore counts as full.
const UNLIMITED_RESERVE: &str = "--storage-reserve=1048576GiB";
/// The exit status of a server that refuses to start.
const EXIT_START_REFUSED: i32 = 3;
/// A leader rejects a change in less than this time.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// Ask a node to add a learner. The change is valid only if the current membership has the given log index.
async fn try_add_learner(
    cluster: &Cluster,
    via: NodeIndex,
    new_node: NodeIndex,
    previous_index: u64,
) -> Result<Result<(), Status>> {
    let node = cluster.node(new_node);
    let (id, address) = (node.name.clone(), node.advertised.to_string());
    let mut admin = cluster.node(via).client().raft_admin();
    let request = admin.add_learner(RaftAdminAddLearnerRequest { id, address, previous_index });
    Ok(timeout(RESPONSE_TIMEOUT, request).await.context("no response to the membership change")?.map(drop))
}

async fn is_member(cluster: &Cluster, via: NodeIndex, node: NodeIndex) -> Result<bool> {
    let members = cluster.node(via).client().configuration().await?.members;
    Ok(members.iter().any(|member| member.id == cluster.node(node).name))
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn a_rejected_membership_change_has_no_effect_on_the_new_node() -> Result<()> {
    let mut cluster = ClusterConfig::new("refused-change").nodes(1).start().await?;
    let leader = cluster.leader(TIMEOUT).await?;
    let new_node = cluster.add_joining_node().await?;
    cluster.start(new_node)?;
    cluster.wait_for_answer(new_node, TIMEOUT).await?;
    let membership_index = cluster.node(leader).client().configuration().await?.configuration_index;
    rejected(try_add_learner(&cluster, leader, new_node, membership_index + 1).await?, "MembershipConflict")?;
    let description = cluster.wait_for_answer(new_node, TIMEOUT).await?;
    ensure!(description.cluster_id.is_empty(), "a rejected change bound the node to the cluster");
    try_add_learner(&cluster, leader, new_node, membership_index).await??;
    cluster.settle(TIMEOUT).await?;
    ensure!(!cluster.wait_for_answer(new_node, TIMEOUT).await?.cluster_id.is_empty());
    cluster.promote(&[leader], new_node).await?;
    check_no_second_cluster(&cluster, leader).await?;
    cluster.finish().await
}

/// Check that a founding member refuses to start after it has lost its disk. The member's arguments still contain the
/// flag that created the cluster.
async fn check_no_second_cluster(cluster: &Cluster, founder: NodeIndex) -> Result<()> {
    let node = cluster.node(founder);
    cluster.kill(&[founder])?;
    let only_itself = format!("--bootstrap-members={}={}", node.name, node.advertised);
    for flag in ["--bootstrap".to_owned(), only_itself] {
        node.process.change(|config| {
            config.arguments.retain(|existing| !existing.to_string_lossy().starts_with("--bootstrap"));
            config.arguments.push(flag.into());
        });
        std::fs::remove_dir_all(&node.data_dir)?;
        cluster.start(founder)?;
        let status = node.process.wait_for_exit(TIMEOUT).await?;
        let tail = node.process.log_tail();
        ensure!(status.code() == Some(EXIT_START_REFUSED), "the node exited with {status}\n{tail}");
        let line =
            tail.lines().rev().find(|line| line.starts_with("error: ")).context("no error was logged")?;
        ensure!(line.contains("knows n1 as a member") && line.contains("under a new name"), "{line}");
    }
    Ok(())
}

/// A member leaves the list of members as soon as its removal is in the log. But its name is recorded as removed only
/// when the entry is applied. Between these two moments, a new leader could mistake the removed member for a new node.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn a_lagging_leader_does_not_admit_a_removed_node_again() -> Result<()> {
    let mut cluster = ClusterConfig::new("lagging-leader").with_fault_points().start().await?;
    let founders = cluster.node_indexes();
    let removed = cluster.add_joining_node().await?;
    cluster.start(removed)?;
    cluster.add_learner(&founders, removed).await?;
    let leader = cluster.settle(TIMEOUT).await?;
    let lagging = founders.iter().copied().find(|index| *index != leader).context("no follower")?;

    ensure!(cluster.terminate(lagging).await?.success());
    let process = &cluster.node(lagging).process;
    let original = process.config();
    process.change(|config| {
        config.arguments.retain(|argument| !argument.to_string_lossy().starts_with("--storage-reserve="));
        config
            .arguments
            .extend([UNLIMITED_RESERVE.into(), "--testing-without=memtables,full-disk-step-down".into()]);
    });
    cluster.start(lagging)?;
    let mut operator = Operator::of(&cluster)?;
    remove_with_a_late_apply(&cluster, leader, removed, &mut operator).await?;
    wait::until("the removal to arrive", TIMEOUT, || async {
        ensure!(!is_member(&cluster, lagging, removed).await?, "the removed node is still a member");
        Ok(())
    })
    .await?;
    cluster.transfer_leadership_among(&founders, lagging, TIMEOUT).await?;
    cluster.leader_among(&founders, TIMEOUT).await?;
    rejected(try_add_learner(&cluster, lagging, removed, 0).await?, "ChangeInProgress")?;
    for &founder in &founders {
        ensure!(!is_member(&cluster, founder, removed).await?, "{founder:?} lists the removed node again");
    }

    cluster.kill(&[lagging, removed])?;
    process.change(|config| *config = original);
    cluster.start(lagging)?;
    operator.advice("EK-1212").leads_to("EK-1206");
    let leader = cluster.settle(TIMEOUT).await?;
    rejected(try_add_learner(&cluster, leader, removed, 0).await?, "NodeNameUsed")?;
    cluster.check_digests().await?;
    check_removal_keeps_majority(&cluster, &founders, &mut operator).await?;
    operator.compare_with_golden()?;
    cluster.finish().await
}

/// Until the leader has applied the removal, it refuses to add the node again.
async fn remove_with_a_late_apply(
    cluster: &Cluster,
    leader: NodeIndex,
    removed: NodeIndex,
    operator: &mut Operator,
) -> Result<()> {
    let points = &cluster.node(leader).fault_points;
    points.pause_at("apply-due", 1)?;
    let refusal = async {
        wait::until("the removal to begin", TIMEOUT, || async {
            ensure!(!is_member(cluster, leader, removed).await?, "the removed node is still a member");
            Ok(())
        })
        .await?;
        let line = format!("cluster add n4={} --no-wait --deadline 20s", cluster.node(removed).address);
        operator.expect_error_concurrently("EK-1212", &line, 11)?;
        points.release("apply-due")
    };
    let leaders = [leader];
    tokio::try_join!(cluster.remove(&leaders, removed), refusal).map(drop)
}

/// One of three voters is down. Check that only the stopped voter can be removed, because a majority needs both running
/// voters.
async fn check_removal_keeps_majority(
    cluster: &Cluster,
    voters: &[NodeIndex],
    operator: &mut Operator,
) -> Result<()> {
    let [first, second, dead] = *voters else { bail!("expected three voters") };
    cluster.transfer_leadership_among(voters, first, TIMEOUT).await?;
    cluster.kill(&[dead])?;
    for needed in [first, second] {
        let id = cluster.node(needed).name.clone();
        let mut admin = cluster.node(first).client().raft_admin();
        let removing = admin.remove_server(RaftAdminRemoveServerRequest { id, previous_index: 0 });
        // If the leader accepted the removal, it would never respond, because the commit would need the stopped voter.
        rejected(
            timeout(RESPONSE_TIMEOUT, removing).await.context("the removal was accepted")?,
            "QuorumLoss",
        )?;
    }
    operator.expect_error("EK-1230", "cluster remove n2 --yes --expect-cluster test", 3)?;
    cluster.remove(&[first, second], dead).await?;
    let written = put(&cluster.node(second).client(), "after", "removal").await?;
    ensure!(written.success, "the remaining voters accept no writes");
    Ok(())
}
