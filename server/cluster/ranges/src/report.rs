//! What each member reports to the leader of the control group.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

use elastickv_consensus::{CommitState, GroupHandle, GroupStatus, Member};
use elastickv_fsm::serialized;
use elastickv_store::{Call, Procedure, StoreError};
use elastickv_types::{FullNodeId, GroupId, LogIndex, MoveId, ReplicaId, Term};
use serde::{Deserialize, Serialize};

use crate::mover::Mover;
use crate::statistics::{RangeStatistics, RangeUsage};

/// The node that runs this crate.
pub trait LocalNode: Debug + Send + Sync {
    fn facts(&self) -> NodeFacts;
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct NodeFacts {
    pub zone: String,
    /// An operator has asked to move the replicas away.
    pub drains_replicas: bool,
    /// False if the node is unfit to lead, for example with a full disk. It then gets no new replicas or leaders.
    pub accepts_work: bool,
    pub free_bytes: u64,
    /// The node rejects puts if it has fewer free bytes.
    pub reserved_bytes: u64,
    /// The replicas that the node should host but cannot, with the reasons.
    pub problems: BTreeMap<(GroupId, ReplicaId), String>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct NodeReport {
    pub node: NodeFacts,
    /// The groups that the node leads, and that can commit. The balancer starts no work in other groups.
    pub leads: BTreeMap<GroupId, LeaderReport>,
    /// How much data each learner on this node has received.
    pub learner_bytes: BTreeMap<GroupId, u64>,
    /// How much data each move has copied.
    pub moved_bytes: BTreeMap<MoveId, u64>,
    pub usage_hash: u64,
    /// Empty if the caller already has the usage with this hash.
    pub usage: Vec<RangeUsage>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct LeaderReport {
    pub term: Term,
    /// The log index of the membership.
    pub membership: LogIndex,
    pub is_changing: bool,
    pub members: BTreeMap<FullNodeId, RaftMember>,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct RaftMember {
    pub store_id: [u8; 16],
    pub is_voter: bool,
    pub answers: bool,
}

#[derive(Debug)]
pub(crate) struct Reporter {
    pub node: Arc<dyn LocalNode>,
    pub mover: Mover,
    pub statistics: RangeStatistics,
}

impl Procedure for Reporter {
    const NAME: &'static str = "ranges.report";
    /// The `usage_hash` of the last report that the caller has received.
    type Request = Option<u64>;
    type Response = NodeReport;

    async fn execute(
        &self,
        Call { router, .. }: Call<'_>,
        known_hash: &Option<u64>,
    ) -> Result<NodeReport, StoreError> {
        let usage = self.statistics.ranges();
        let mut report = NodeReport {
            node: self.node.facts(),
            moved_bytes: self.mover.progress(),
            usage_hash: hash(&usage),
            ..NodeReport::default()
        };
        if *known_hash != Some(report.usage_hash) {
            report.usage = usage;
        }
        for group in router.groups().all() {
            let (group, status) = (group.handle(), group.handle().status());
            if matches!(group.commit_status().state, CommitState::Committing | CommitState::Slow) {
                report.leads.insert(group.id(), leader_report(group, &status));
            } else if group.id() != GroupId::CONTROL && !status.membership.is_voter(group.me()) {
                let bytes = group.snapshot_bytes_received().max(group.store_bytes().unwrap_or(0));
                report.learner_bytes.insert(group.id(), bytes);
            }
        }
        Ok(report)
    }
}

/// Only the member itself compares its hashes, so the algorithm may differ between releases.
fn hash(usage: &Vec<RangeUsage>) -> u64 {
    let mut hasher = DefaultHasher::new();
    serialized::encode(usage).hash(&mut hasher);
    hasher.finish()
}

fn leader_report(group: &GroupHandle, status: &GroupStatus) -> LeaderReport {
    let answers = |id| {
        let progress = status.progress.iter().find(|progress| progress.id == id);
        let silence = progress.and_then(|progress| progress.last_contact).or(status.leading_for);
        id == group.me()
            || silence.is_some_and(|silence| silence <= group.config().longest_election_timeout())
    };
    let describe = |(&id, member): (&FullNodeId, &Member)| {
        let (store_id, is_voter) = (*member.store_id.as_bytes(), status.membership.is_voter(id));
        (id, RaftMember { store_id, is_voter, answers: answers(id) })
    };
    LeaderReport {
        term: status.term,
        membership: LogIndex::of(status.membership_id),
        is_changing: status.membership_pending,
        members: status.membership.members.iter().map(describe).collect(),
    }
}
