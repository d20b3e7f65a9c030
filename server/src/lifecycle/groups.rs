//! Gives encryption operations access to the groups of the cluster.

use elastickv_consensus::{GroupError, GroupHandle, ProposalAnswer, ProposeError};
use elastickv_fsm::Command;
use elastickv_lifecycle::{ClusterGroups, ClusterView};
use elastickv_types::LogIndex;
use futures_util::future::BoxFuture;
use tokio::sync::oneshot;

use crate::node::Node;

async fn leader_view(node: &Node) -> Result<ClusterView, ProposeError> {
    let group = node.control_group();
    let term = group.wait_until_ready_to_lead().await?;
    // Confirm the leadership first. An isolated leader may have been replaced, and its keys may be outdated.
    if !group.has_quorum() || group.confirm_leadership().await?.term != term {
        return Err(GroupError::NoQuorum.into());
    }
    let (status, applied) = (group.status(), group.applied());
    // The node is the leader, so it always has a cluster id.
    let cluster = node.identity.cluster_id().ok_or(GroupError::NoQuorum)?;
    Ok(ClusterView {
        me: node.me(),
        cluster,
        control: applied.state.control.clone().unwrap_or_default(),
        applied: applied.last.map_or(LogIndex::default(), |id| id.index),
        membership_id: applied.state.membership,
        changing: status.membership_pending || status.membership_id != applied.state.membership,
        membership: status.membership,
        admitted: group.admitted(),
        raft: applied.state.raft.clone(),
        catalog: applied.state.catalog.clone(),
    })
}

async fn propose(group: &GroupHandle, command: &Command) -> Result<ProposalAnswer, ProposeError> {
    let term = group.wait_until_ready_to_lead().await?;
    let (sender, receiver) = oneshot::channel();
    group.propose(term, command, Box::new(move |result| drop(sender.send(result)))).await;
    // The sender is dropped without an answer if the group stops.
    receiver.await.unwrap_or(Err(ProposeError::OutcomeUnknown))
}

impl ClusterGroups for Node {
    fn cluster_view(&self) -> BoxFuture<'_, Result<ClusterView, ProposeError>> {
        Box::pin(leader_view(self))
    }

    fn propose(&self, command: Command) -> BoxFuture<'_, Result<ProposalAnswer, ProposeError>> {
        Box::pin(async move { propose(self.control_group(), &command).await })
    }
}
