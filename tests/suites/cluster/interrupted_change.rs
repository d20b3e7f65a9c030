//! Changing the set of voters takes two log entries. The cluster must complete the change even if the client or the
//! leader fails after the first entry.

use anyhow::{Context, Result, bail, ensure};
use elastickv_proto as pb;
use elastickv_tests::cluster::{Cluster, ClusterConfig, control_group};
use elastickv_tests::links::{LinkState, NodeIndex};
use elastickv_tests::wait::{self, TIMEOUT};

use crate::cluster::common::rejected;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn a_membership_change_is_completed_without_its_client() -> Result<()> {
    let (cluster, leader, removed, remaining) = start_removal("given-up").await?;
    check_changes_rejected(&cluster, leader, remaining).await?;
    cluster.links()?.heal();
    check_finished(&cluster, &[leader, remaining], removed).await?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn a_membership_change_is_completed_by_the_next_leader() -> Result<()> {
    let (cluster, leader, removed, remaining) = start_removal("leader-gone").await?;
    cluster.kill(&[leader])?;
    // The followers stay apart. Together, they could elect a leader that lacks the entry and discards it.
    cluster.links()?.set_between(&[remaining], &[leader], LinkState::Open);
    cluster.start(leader)?;
    check_finished(&cluster, &[leader, remaining], removed).await?;
    cluster.finish().await
}

/// Request the removal of one follower while the other follower is disconnected. Normally, the leader rejects such a
/// removal, but this test disables that check. The first of the two log entries is appended but cannot be committed.
/// Then the client gives up.
async fn start_removal(name: &str) -> Result<(Cluster, NodeIndex, NodeIndex, NodeIndex)> {
    let config = ClusterConfig::new(name).with_links();
    let cluster = config.setting("testing-without", "reconfiguration-check").start().await?;
    let leader = cluster.leader(TIMEOUT).await?;
    let others = cluster.others(leader);
    let (removed, remaining) = (others[0], others[1]);
    cluster.links()?.set_between(&[remaining], &[leader, removed], LinkState::Silent);
    let id = cluster.node(removed).name.clone();
    let mut admin = cluster.node(leader).client().raft_admin();
    let request = pb::RaftAdminRemoveServerRequest { id, previous_index: 0 };
    // The leader reports a position for itself only after it has written the entry.
    let stored = wait::until_true("the leader to store the first entry", TIMEOUT, || async {
        let Ok(description) = cluster.node(leader).client().describe().await else { return false };
        control_group(&description).is_ok_and(|group| {
            let own = group.members.iter().find(|member| member.name == group.leader);
            group.membership_pending && own.and_then(|own| own.matched_index) >= Some(group.membership_index)
        })
    });
    tokio::select! {
        result = admin.remove_server(request) => bail!("the change has ended early: {:?}", result.err()),
        stored = stored => stored?,
    }
    Ok((cluster, leader, removed, remaining))
}

/// Check that two other changes are rejected while the first change is pending. Concurrent changes could create two
/// majorities that have no member in common.
async fn check_changes_rejected(cluster: &Cluster, leader: NodeIndex, remaining: NodeIndex) -> Result<()> {
    let client = cluster.node(leader).client();
    let before = client.configuration().await?;
    let (mut removing, mut adding) = (client.raft_admin(), client.raft_admin());
    let id = cluster.node(remaining).name.clone();
    let remove = pb::RaftAdminRemoveServerRequest { id, previous_index: 0 };
    let (id, address) = ("n4".to_owned(), "127.0.0.1:1".to_owned());
    let add = pb::RaftAdminAddLearnerRequest { id, address, previous_index: 0 };
    let requests = async { tokio::join!(removing.remove_server(remove), adding.add_learner(add)) };
    let (removed, added) = tokio::time::timeout(TIMEOUT, requests).await.context("no response")?;
    rejected(removed, "ChangeInProgress")?;
    rejected(added, "ChangeInProgress")?;
    ensure!(client.configuration().await? == before, "a rejected change modified the membership");
    Ok(())
}

async fn check_finished(cluster: &Cluster, members: &[NodeIndex], removed: NodeIndex) -> Result<()> {
    let removed_name = &cluster.node(removed).name;
    wait::until("the change to be finished", TIMEOUT, || async {
        for &index in members {
            let description = cluster.node(index).client().describe().await?;
            let group = control_group(&description)?;
            let listed = group.members.iter().any(|member| member.name == *removed_name);
            ensure!(!group.membership_pending, "the change is still pending on {index:?}");
            ensure!(!listed, "{index:?} still lists {removed_name}");
        }
        Ok(())
    })
    .await?;
    cluster.transfer_leadership_among(members, members[1], TIMEOUT).await?;
    cluster.remove(members, members[0]).await
}
