//! What each member reports to the leader of the control group.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::time::Duration;

use elastickv_consensus::{GroupHandle, GroupStatus, Member, MemberProgress};
use elastickv_fsm::serialized;
use elastickv_store::{Call, Procedure, StoreError};
use elastickv_types::{FullNodeId, GroupId, LogIndex, MoveId, ReplicaId, Term};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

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
    /// The groups that the node leads with a quorum.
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

impl LeaderReport {
    /// A stalled voter keeps its leader in office by answering it, but does not help to commit.
    pub fn can_commit(&self) -> bool {
        let voters = self.members.values().filter(|member| member.is_voter);
        let working = voters.clone().filter(|voter| voter.answers && !voter.is_stalled);
        working.count() > voters.count() / 2
    }
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct RaftMember {
    pub store_id: [u8; 16],
    pub is_voter: bool,
    pub answers: bool,
    /// The member still lacks an entry that was committed several election timeouts ago.
    pub is_stalled: bool,
}

#[derive(Debug)]
pub(crate) struct Reporter {
    pub node: Arc<dyn LocalNode>,
    pub mover: Mover,
    pub statistics: RangeStatistics,
    /// For each group that this node led at the last report.
    pub catch_up_goals: Mutex<BTreeMap<GroupId, CatchUpGoals>>,
}

/// For each member, a log index that it must reach, and a time at which this index was already committed.
#[derive(Debug, Default)]
pub(crate) struct CatchUpGoals(BTreeMap<FullNodeId, (LogIndex, Instant)>);

impl CatchUpGoals {
    /// Sets a new goal for each member that has reached its goal.
    fn advance(self, committed: LogIndex, progress: &[MemberProgress]) -> Self {
        let goal = |member: &MemberProgress| {
            let open = self.0.get(&member.id).filter(|(index, _)| member.matched < Some(*index));
            (member.id, open.copied().unwrap_or_else(|| (committed, Instant::now())))
        };
        Self(progress.iter().map(goal).collect())
    }

    fn is_overdue(&self, member: FullNodeId, limit: Duration) -> bool {
        self.0.get(&member).is_some_and(|(_, since)| since.elapsed() > limit)
    }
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
        let mut all_goals = self.catch_up_goals.lock();
        let mut earlier_goals = std::mem::take(&mut *all_goals);
        for group in router.groups().all() {
            let (group, status) = (group.handle(), group.handle().status());
            if status.leading_for.is_some() && status.has_quorum {
                let goals = earlier_goals.remove(&group.id()).unwrap_or_default();
                let goals = goals.advance(LogIndex::of(status.committed), &status.progress);
                report.leads.insert(group.id(), leader_report(group, &status, &goals));
                all_goals.insert(group.id(), goals);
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

fn leader_report(group: &GroupHandle, status: &GroupStatus, goals: &CatchUpGoals) -> LeaderReport {
    let answers = |id| {
        let progress = status.progress.iter().find(|progress| progress.id == id);
        let silence = progress.and_then(|progress| progress.last_contact).or(status.leading_for);
        id == group.me()
            || silence.is_some_and(|silence| silence <= group.config().longest_election_timeout())
    };
    let describe = |(&id, member): (&FullNodeId, &Member)| {
        let (store_id, is_voter) = (*member.store_id.as_bytes(), status.membership.is_voter(id));
        let is_stalled = goals.is_overdue(id, group.config().longest_election_timeout() * 2);
        (id, RaftMember { store_id, is_voter, answers: answers(id), is_stalled })
    };
    LeaderReport {
        term: status.term,
        membership: LogIndex::of(status.membership_id),
        is_changing: status.membership_pending,
        members: status.membership.members.iter().map(describe).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_member_is_stalled_only_while_it_lacks_an_old_entry() {
        let (id, limit) = (FullNodeId::of_name("n2"), Duration::from_secs(4));
        let mut goals = CatchUpGoals::default();
        for (committed, matched, is_stalled) in [
            (10, 9, false),
            (20, 19, false),
            (30, 19, false),
            (40, 19, true),
            (40, 40, false),
            (40, 40, false),
        ] {
            let member = MemberProgress { id, matched: Some(LogIndex::new(matched)), last_contact: None };
            goals = goals.advance(LogIndex::new(committed), &[member]);
            assert_eq!(goals.is_overdue(id, limit), is_stalled, "{matched} of {committed}");
            tokio::time::advance(Duration::from_secs(3)).await;
        }
    }
}
