//! The result of the preflight checks: a table with a row per check and a column per member.

use std::time::Duration;

use elastickv_fsm::{Catalog, EncryptionWriter};
use elastickv_types::{FullNodeId, GroupId, LogId, NodeName, PeerAddress, RangeId};

use super::{Gate, GateCheck, GateProblem};

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum GateVerdict {
    Passes,
    /// The check was skipped, because an earlier check of this member failed.
    NotAsked,
    Warns,
    Blocks,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct GateFinding {
    pub check: GateCheck,
    /// `None` if the check applies to the whole cluster.
    pub member: Option<NodeName>,
    pub verdict: GateVerdict,
    pub problem: Option<GateProblem>,
    /// The groups that the problem affects. Empty if the cluster has no placement.
    pub groups: Vec<GroupRanges>,
}

impl GateFinding {
    /// The problem and the affected ranges. Empty if there is no problem.
    pub fn message(&self) -> String {
        let problem = self.problem.as_ref().map_or_default(ToString::to_string);
        let groups: Vec<_> = self.groups.iter().map(ToString::to_string).collect();
        if groups.is_empty() { problem } else { format!("{problem} ({})", groups.join("; ")) }
    }
}

/// A group and its ranges, for messages.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct GroupRanges {
    pub group: GroupId,
    /// The first few ranges.
    pub ranges: Vec<RangeId>,
    omitted: usize,
}

impl GroupRanges {
    const MAX_LISTED: usize = 8;

    pub fn of(catalog: &Catalog, group: GroupId) -> Self {
        let mut all = catalog.ranges().filter(|range| range.group == group).map(|range| range.id);
        Self { group, ranges: all.by_ref().take(Self::MAX_LISTED).collect(), omitted: all.count() }
    }
}

impl std::fmt::Display for GroupRanges {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (group, ranges) =
            (self.group, Vec::from_iter(self.ranges.iter().map(ToString::to_string)).join(", "));
        match (self.ranges.len(), self.omitted) {
            (0, _) => write!(f, "group {group}"),
            (1, _) => write!(f, "group {group} with range {ranges}"),
            (_, 0) => write!(f, "group {group} with ranges {ranges}"),
            (_, more) => write!(f, "group {group} with ranges {ranges} and {more} more"),
        }
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct JudgedMember {
    pub name: NodeName,
    pub id: FullNodeId,
    pub address: PeerAddress,
    pub voter: bool,
    pub leader: bool,
    pub answered: bool,
    pub took: Duration,
    pub build: Option<String>,
    pub sidecar: bool,
    pub encryption: bool,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Judgement {
    pub gate: Gate,
    /// The membership whose members were asked.
    pub membership: Option<LogId>,
    pub unix_ms: u64,
    pub members: Vec<JudgedMember>,
    pub findings: Vec<GateFinding>,
    /// The members that will be registered as writers if the operation creates a key.
    pub cohort: Vec<EncryptionWriter>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct GateBlockers(pub Vec<GateFinding>);

impl std::fmt::Display for GateBlockers {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        for (position, finding) in self.0.iter().enumerate() {
            let separator = if position == 0 { "" } else { "; " };
            let problem = finding.message();
            match &finding.member {
                Some(member) => write!(f, "{separator}{member}: {problem}")?,
                None => write!(f, "{separator}{problem}")?,
            }
        }
        Ok(())
    }
}

impl Judgement {
    pub fn blockers(&self) -> impl Iterator<Item = &GateFinding> {
        self.findings.iter().filter(|finding| finding.verdict == GateVerdict::Blocks)
    }

    pub fn warnings(&self) -> impl Iterator<Item = &GateFinding> {
        self.findings.iter().filter(|finding| finding.verdict == GateVerdict::Warns)
    }

    pub fn passed(&self) -> bool {
        self.blockers().next().is_none()
    }

    /// Whether all blocking problems are temporary. After a leader change, a missing answer is also treated as
    /// temporary, because the old leader may be restarting.
    pub fn may_pass_soon(&self, leader_changed: bool) -> bool {
        let is_transient_problem = |problem: &GateProblem| {
            problem.is_transient() || (leader_changed && matches!(problem, GateProblem::NoAnswer(_)))
        };
        let quorum_may_return = leader_changed || self.members_may_pass_soon();
        !self.passed()
            && self.blockers().filter_map(|finding| finding.problem.as_ref()).all(|problem| match problem {
                GateProblem::NoMajority { .. } => quorum_may_return,
                other => is_transient_problem(other),
            })
    }

    /// Whether the members have only temporary problems. If so, the majority will probably return. Returns `false` if
    /// no member has any problem.
    fn members_may_pass_soon(&self) -> bool {
        let found = self.blockers().chain(self.warnings()).filter(|finding| finding.member.is_some());
        let mut problems = found.filter_map(|finding| finding.problem.as_ref()).peekable();
        problems.peek().is_some() && problems.all(GateProblem::is_transient)
    }
}
