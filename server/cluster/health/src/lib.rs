//! Judges the health of a cluster from the answers of its members (ADRs 94 and 113). The command line, the console, the
//! metrics, the reports about ranges and the check of a removal all use this judgement. This crate does no I/O.

mod group;
mod service;
#[cfg(test)]
mod tests;
mod voters;

use std::collections::{BTreeMap, BTreeSet};

use elastickv_proto::v1::{self, DescribeResponse};

pub use group::{Availability, GroupHealth, Impairment};
pub use service::Service;
pub use voters::{VoterChange, next_voter_change};

/// Copies and key changes are tested up to 70 % of a disk. The warning comes earlier.
pub const DATA_WARNING_PERCENT: u64 = 65;
/// For this long after the start of a node, the others may not have called it again.
const RECONNECT_MS: u64 = 10_000;
/// Nodes that start together may miss each other for this long.
const STARTUP_MS: u64 = 5_000;
/// The id of the control group.
const CONTROL: u64 = 1;

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Health {
    /// All groups of which the answers tell.
    groups: BTreeMap<u64, GroupHealth>,
    /// The control group, and the data groups that have ranges.
    used: BTreeSet<u64>,
    is_control_group_empty: bool,
    answering: BTreeSet<String>,
    /// Why a member cannot open its replica of a group. The replica may be a learner, or the last one of its group.
    failed_replicas: BTreeMap<(u64, String), String>,
    /// The problems of the members that have answered, each with the name of its member.
    pub problems: Vec<(String, Problem)>,
    /// A zone whose failure stops the control group, although the members are in several zones.
    pub critical_zone: Option<String>,
}

/// A group of which no replica has answered.
static SILENT_GROUP: GroupHealth = GroupHealth {
    availability: Availability::Unavailable,
    leader: None,
    commit_ms: None,
    voters: BTreeMap::new(),
};

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Problem {
    Lagging {
        group: u64,
        ms: u64,
        bytes: u64,
        needs_copy: bool,
    },
    Blocked {
        group: u64,
        reason: String,
    },
    SlowDisk {
        sync_ms: u64,
    },
    /// `problem` continues a sentence that begins with the name of the member.
    FailingReads {
        problem: String,
    },
    /// An unreadable log or store whose replacement is not complete.
    OnlyCopy {
        group: u64,
        path: String,
    },
    /// The stores are large beside the free space. Other files may have taken that space.
    MuchData {
        data_bytes: u64,
        free_bytes: u64,
    },
    LostRows {
        group: u64,
        rows: u64,
        data: Vec<String>,
    },
    CutLinks {
        to: Vec<String>,
    },
    /// The leader of a group keeps clients away from some keys, for a restore or for a recovery.
    BlockedKeys {
        group: u64,
        is_recovery: bool,
    },
}

impl Problem {
    /// Whether the cluster still works as it should.
    pub fn is_advice(&self) -> bool {
        matches!(self, Self::MuchData { .. })
    }

    /// Whether some keys fail although their group may work.
    fn affects_keys(&self) -> bool {
        matches!(self, Self::LostRows { .. } | Self::BlockedKeys { .. })
    }
}

impl Health {
    /// A member without an answer counts as failed.
    pub fn judge(answers: &[&DescribeResponse]) -> Self {
        Self::judge_with_timeouts(answers, &BTreeSet::new())
    }

    /// The members in `timed_out` may be running, so the state of a group that they could lead is unknown.
    pub fn judge_with_timeouts(answers: &[&DescribeResponse], timed_out: &BTreeSet<String>) -> Self {
        let answers = Answers(answers);
        let newest_catalog = answers.0.iter().max_by_key(|node| node.catalog_version);
        let data_groups = newest_catalog.into_iter().flat_map(|node| node.used_groups.iter().copied());
        let used = BTreeSet::from_iter(data_groups.chain([CONTROL]));
        let hosted = answers.0.iter().flat_map(|node| {
            let failed = node.failed_replicas.iter().map(|replica| replica.group_id);
            node.groups.iter().map(|replica| replica.group_id).chain(failed)
        });
        let ids = BTreeSet::from_iter(hosted.chain(used.iter().copied()));
        let problems = answers.0.iter().flat_map(|node| {
            answers.problems_of(node).into_iter().map(|problem| (node.node_name.clone(), problem))
        });
        Self {
            groups: ids.into_iter().map(|id| (id, answers.group(id, timed_out))).collect(),
            used,
            is_control_group_empty: newest_catalog.is_some_and(|node| node.control_group_is_empty),
            answering: answers.0.iter().map(|node| node.node_name.clone()).collect(),
            failed_replicas: answers.failed_replicas(),
            problems: problems.collect(),
            critical_zone: answers.critical_zone(),
        }
    }

    pub fn group(&self, id: u64) -> &GroupHealth {
        self.groups.get(&id).unwrap_or(&SILENT_GROUP)
    }

    pub fn control(&self) -> &GroupHealth {
        self.group(CONTROL)
    }

    /// The control group, and the data groups that have ranges.
    pub fn used_groups(&self) -> impl Iterator<Item = (u64, &GroupHealth)> {
        self.used.iter().map(|id| (*id, self.group(*id)))
    }

    /// How many more members can fail, whichever they are. `None` if a group has no known leader.
    pub fn tolerated_failures(&self) -> Option<usize> {
        let of_group = |(_, group): (u64, &GroupHealth)| {
            group.leader.as_ref().map(|_| group.current().count().saturating_sub(group.majority()))
        };
        self.used_groups().map(of_group).min().flatten()
    }

    /// A group that would have no current majority without this node.
    pub fn group_that_needs(&self, node: &str) -> Option<(u64, &GroupHealth)> {
        self.used_groups().find(|(_, group)| !group.can_spare(node))
    }

    pub fn is_healthy(&self) -> bool {
        self.problems.iter().all(|(_, problem)| problem.is_advice())
            && self.used_groups().all(|(_, group)| group.can_commit() && group.impaired().next().is_none())
    }

    /// The state of a group, if placement keeps `replicas` replicas of each data group.
    pub fn state_of(&self, id: u64, replicas: Option<usize>) -> v1::GroupHealth {
        self.group(id).state(replicas.filter(|_| id != CONTROL))
    }

    /// Fills in the leader and the state of a group, and the problems of its replicas.
    pub fn describe(&self, placement: &mut v1::GroupPlacement, replicas: Option<usize>) {
        let id = placement.group_id;
        let group = self.group(id);
        placement.leader = group.leader.clone().unwrap_or_default();
        placement.set_health(self.state_of(id, replicas));
        for replica in &mut placement.replicas {
            replica.problem = if !self.answering.contains(&replica.node) {
                Impairment::NoAnswer.to_string()
            } else if let Some(reason) = self.failed_replicas.get(&(id, replica.node.clone())) {
                reason.clone()
            } else {
                group.problem_of(&replica.node).map_or_default(Impairment::to_string)
            };
        }
    }
}

fn replica_of(node: &DescribeResponse, group: u64) -> Option<&v1::Group> {
    node.groups.iter().find(|replica| replica.group_id == group)
}

#[derive(Clone, Copy)]
struct Answers<'a>(&'a [&'a DescribeResponse]);

impl<'a> Answers<'a> {
    fn of(self, name: &str) -> Option<&'a DescribeResponse> {
        self.0.iter().copied().find(|node| node.node_name == name)
    }

    fn failed_replicas(self) -> BTreeMap<(u64, String), String> {
        let of_node = |node: &&'a DescribeResponse| {
            let name = &node.node_name;
            node.failed_replicas.iter().map(move |it| ((it.group_id, name.clone()), it.reason.clone()))
        };
        self.0.iter().flat_map(of_node).collect()
    }

    fn cut_links(self, node: &'a DescribeResponse) -> impl Iterator<Item = &'a String> {
        // If both ends have just restarted, the younger one knows that its failed calls are recent.
        let is_settled = |other: &DescribeResponse| {
            let younger_one_reports =
                node.uptime_ms <= other.uptime_ms || other.unreachable_members.contains(&node.node_name);
            other.uptime_ms > RECONNECT_MS
                || (younger_one_reports && node.uptime_ms.min(other.uptime_ms) >= STARTUP_MS)
        };
        node.unreachable_members.iter().filter(move |name| self.of(name).is_some_and(is_settled))
    }

    fn problems_of(self, node: &'a DescribeResponse) -> Vec<Problem> {
        let mut found = Vec::from_iter(node.slow_sync_ms.map(|sync_ms| Problem::SlowDisk { sync_ms }));
        if !node.read_problem.is_empty() {
            found.push(Problem::FailingReads { problem: node.read_problem.clone() });
        }
        let only_copies = node.old_copies.iter().filter(|copy| copy.may_be_only_copy);
        found.extend(
            only_copies.map(|copy| Problem::OnlyCopy { group: copy.group_id, path: copy.path.clone() }),
        );
        let crowded = node.disk.filter(|disk| !disk.full && data_percent(disk) >= DATA_WARNING_PERCENT);
        found.extend(
            crowded
                .map(|disk| Problem::MuchData { data_bytes: disk.used_bytes, free_bytes: disk.free_bytes }),
        );
        let to = Vec::from_iter(self.cut_links(node).cloned());
        found.extend((!to.is_empty()).then_some(Problem::CutLinks { to }));
        for replica in &node.groups {
            found.extend(self.delay_of(node, replica));
            if replica.role() == v1::Role::Leader
                && (replica.blocked_by_restore || replica.blocked_by_recovery)
            {
                found.push(Problem::BlockedKeys {
                    group: replica.group_id,
                    is_recovery: replica.blocked_by_recovery,
                });
            }
            if let Some(damage) = replica.damage.as_ref().filter(|damage| damage.lost_rows > 0) {
                found.push(Problem::LostRows {
                    group: replica.group_id,
                    rows: damage.lost_rows,
                    data: damage.lost_data.clone(),
                });
            }
        }
        found
    }

    fn delay_of(self, node: &DescribeResponse, replica: &v1::Group) -> Option<Problem> {
        let group = replica.group_id;
        if !replica.obstacle.is_empty() {
            return Some(Problem::Blocked { group, reason: replica.obstacle.clone() });
        }
        let listed = self.leader(group)?.1.members.iter().find(|member| member.name == node.node_name);
        // A learner of a data group is still being built.
        let v1::Lag { ms, bytes, needs_copy } =
            listed.filter(|member| member.voter || group == CONTROL)?.lag.or(replica.lag)?;
        Some(Problem::Lagging { group, ms, bytes, needs_copy })
    }
}

/// The share of the stores in the space that they could use. Other programs may use the rest of the disk.
pub fn data_percent(disk: &v1::Disk) -> u64 {
    (disk.used_bytes * 100).checked_div(disk.used_bytes.saturating_add(disk.free_bytes)).unwrap_or(0)
}
