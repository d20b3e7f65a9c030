//! The judgement of one group: what clients get from it, and which of its replicas could help to commit.

use std::collections::{BTreeMap, BTreeSet};

use elastickv_proto::v1::{self, DescribeResponse, Role};

use crate::{Answers, replica_of};

/// A voter with syncs of this length is no spare. A disk that is merely slower than the others can still commit in time.
const UNUSABLE_SYNC_MS: u64 = 2_000;

/// What clients get from a group. `cluster.proto` describes the states.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Availability {
    Available,
    Slow,
    Full,
    ReadOnly,
    #[default]
    Unavailable,
    /// The leader may work, but has not answered. Or it runs a build that does not measure commits.
    Unknown,
}

impl From<v1::Availability> for Availability {
    fn from(reported: v1::Availability) -> Self {
        match reported {
            v1::Availability::Available => Self::Available,
            v1::Availability::Slow => Self::Slow,
            v1::Availability::Full => Self::Full,
            v1::Availability::ReadOnly => Self::ReadOnly,
            v1::Availability::Unavailable => Self::Unavailable,
            v1::Availability::Unspecified => Self::Unknown,
        }
    }
}

/// Why a replica cannot help to commit a write at once. Causes come before their effects.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, derive_more::Display)]
pub enum Impairment {
    #[display("the node does not answer")]
    NoAnswer,
    #[display("{_0}")]
    Broken(String),
    #[display("the replica is not running")]
    Missing,
    #[display("its disk is full")]
    FullDisk,
    #[display("it cannot read some of its files")]
    FailingReads,
    #[display("its disk is slow")]
    SlowDisk,
    #[display("{_0}")]
    Blocked(String),
    #[display("it cannot reach another voter")]
    CutOff,
    #[display("the replica does not catch up with its leader")]
    Lagging,
    #[display("the node is draining or stopping")]
    Leaving,
}

impl Impairment {
    /// Whether the replica does not even vote.
    pub fn is_down(&self) -> bool {
        matches!(self, Self::NoAnswer | Self::Broken(_) | Self::Missing)
    }

    fn stops_replication(&self) -> bool {
        self.is_down() || matches!(self, Self::Blocked(_) | Self::Lagging)
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct GroupHealth {
    pub availability: Availability,
    /// A leader that has answered, and that is in contact with a majority. It may be unable to commit.
    pub leader: Option<String>,
    /// How long the last commit has taken.
    pub commit_ms: Option<u64>,
    /// Each voter with its impairments, in their order. Empty if no replica has answered.
    pub voters: BTreeMap<String, Vec<Impairment>>,
}

impl GroupHealth {
    /// Whether the group is known to make progress. With a full leader, it commits only deletes and its own changes.
    pub fn can_commit(&self) -> bool {
        self.leader.is_some() && !self.has_failed()
    }

    /// Whether the group is known to commit nothing.
    pub fn has_failed(&self) -> bool {
        matches!(self.availability, Availability::ReadOnly | Availability::Unavailable)
    }

    /// The voters that have the data, and that could commit a write without delay. None, unless the group can commit.
    pub fn current(&self) -> impl Iterator<Item = &String> {
        let fit = self.voters.iter().filter(|(_, impairments)| impairments.is_empty());
        fit.filter(|_| self.can_commit()).map(|(name, _)| name)
    }

    /// The voters that have an impairment, each with the root cause.
    pub fn impaired(&self) -> impl Iterator<Item = (&String, &Impairment)> {
        self.voters.iter().filter_map(|(name, impairments)| Some((name, impairments.first()?)))
    }

    /// Whether so many voters are down that only their return or a recovery can help.
    pub fn lacks_majority(&self) -> bool {
        2 * self.impaired().filter(|(_, cause)| cause.is_down()).count() >= self.voters.len()
    }

    pub(crate) fn majority(&self) -> usize {
        self.voters.len() / 2 + 1
    }

    /// Whether a node may stop for a while. A group with one or two voters needs each of them in any case, so it only
    /// has to be complete.
    pub(crate) fn can_spare(&self, node: &str) -> bool {
        let others = self.current().filter(|voter| *voter != node).count();
        !self.voters.contains_key(node) || others >= self.majority().min(self.voters.len() - 1)
    }

    /// The other voters that could not take over the work of `node` if it were removed. If `node` is down already, the
    /// group does the work without it, so it is enough that the others run.
    pub fn unfit_to_replace(&self, node: &str) -> Vec<String> {
        let is_down = self.impaired().any(|(name, cause)| name == node && cause.is_down());
        let is_unfit = |cause: &Impairment| cause.is_down() || !(is_down || *cause == Impairment::Leaving);
        let unfit = self.impaired().filter(|(name, cause)| *name != node && is_unfit(cause));
        unfit.map(|(name, _)| name.clone()).collect()
    }

    /// `wanted` is the number of replicas that placement should keep, if it is enabled for this group.
    pub fn state(&self, wanted: Option<usize>) -> v1::GroupHealth {
        let working = self.voters.keys().filter(|voter| self.problem_of(voter).is_none()).count();
        if self.has_failed() {
            v1::GroupHealth::Unavailable
        } else if self.leader.is_none() {
            v1::GroupHealth::Unspecified
        } else if working < wanted.unwrap_or(self.voters.len()) {
            v1::GroupHealth::UnderReplicated
        } else {
            v1::GroupHealth::Healthy
        }
    }

    /// Why a voter does not follow the log.
    pub(crate) fn problem_of(&self, voter: &str) -> Option<&Impairment> {
        let impairments = self.voters.get(voter)?;
        // A replica that cannot store an entry has no lag as long as no other replica can commit it.
        let has_stopped =
            |it: &Impairment| it.stops_replication() || (self.has_failed() && *it == Impairment::FullDisk);
        impairments.first().filter(|_| impairments.iter().any(has_stopped))
    }
}

impl<'a> Answers<'a> {
    fn replicas(self, group: u64) -> impl Iterator<Item = (&'a DescribeResponse, &'a v1::Group)> {
        self.0.iter().filter_map(move |node| Some((*node, replica_of(node, group)?)))
    }

    pub(crate) fn leader(self, group: u64) -> Option<(&'a DescribeResponse, &'a v1::Group)> {
        self.replicas(group)
            .filter(|(_, replica)| replica.role() == Role::Leader && replica.has_quorum)
            .max_by_key(|(_, replica)| replica.term)
    }

    pub(crate) fn group(self, id: u64, timed_out: &BTreeSet<String>) -> GroupHealth {
        let leader = self.leader(id);
        let newest = leader.or_else(|| self.replicas(id).max_by_key(|(_, replica)| replica.membership_index));
        let voters = newest.into_iter().flat_map(|(_, group)| {
            let voters = group.members.iter().filter(|member| member.voter);
            voters.map(move |voter| (voter.name.clone(), self.impairments(group, voter)))
        });
        let voters = BTreeMap::from_iter(voters);
        let availability = match leader {
            Some((_, group)) => group.availability().into(),
            None if self.may_miss_leader(id, &voters, timed_out) => Availability::Unknown,
            None => Availability::Unavailable,
        };
        GroupHealth {
            availability,
            leader: leader.map(|(node, _)| node.node_name.clone()),
            commit_ms: leader.and_then(|(_, group)| group.commit_ms),
            voters,
        }
    }

    /// Whether the members without an answer may have a working leader.
    fn may_miss_leader(
        self,
        id: u64,
        voters: &BTreeMap<String, Vec<Impairment>>,
        timed_out: &BTreeSet<String>,
    ) -> bool {
        let follows_one = self.replicas(id).any(|(_, replica)| {
            replica.has_quorum
                && self.of(&replica.leader).is_none()
                && replica.availability() != v1::Availability::Unavailable
        });
        let may_run = voters.keys().filter(|voter| timed_out.contains(*voter)).count();
        follows_one || may_run > voters.len() / 2 || (voters.is_empty() && !timed_out.is_empty())
    }

    /// `group` should be the answer of the leader, which alone knows what a member lacks.
    pub(crate) fn impairments(self, group: &v1::Group, member: &v1::Member) -> Vec<Impairment> {
        let Some(node) = self.of(&member.name) else { return vec![Impairment::NoAnswer] };
        let Some(replica) = replica_of(node, group.group_id) else {
            let failed = node.failed_replicas.iter().find(|failed| failed.group_id == group.group_id);
            return vec![
                failed.map_or(Impairment::Missing, |failed| Impairment::Broken(failed.reason.clone())),
            ];
        };
        // If the leader fails, the others must reach each other.
        let is_cut_off = group.leader != member.name
            && self
                .cut_links(node)
                .any(|to| group.members.iter().any(|other| other.voter && other.name == *to));
        let possible = [
            (!replica.fault.is_empty(), Impairment::Broken(replica.fault.clone())),
            (node.disk.is_some_and(|disk| disk.full), Impairment::FullDisk),
            (!node.read_problem.is_empty(), Impairment::FailingReads),
            (node.slow_sync_ms >= Some(UNUSABLE_SYNC_MS), Impairment::SlowDisk),
            (!replica.obstacle.is_empty(), Impairment::Blocked(replica.obstacle.clone())),
            (is_cut_off, Impairment::CutOff),
            (member.lag.is_some() || replica.lag.is_some(), Impairment::Lagging),
            (node.stopping || node.draining, Impairment::Leaving),
        ];
        possible.into_iter().filter(|(is_present, _)| *is_present).map(|(_, impairment)| impairment).collect()
    }
}
