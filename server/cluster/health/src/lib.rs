//! Judges the health of a cluster from the answers of its members (ADR 94). The command line, the metrics and the
//! simulation all use this judgement. A member without an answer counts as failed. This crate does no I/O.

#[cfg(test)]
mod tests;
mod voters;

use std::collections::{BTreeMap, BTreeSet};

use elastickv_proto::v1::{self, DescribeResponse, Role};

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
    /// The control group, and the data groups that have ranges.
    pub groups: BTreeMap<u64, GroupHealth>,
    /// The problems of the members that have answered, each with the name of its member.
    pub problems: Vec<(String, Problem)>,
    /// A zone whose failure stops the control group, although the members are in several zones.
    pub critical_zone: Option<String>,
}

/// Without a leader, no voter is known to be current.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct GroupHealth {
    pub leader: Option<String>,
    pub voters: BTreeSet<String>,
    /// The voters that have the data, and that could commit a write without delay.
    pub current: BTreeSet<String>,
}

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
    /// The stores use this share of the space that is available to them.
    MuchData {
        percent: u64,
    },
    LostRows {
        group: u64,
        rows: u64,
        data: Vec<String>,
    },
    CutLinks {
        to: Vec<String>,
    },
}

impl Problem {
    /// Whether the cluster still works as it should.
    pub fn is_advice(&self) -> bool {
        matches!(self, Self::MuchData { .. })
    }
}

impl GroupHealth {
    fn majority(&self) -> usize {
        self.voters.len() / 2 + 1
    }

    /// A group with one or two voters needs each of them in any case, so it only has to be complete.
    fn can_spare(&self, node: &str) -> bool {
        let others = self.current.iter().filter(|voter| *voter != node).count();
        !self.voters.contains(node) || others >= self.majority().min(self.voters.len() - 1)
    }
}

impl Health {
    pub fn judge(answers: &[&DescribeResponse]) -> Self {
        let answers = Answers(answers);
        let newest_catalog = answers.0.iter().max_by_key(|node| node.catalog_version);
        let ids =
            newest_catalog.into_iter().flat_map(|node| node.used_groups.iter().copied()).chain([CONTROL]);
        let problems = answers.0.iter().flat_map(|node| {
            answers.problems_of(node).into_iter().map(|problem| (node.node_name.clone(), problem))
        });
        Self {
            groups: ids.map(|id| (id, answers.group(id))).collect(),
            problems: problems.collect(),
            critical_zone: answers.critical_zone(),
        }
    }

    /// How many more members can fail, whichever they are. `None` if a group has no known leader.
    pub fn tolerated_failures(&self) -> Option<usize> {
        let of_group = |group: &GroupHealth| {
            group.leader.as_ref().map(|_| group.current.len().saturating_sub(group.majority()))
        };
        self.groups.values().map(of_group).min().flatten()
    }

    /// A group that would have no current majority without this node.
    pub fn group_that_needs(&self, node: &str) -> Option<(u64, &GroupHealth)> {
        self.groups.iter().find(|(_, group)| !group.can_spare(node)).map(|(id, group)| (*id, group))
    }

    pub fn is_healthy(&self) -> bool {
        self.problems.iter().all(|(_, problem)| problem.is_advice())
            && self.groups.values().all(|group| group.leader.is_some() && group.current == group.voters)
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

    fn leader(self, group: u64) -> Option<(&'a DescribeResponse, &'a v1::Group)> {
        let replicas = self.0.iter().filter_map(|node| Some((*node, replica_of(node, group)?)));
        replicas
            .filter(|(_, replica)| replica.role() == Role::Leader && replica.has_quorum)
            .max_by_key(|(_, replica)| replica.term)
    }

    fn group(self, id: u64) -> GroupHealth {
        let Some((leader, group)) = self.leader(id) else {
            let members =
                self.0.iter().filter_map(|node| replica_of(node, id)).flat_map(|replica| &replica.members);
            let voters = members.filter(|member| member.voter).map(|member| member.name.clone()).collect();
            return GroupHealth { voters, ..GroupHealth::default() };
        };
        let voters = group.members.iter().filter(|member| member.voter);
        GroupHealth {
            leader: Some(leader.node_name.clone()),
            voters: voters.clone().map(|voter| voter.name.clone()).collect(),
            current: voters
                .filter(|voter| self.is_current(group, voter))
                .map(|voter| voter.name.clone())
                .collect(),
        }
    }

    /// `group` is the answer of the leader, which alone knows what a member lacks.
    fn is_current(self, group: &v1::Group, member: &v1::Member) -> bool {
        let Some(node) = self.of(&member.name) else { return false };
        let is_applying = replica_of(node, group.group_id).is_some_and(|replica| {
            replica.lag.is_none() && replica.obstacle.is_empty() && replica.fault.is_empty()
        });
        let has_good_disk = node.slow_sync_ms.is_none() && !node.disk.is_some_and(|disk| disk.full);
        // If the leader fails, the others must reach each other.
        let is_cut_off =
            self.cut_links(node).any(|to| group.members.iter().any(|other| other.voter && other.name == *to));
        let leads = group.leader == member.name;
        member.lag.is_none()
            && is_applying
            && has_good_disk
            && (leads || !is_cut_off)
            && !node.stopping
            && !node.draining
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
        let percent = node.disk.as_ref().map_or(0, data_percent);
        found.extend((percent >= DATA_WARNING_PERCENT).then_some(Problem::MuchData { percent }));
        let to = Vec::from_iter(self.cut_links(node).cloned());
        found.extend((!to.is_empty()).then_some(Problem::CutLinks { to }));
        for replica in &node.groups {
            found.extend(self.delay_of(node, replica));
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
