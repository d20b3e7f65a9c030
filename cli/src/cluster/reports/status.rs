//! `cluster status`: the state of all members.

use elastickv_types::GroupId;
use schemars::JsonSchema;
use serde::Serialize;

use crate::client::survey::GroupRole;
use crate::client::{BuildView, DiskView, GroupDescription, ReasonView, Survey, SurveyedMember};
use crate::cluster::placement::reports::PlacementView;
use crate::error::{Blocker, CliError};
use crate::output::ColumnVisibility::{Always, IfRoom, Wide};
use crate::output::amounts::{Decimal, Millis, bytes_text, non_empty, time_of_day, utc};
use crate::output::{Cell, Grid, Table, Tone, states};
use crate::report::Report;
use crate::report::missing_answers::missing_answers_error;
use crate::report::service::ServiceView;

states! {
    pub enum RaftRole { Leader, Follower, Candidate, Learner, Stopped, Unknown }
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct StatusReport {
    pub cluster_name: String,
    pub taken_at: String,
    /// The active cluster version; null if no member answered.
    pub cluster_version: Option<u32>,
    /// The name of the leader; null if no leader answered.
    pub leader: Option<String>,
    pub term: Option<Decimal>,
    /// True if the leader answered and is in contact with a majority of the voters.
    pub has_quorum: bool,
    pub voters: usize,
    pub voters_answering: usize,
    /// How many more members can fail; null if a group has no known leader.
    pub tolerated_failures: Option<usize>,
    /// True if all groups commit, all their voters are current, and no member has reported a problem.
    pub healthy: bool,
    pub clients: ServiceView,
    pub membership_index: Decimal,
    pub membership_pending: bool,
    pub members: Vec<MemberView>,
    /// Null if the cluster has never split or moved a range and placement is not enabled, or if there is no leader.
    pub placement: Option<PlacementView>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct MemberView {
    pub name: String,
    pub address: String,
    pub store_id: String,
    /// "voter" or "learner".
    pub part: &'static str,
    /// "leader", "follower", "candidate", "learner" or "stopped"; null if the member did not answer.
    pub role: Option<RaftRole>,
    pub answered: bool,
    pub answered_after_ms: Option<Millis>,
    /// Why there is no answer.
    pub error: Option<String>,
    pub ready: Option<bool>,
    pub reasons: Vec<ReasonView>,
    pub draining: Option<bool>,
    pub build: Option<BuildView>,
    pub uptime_ms: Option<Millis>,
    pub disk: Option<DiskView>,
    /// The highest log index that the leader has replicated to this member.
    pub matched_index: Option<Decimal>,
    /// The time since the member last answered the leader. If the member never answered, the time since the election.
    pub last_contact_ms: Option<Millis>,
    pub groups: Vec<GroupView>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct GroupView {
    pub group_id: Decimal,
    pub role: RaftRole,
    pub leader: Option<String>,
    pub term: Decimal,
    pub has_quorum: bool,
    pub committed_index: Decimal,
    pub applied_index: Decimal,
    /// The number of committed entries that the member has not applied; null if unknown.
    pub lag: Option<Decimal>,
    pub first_log_index: Decimal,
    pub last_log_index: Decimal,
    pub log_bytes: Decimal,
    pub log_fsyncs: Decimal,
    pub snapshot_index: Option<Decimal>,
    pub last_commit_ts: Decimal,
    pub fault: Option<String>,
    /// On a leader: the time since its last commit, and how long that commit has taken. Null if unknown.
    pub commit_age_ms: Option<Millis>,
    pub commit_ms: Option<Millis>,
}

impl StatusReport {
    pub fn of(survey: &Survey, unix_ms: u64) -> Self {
        let leader = survey.leader();
        let health = survey.health();
        Self {
            tolerated_failures: health.tolerated_failures(),
            healthy: health.is_healthy(),
            clients: ServiceView::of(&health),
            cluster_name: survey.cluster_name.clone(),
            taken_at: utc(unix_ms),
            cluster_version: survey.cluster_version(),
            leader: leader.map(|member| member.entry.name.clone()),
            term: leader.and_then(SurveyedMember::control).map(|control| Decimal(control.term)),
            has_quorum: leader.and_then(SurveyedMember::control).is_some_and(|control| control.has_quorum),
            voters: survey.voters(),
            voters_answering: survey.voters_answering(),
            membership_index: Decimal(survey.membership_index),
            membership_pending: survey.membership_pending,
            members: survey.members.iter().map(|member| member_view(survey, member)).collect(),
            placement: None,
        }
    }

    /// The error if some members did not answer.
    pub fn problem(&self) -> Option<CliError> {
        let silent = self.members.iter().filter(|member| !member.answered);
        let silent =
            silent.map(|member| Blocker::new(&member.name, member.error.as_deref().unwrap_or_default()));
        missing_answers_error(self.members.len(), silent.collect())
    }
}

fn member_view(survey: &Survey, member: &SurveyedMember) -> MemberView {
    let facts = member.facts();
    MemberView {
        name: member.entry.name.clone(),
        address: member.entry.address.clone(),
        store_id: member.entry.store_id.clone(),
        part: if member.entry.voter { "voter" } else { "learner" },
        role: member.control().map(|control| raft_role(control.role)),
        answered: facts.is_some(),
        answered_after_ms: member.reply.as_ref().filter(|_| facts.is_some()).map(|reply| reply.took.into()),
        error: member.error(),
        ready: facts.map(|facts| facts.ready),
        reasons: facts.map_or_default(|facts| facts.reasons.clone()),
        draining: facts.map(|facts| facts.draining),
        build: facts.map(|facts| facts.build.clone()),
        uptime_ms: facts.map(|facts| Millis(facts.uptime_ms)),
        disk: facts.and_then(|facts| facts.disk.clone()),
        matched_index: member.entry.matched.map(Decimal),
        last_contact_ms: member.entry.last_contact_ms.map(Millis),
        groups: facts.iter().flat_map(|facts| &facts.groups).map(|group| group_view(survey, group)).collect(),
    }
}

/// The commit index of the group's leader. If there is no leader, the highest commit index of any member.
fn committed(survey: &Survey, group: u64) -> Option<u64> {
    let groups = survey.members.iter().filter_map(SurveyedMember::facts).flat_map(|node| &node.groups);
    let replicas = groups.filter(|replica| replica.group == group);
    let leaders = replicas.clone().filter(|replica| replica.role == GroupRole::Leader);
    let leader = leaders.max_by_key(|replica| replica.term);
    leader.map(|leader| leader.committed).or_else(|| replicas.map(|replica| replica.committed).max())
}

fn group_view(survey: &Survey, facts: &GroupDescription) -> GroupView {
    GroupView {
        group_id: Decimal(facts.group),
        role: raft_role(facts.role),
        leader: non_empty(&facts.leader),
        term: Decimal(facts.term),
        has_quorum: facts.has_quorum,
        committed_index: Decimal(facts.committed),
        applied_index: Decimal(facts.applied),
        lag: committed(survey, facts.group).map(|index| Decimal(index.saturating_sub(facts.applied))),
        first_log_index: Decimal(facts.first_log),
        last_log_index: Decimal(facts.last_log),
        log_bytes: Decimal(facts.log_bytes),
        log_fsyncs: Decimal(facts.log_fsyncs),
        snapshot_index: Some(Decimal(facts.snapshot)).filter(|index| index.0 > 0),
        last_commit_ts: Decimal(facts.last_commit_ts),
        fault: non_empty(&facts.fault),
        commit_age_ms: facts.commit_age_ms.map(Millis),
        commit_ms: facts.commit_ms.map(Millis),
    }
}

fn raft_role(role: GroupRole) -> RaftRole {
    match role {
        GroupRole::Leader => RaftRole::Leader,
        GroupRole::Follower => RaftRole::Follower,
        GroupRole::Candidate => RaftRole::Candidate,
        GroupRole::Learner => RaftRole::Learner,
        GroupRole::Stopped => RaftRole::Stopped,
        GroupRole::Unspecified => RaftRole::Unknown,
    }
}

impl Report for StatusReport {
    const KIND: &'static str = "ClusterStatus";

    fn table(&self) -> Table {
        let term = self.term.map_or_default(|term| format!("term {term}   "));
        let details = format!("{term}{}/{} voters answer", self.voters_answering, self.voters);
        let heading =
            heading(&self.cluster_name, self.leader.as_deref(), self.has_quorum, &details, &self.taken_at);
        let mut table = Table::new().line(heading).grid(self.grid());
        if !self.clients.is_normal() {
            table = table.line(self.clients.line());
        }
        if let Some(version) = self.pending_version() {
            let text = format!(
                "All members support cluster version {version}; see `cluster finalize-upgrade --help`."
            );
            table = table.line("").line(text);
        }
        match &self.placement {
            Some(placement) => placement.append_to(table.line("")),
            None => table,
        }
    }

    fn short(&self) -> String {
        let ready = self.members.iter().filter(|member| member.ready == Some(true)).count();
        format!(
            "{} leader={} quorum={} ready={ready}/{}\n",
            self.cluster_name,
            self.leader.as_deref().unwrap_or("none"),
            if self.has_quorum { "yes" } else { "no" },
            self.members.len(),
        )
    }
}

impl StatusReport {
    /// The next cluster version, if all members support it.
    fn pending_version(&self) -> Option<u32> {
        let next = self.cluster_version?.checked_add(1)?;
        let supports_next = |build: &BuildView| build.newest_cluster_version >= next;
        self.members.iter().all(|member| member.build.as_ref().is_some_and(supports_next)).then_some(next)
    }

    fn grid(&self) -> Grid<ControlReplica<'_>> {
        Grid::of(self.members.iter().map(control_replica))
            .left("NODE", Always, |(member, _)| &member.name)
            .left("ADDRESS", IfRoom(4), |(member, _)| &member.address)
            .right("GROUP", Wide, |(_, group)| Cell::maybe(group.map(|group| group.group_id)))
            .left("ROLE", Always, role_cell)
            .left("READY", Always, |(member, _)| ready_cell(member))
            .may_be_cut(10)
            .right("TERM", IfRoom(7), |(_, group)| Cell::maybe(group.map(|group| group.term)))
            .right("APPLIED", IfRoom(1), |(_, group)| Cell::maybe(group.map(|group| group.applied_index)))
            .right("LAG", IfRoom(2), |(_, group)| Cell::maybe(group.and_then(|group| group.lag)))
            .right("LOG", IfRoom(9), |(_, group)| {
                Cell::maybe(group.map(|group| bytes_text(group.log_bytes.0)))
            })
            .right("SNAPSHOT", IfRoom(8), |(_, group)| {
                Cell::maybe(group.and_then(|group| group.snapshot_index))
            })
            .left("DISK", IfRoom(6), |(member, _)| disk_cell(member.disk.as_ref()))
            .left("BUILD", IfRoom(5), |(member, _)| Cell::maybe(member.build.as_ref().map(build_text)))
            .left("SEEN", IfRoom(3), |(member, _)| seen_cell(&member.error, member.answered_after_ms))
            .may_be_cut(12)
            .right("COMMIT", Wide, |(_, group)| Cell::maybe(group.and_then(|group| group.commit_ms)))
            .left("VERSION", Wide, |(member, _)| version_cell(self.cluster_version, member.build.as_ref()))
            .left("UP", Wide, |(member, _)| Cell::maybe(member.uptime_ms))
            .left("STORE", Wide, |(member, _)| &member.store_id)
    }
}

/// The first line of a status report.
pub fn heading(name: &str, leader: Option<&str>, quorum: bool, details: &str, time: &str) -> Cell {
    let leader = match (leader, quorum) {
        (Some(leader), true) => format!("leader {leader}"),
        (Some(leader), false) => format!("NO QUORUM, leader {leader}"),
        (None, _) => "NO LEADER".to_owned(),
    };
    let text = format!("Cluster {name}   {leader}   {details}   {}", time_of_day(time));
    Cell::new(if quorum { Tone::Plain } else { Tone::Bad }, text)
}

/// A member and its status in the control group. The status is `None` if the member did not answer.
type ControlReplica<'a> = (&'a MemberView, Option<&'a GroupView>);

fn control_replica(member: &MemberView) -> ControlReplica<'_> {
    (member, member.groups.iter().find(|group| group.group_id.0 == GroupId::CONTROL.get()))
}

fn role_cell((member, group): ControlReplica<'_>) -> Cell {
    match group.map(|group| group.role) {
        Some(RaftRole::Leader) => Cell::new(Tone::Good, "leader"),
        Some(RaftRole::Candidate) => Cell::new(Tone::Warn, "candidate"),
        Some(RaftRole::Stopped) => Cell::new(Tone::Bad, "STOPPED"),
        _ => member.part.into(),
    }
}

fn ready_cell(member: &MemberView) -> Cell {
    match (member.ready, member.draining) {
        (None, _) => Cell::new(Tone::Bad, "UNKNOWN"),
        (Some(_), Some(true)) => Cell::new(Tone::Warn, "drained"),
        (Some(true), _) => "yes".into(),
        (Some(false), _) => Cell::new(Tone::Warn, member.reasons.first().map_or("no", |reason| &reason.name)),
    }
}

/// The active cluster version, and the range that the build of the member supports.
fn version_cell(active: Option<u32>, build: Option<&BuildView>) -> Cell {
    Cell::maybe(active.zip(build).map(|(active, build)| {
        format!("{active} (supports {}-{})", build.oldest_cluster_version, build.newest_cluster_version)
    }))
}

fn disk_cell(disk: Option<&DiskView>) -> Cell {
    let Some(disk) = disk else { return Cell::none() };
    let text = format!("{} free", bytes_text(disk.free_bytes.0));
    match (disk.full, is_low(disk)) {
        (true, _) => Cell::new(Tone::Bad, format!("FULL, {text}")),
        (false, true) => Cell::new(Tone::Warn, text),
        (false, false) => text.into(),
    }
}

pub(super) fn is_low(disk: &DiskView) -> bool {
    disk.full || disk.free_bytes.0 < disk.reserve_bytes.0.saturating_mul(2)
}

pub fn build_text(build: &BuildView) -> String {
    let sha: String = build.sha.chars().take(7).collect();
    if sha.is_empty() { build.version.clone() } else { sha }
}

/// Shows the error of a member, or else its response time.
pub fn seen_cell(error: &Option<String>, answered_after: Option<Millis>) -> Cell {
    error.as_ref().map_or_else(|| Cell::maybe(answered_after), |error| Cell::new(Tone::Bad, error))
}
