//! The state of a cluster, combined from the answers of its nodes.
//!
//! Each node describes itself and the membership that it knows. The newest membership determines the list of members.
//! The list also contains members that did not answer.

use std::collections::BTreeSet;
use std::time::Duration;

use elastickv_health::Health;
use elastickv_proto::v1;
pub use elastickv_proto::v1::Role as GroupRole;
use elastickv_types::{GroupId, PeerAddress};

use super::{BuildView, DiskView, FailingWorker, LogView, ReasonView, RpcFailure};

#[derive(Clone, PartialEq, derive_more::Debug, Default)]
pub struct NodeDescription {
    /// The unchanged answer, for [`Survey::health`].
    #[debug(skip)]
    pub evidence: v1::DescribeResponse,
    pub name: String,
    pub store_id: String,
    /// Empty if the node has not joined a cluster yet.
    pub cluster_id: String,
    pub cluster_name: String,
    pub address: String,
    pub build: BuildView,
    /// The active cluster version, as far as the node has applied the log.
    pub cluster_version: u32,
    pub ready: bool,
    pub reasons: Vec<ReasonView>,
    pub draining: bool,
    pub uptime_ms: u64,
    pub disk: Option<DiskView>,
    /// The node's wall-clock time when it answered.
    pub unix_ms: u64,
    /// The cluster's time when the node answered, if the node knows it.
    pub cluster_time_ms: Option<u64>,
    pub failing_workers: Vec<FailingWorker>,
    /// Configuration files that the node could not reload. The node still uses their previous content.
    pub rejected_files: Vec<&'static str>,
    pub log: LogView,
    /// Zero if the range catalog was never changed.
    pub catalog_version: u64,
    pub groups: Vec<GroupDescription>,
}

/// What a node reports about its replica of a group.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct GroupDescription {
    pub group: u64,
    pub role: GroupRole,
    pub leader: String,
    pub term: u64,
    pub committed: u64,
    pub applied: u64,
    pub last_log: u64,
    pub first_log: u64,
    pub snapshot: u64,
    pub has_quorum: bool,
    /// The replica knows that its group has no working leader.
    pub is_unavailable: bool,
    pub membership_index: u64,
    pub membership_pending: bool,
    pub members: Vec<MembershipEntry>,
    pub log_fsyncs: u64,
    pub log_bytes: u64,
    pub last_commit_ts: u64,
    pub fault: String,
    pub commit_age_ms: Option<u64>,
    pub commit_ms: Option<u64>,
}

/// One entry in the member list that a node reports.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct MembershipEntry {
    pub name: String,
    pub address: String,
    pub store_id: String,
    pub voter: bool,
    pub matched: Option<u64>,
    pub last_contact_ms: Option<u64>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NodeReply {
    pub address: PeerAddress,
    /// Whether the operator gave this address as an endpoint.
    pub given: bool,
    pub took: Duration,
    /// The time of the answer, by this machine's clock.
    pub received_ms: u64,
    pub answer: Result<NodeDescription, RpcFailure>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SurveyedMember {
    pub entry: MembershipEntry,
    /// `None` if the member was not queried.
    pub reply: Option<NodeReply>,
    /// Set if a different node answered at this member's address. The text describes the difference.
    pub impostor: Option<String>,
}

/// All members, and other nodes that were found.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Survey {
    pub cluster_id: String,
    pub cluster_name: String,
    pub members: Vec<SurveyedMember>,
    /// Nodes that answered but are not members.
    pub strangers: Vec<NodeReply>,
    /// Endpoints that did not answer. Addresses of members are listed in `members` instead.
    pub silent_endpoints: Vec<NodeReply>,
    /// One entry for each cluster that answered: its first endpoint and its cluster id.
    pub clusters: Vec<(PeerAddress, String)>,
    pub membership_index: u64,
    pub membership_pending: bool,
}

/// The answer has no floating-point numbers.
impl Eq for NodeDescription {}

impl NodeDescription {
    pub fn control(&self) -> Option<&GroupDescription> {
        self.group(GroupId::CONTROL.get())
    }

    pub fn group(&self, id: u64) -> Option<&GroupDescription> {
        self.groups.iter().find(|facts| facts.group == id)
    }
}

impl NodeReply {
    /// Returns how far the node's clock is ahead of the local clock, and the margin of error. Both are in milliseconds.
    /// `None` if the node did not report its time.
    pub fn clock_offset(&self) -> Option<(i64, u64)> {
        let node = self.answer.as_ref().ok().map(|facts| facts.unix_ms).filter(|ms| *ms > 0)?;
        let one_way_ms = u64::try_from(self.took.as_millis()).ok()? / 2;
        let local_ms = self.received_ms.saturating_sub(one_way_ms);
        Some((node.checked_signed_diff(local_ms)?, one_way_ms + 1))
    }
}

impl SurveyedMember {
    /// What the member reports. `None` if another node answered in its place.
    pub fn facts(&self) -> Option<&NodeDescription> {
        if self.impostor.is_some() {
            return None;
        }
        self.reply.as_ref()?.answer.as_ref().ok()
    }

    pub fn control(&self) -> Option<&GroupDescription> {
        self.facts()?.control()
    }

    /// The groups that have a replica on this member. If the member did not answer, only the control group is known.
    pub fn group_ids(&self) -> BTreeSet<u64> {
        let reported = self.facts().into_iter().flat_map(|facts| &facts.groups);
        reported.map(|replica| replica.group).chain([GroupId::CONTROL.get()]).collect()
    }

    /// The address at which the member answered, or else the address that it advertises.
    pub fn address(&self) -> Option<PeerAddress> {
        match self.reply.as_ref() {
            Some(reply) if reply.answer.is_ok() => Some(reply.address.clone()),
            _ => self.entry.address.parse().ok(),
        }
    }

    /// Why the call to this member has failed.
    pub fn failure(&self) -> Option<&RpcFailure> {
        self.reply.as_ref()?.answer.as_ref().err()
    }

    /// Whether the member has not answered, although nothing shows that it is down.
    pub fn may_run_unseen(&self) -> bool {
        self.facts().is_none() && !self.failure().is_some_and(RpcFailure::shows_node_is_down)
    }

    /// Why [`Self::facts`] is `None`.
    pub fn error(&self) -> Option<String> {
        if let Some(impostor) = &self.impostor {
            return Some(impostor.clone());
        }
        match &self.reply {
            None => Some("not asked".to_owned()),
            Some(reply) => reply.answer.as_ref().err().map(RpcFailure::brief),
        }
    }
}

impl Survey {
    pub fn health(&self) -> Health {
        let answers =
            Vec::from_iter(self.members.iter().filter_map(|member| Some(&member.facts()?.evidence)));
        // A member that a leader with a quorum has lost too is not merely hidden from this program.
        const LOST_AFTER_MS: u64 = 5_000;
        let has_quorum = self.leader().and_then(SurveyedMember::control).is_some_and(|it| it.has_quorum);
        let is_lost =
            |member: &SurveyedMember| has_quorum && member.entry.last_contact_ms >= Some(LOST_AFTER_MS);
        let timed_out = self.members.iter().filter(|member| member.may_run_unseen() && !is_lost(member));
        Health::judge_with_timeouts(&answers, &timed_out.map(|member| member.entry.name.clone()).collect())
    }

    pub fn of(mut replies: Vec<NodeReply>) -> Self {
        let mut survey = Self { clusters: clusters(&replies), ..Self::default() };
        let first = survey.clusters.first().map(|(_, id)| id);
        let Some((source, control)) = newest_membership(&replies, first) else {
            survey.classify_non_members(replies);
            return survey;
        };
        survey.cluster_id.clone_from(&source.cluster_id);
        survey.cluster_name.clone_from(&source.cluster_name);
        survey.membership_index = control.membership_index;
        survey.membership_pending = control.membership_pending;
        for entry in control.members.clone() {
            let reply = take_reply(&mut replies, &entry);
            let impostor = reply.as_ref().and_then(|reply| impostor(&survey.cluster_id, &entry, reply));
            survey.members.push(SurveyedMember { entry, reply, impostor });
        }
        survey.classify_non_members(replies);
        survey.members.sort_by_cached_key(|member| natural_sort_key(&member.entry.name));
        survey.copy_progress_from_leader();
        survey
    }

    fn classify_non_members(&mut self, replies: Vec<NodeReply>) {
        for reply in replies {
            let mut entries = self.members.iter().map(|member| &member.entry);
            match &reply.answer {
                Ok(facts) if entries.any(|entry| entry.name == facts.name) => {}
                Err(_) if entries.any(|entry| entry.address == reply.address.as_str()) => {}
                Ok(_) => self.strangers.push(reply),
                Err(_) => self.silent_endpoints.push(reply),
            }
        }
    }

    /// Only the leader knows the progress of the other members, and when each of them last answered.
    fn copy_progress_from_leader(&mut self) {
        let Some(leader) = self.leader().and_then(SurveyedMember::control).cloned() else { return };
        for member in &mut self.members {
            if let Some(by_leader) = leader.members.iter().find(|entry| entry.name == member.entry.name) {
                member.entry.matched = by_leader.matched;
                member.entry.last_contact_ms = by_leader.last_contact_ms;
            }
        }
    }

    /// Returns the member that reports being the leader. If several members do, the highest term wins.
    pub fn leader(&self) -> Option<&SurveyedMember> {
        self.claimed_leaders().into_iter().max_by_key(|member| member.control().map(|control| control.term))
    }

    pub fn claimed_leaders(&self) -> Vec<&SurveyedMember> {
        let leads = |member: &&SurveyedMember| {
            member.control().is_some_and(|control| control.role == GroupRole::Leader)
        };
        self.members.iter().filter(leads).collect()
    }

    /// The leader, if it has a quorum and has committed in its term. It then serves reads.
    pub fn working_leader(&self) -> Option<&SurveyedMember> {
        let works = |control: &GroupDescription| control.has_quorum && !control.is_unavailable;
        self.leader().filter(|member| member.control().is_some_and(works))
    }

    /// A member that did not answer, although another member gets messages from it as the leader.
    pub fn unreached_leader(&self) -> Option<&SurveyedMember> {
        let in_contact = self
            .members
            .iter()
            .filter_map(SurveyedMember::control)
            .filter(|group| group.has_quorum && !group.is_unavailable);
        self.member(&in_contact.max_by_key(|group| group.term)?.leader)
            .filter(|leader| leader.facts().is_none())
    }

    /// Whether the members that did not answer may have a working leader.
    pub fn may_miss_leader(&self) -> bool {
        let may_run = self.members.iter().filter(|member| member.entry.voter && member.may_run_unseen());
        self.unreached_leader().is_some() || may_run.count() > self.voters() / 2
    }

    /// Why there is no [`Self::working_leader`], in a few words.
    pub fn missing_leader_text(&self) -> &'static str {
        if self.may_miss_leader() { "no working leader answers" } else { "there is no working leader" }
    }

    pub fn member(&self, name: &str) -> Option<&SurveyedMember> {
        self.members.iter().find(|member| member.entry.name == name)
    }

    /// The highest active cluster version that a member reports.
    pub fn cluster_version(&self) -> Option<u32> {
        self.members.iter().filter_map(SurveyedMember::facts).map(|node| node.cluster_version).max()
    }

    /// The step of the clocks that the cluster does not follow. Any member that has noticed it counts.
    pub fn refused_clock_step_ms(&self) -> Option<i64> {
        let members = self.leader().into_iter().chain(&self.members).filter_map(SurveyedMember::facts);
        members.map(|node| node.evidence.refused_clock_step_ms).find(|step_ms| *step_ms != 0)
    }

    /// Whether ranges were ever split or moved, or placement is enabled.
    pub fn uses_catalog(&self) -> bool {
        self.members.iter().filter_map(SurveyedMember::facts).any(|facts| facts.catalog_version > 0)
    }

    pub fn voters(&self) -> usize {
        self.members.iter().filter(|member| member.entry.voter).count()
    }

    pub fn voters_answering(&self) -> usize {
        self.members.iter().filter(|member| member.entry.voter && member.facts().is_some()).count()
    }

    /// The highest index known to be committed.
    pub fn committed(&self) -> Option<u64> {
        let controls = || self.members.iter().filter_map(SurveyedMember::control);
        let of_leader = self.leader().and_then(SurveyedMember::control).map(|control| control.committed);
        of_leader.or_else(|| controls().map(|control| control.committed).max())
    }

    /// How many committed entries a member has not applied.
    pub fn lag(&self, member: &SurveyedMember) -> Option<u64> {
        Some(self.committed()?.saturating_sub(member.control()?.applied))
    }
}

/// The clusters that answered. The cluster of the first endpoint comes first.
fn clusters(replies: &[NodeReply]) -> Vec<(PeerAddress, String)> {
    let mut clusters: Vec<(PeerAddress, String)> = Vec::new();
    for reply in replies.iter().filter(|reply| reply.given) {
        if let Ok(facts) = &reply.answer
            && !facts.cluster_id.is_empty()
            && !clusters.iter().any(|(_, id)| *id == facts.cluster_id)
        {
            clusters.push((reply.address.clone(), facts.cluster_id.clone()));
        }
    }
    clusters
}

fn newest_membership<'a>(
    replies: &'a [NodeReply],
    cluster: Option<&String>,
) -> Option<(&'a NodeDescription, &'a GroupDescription)> {
    let answers = replies.iter().filter_map(|reply| reply.answer.as_ref().ok());
    let ours = answers.filter(|facts| Some(&facts.cluster_id) == cluster);
    let controls = ours.filter_map(|facts| Some((facts, facts.control()?)));
    controls.filter(|(_, control)| !control.members.is_empty()).max_by_key(|(_, control)| {
        (control.membership_index, control.role == GroupRole::Leader, control.term)
    })
}

/// Removes and returns the reply of a member. Looks first for a successful reply with the member's name, because the
/// member may have answered at another address. Otherwise, this function takes the reply from the member's advertised
/// address.
fn take_reply(replies: &mut Vec<NodeReply>, entry: &MembershipEntry) -> Option<NodeReply> {
    let has_name = |reply: &NodeReply| reply.answer.as_ref().is_ok_and(|facts| facts.name == entry.name);
    let has_address = |reply: &NodeReply| reply.address.to_string() == entry.address;
    let at = replies.iter().position(has_name).or_else(|| replies.iter().position(has_address))?;
    Some(replies.remove(at))
}

fn impostor(cluster_id: &str, entry: &MembershipEntry, reply: &NodeReply) -> Option<String> {
    let facts = reply.answer.as_ref().ok()?;
    if facts.name != entry.name {
        return Some(format!("{} answers at this address", facts.name));
    }
    if !facts.cluster_id.is_empty() && facts.cluster_id != cluster_id {
        return Some(format!("belongs to another cluster ({})", facts.cluster_name));
    }
    let known = !entry.store_id.is_empty() && !facts.store_id.is_empty();
    (known && facts.store_id != entry.store_id).then(|| "has another data directory".to_owned())
}

/// A sort key that orders n2 before n10.
pub fn natural_sort_key(name: &str) -> (String, u64, String) {
    let (stem, number) = name.split_at(name.trim_end_matches(|letter: char| letter.is_ascii_digit()).len());
    (stem.to_owned(), number.parse().unwrap_or(0), name.to_owned())
}

pub fn member_names<'a>(members: impl IntoIterator<Item = &'a SurveyedMember>) -> String {
    members.into_iter().map(|member| member.entry.name.as_str()).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
pub mod tests {
    use elastickv_types::ErrorReason;

    use super::GroupRole::{Follower, Leader, Learner};
    use super::*;

    pub fn address(text: &str) -> PeerAddress {
        text.parse().unwrap()
    }

    pub fn unconnected(at: &str) -> RpcFailure {
        RpcFailure::Unconnected { address: address(at), cause: "connection refused".to_owned() }
    }

    pub fn timed_out(at: &str) -> RpcFailure {
        RpcFailure::TimedOut { address: address(at), after: Duration::from_secs(1) }
    }

    pub fn refused(reason: ErrorReason) -> RpcFailure {
        let details = Default::default();
        RpcFailure::Refused { address: address("n1:1"), reason, message: String::new(), details }
    }

    pub fn entry(name: &str, voter: bool) -> MembershipEntry {
        let number = name.trim_start_matches('n');
        MembershipEntry {
            name: name.to_owned(),
            address: format!("10.0.0.1{number}:50051"),
            store_id: format!("store-{name}"),
            voter,
            ..MembershipEntry::default()
        }
    }

    pub fn facts(name: &str, role: GroupRole, members: &[MembershipEntry]) -> NodeDescription {
        let control = GroupDescription {
            group: 1,
            role,
            term: 4,
            committed: 100,
            applied: 100,
            membership_index: 7,
            has_quorum: role == Leader,
            members: members.to_vec(),
            ..GroupDescription::default()
        };
        NodeDescription {
            name: name.to_owned(),
            store_id: format!("store-{name}"),
            cluster_id: "c7e1".to_owned(),
            cluster_name: "demo".to_owned(),
            ready: true,
            groups: vec![control],
            ..NodeDescription::default()
        }
    }

    /// Adds the part of the original answer that the judgement of health reads.
    fn with_evidence(node: NodeDescription) -> NodeDescription {
        let member = |entry: &MembershipEntry| v1::Member {
            name: entry.name.clone(),
            voter: entry.voter,
            ..Default::default()
        };
        let group = |group: &GroupDescription| v1::Group {
            group_id: group.group,
            role: group.role.into(),
            leader: group.leader.clone(),
            has_quorum: group.has_quorum,
            members: group.members.iter().map(member).collect(),
            ..Default::default()
        };
        let groups = node.groups.iter().map(group).collect();
        let evidence = v1::DescribeResponse { node_name: node.name.clone(), groups, ..Default::default() };
        NodeDescription { evidence, ..node }
    }

    /// Builds the reply of an endpoint. If `answer` is `None`, the reply is "connection refused".
    pub fn reply(at: &str, answer: impl Into<Option<NodeDescription>>) -> NodeReply {
        let answer = answer.into().map(with_evidence).ok_or_else(|| unconnected(at));
        NodeReply {
            address: address(at),
            given: true,
            took: Duration::from_millis(3),
            received_ms: 0,
            answer,
        }
    }

    /// The leader n1 and the followers n2 and n3.
    pub fn three_voters() -> [NodeDescription; 3] {
        let members = [entry("n1", true), entry("n2", true), entry("n3", true)];
        [("n1", Leader), ("n2", Follower), ("n3", Follower)].map(|(name, role)| facts(name, role, &members))
    }

    fn node(name: &str, role: GroupRole) -> NodeDescription {
        facts(name, role, &[entry("n10", true), entry("n2", true), entry("n3", false)])
    }

    /// Builds a survey from the reply of the leader n2 and a second reply. If `given` is true, both come from
    /// endpoints.
    fn leader_and(other: NodeReply, given: bool) -> Survey {
        Survey::of(vec![reply("a:1", node("n2", Leader)), NodeReply { given, ..other }])
    }

    #[test]
    fn lists_all_members_in_natural_order() {
        let survey = leader_and(reply("10.0.0.13:50051", None), false);
        let names: Vec<&str> = survey.members.iter().map(|member| member.entry.name.as_str()).collect();
        assert_eq!(names, ["n2", "n3", "n10"]);
        let errors: Vec<Option<String>> = survey.members.iter().map(SurveyedMember::error).collect();
        let expected = [None, Some("connection refused"), Some("not asked")];
        assert_eq!(errors, expected.map(|text| text.map(str::to_owned)));
        assert_eq!((survey.voters(), survey.voters_answering()), (2, 1));
    }

    #[test]
    fn recognizes_a_member_at_another_address() {
        let survey = Survey::of(vec![reply("localhost:1", node("n2", Leader))]);
        assert_eq!(survey.working_leader().unwrap().address().unwrap().to_string(), "localhost:1");
        assert!(survey.strangers.is_empty() && survey.silent_endpoints.is_empty());
    }

    #[test]
    fn prefers_the_leader_with_the_highest_term() {
        let mut old = node("n10", Leader);
        old.groups[0].term = 3;
        let new = NodeReply { given: false, ..reply("b:1", node("n2", Leader)) };
        let survey = Survey::of(vec![reply("a:1", old), new]);
        assert_eq!(survey.leader().unwrap().entry.name, "n2");
        assert_eq!(survey.claimed_leaders().len(), 2);
    }

    #[test]
    fn detects_another_data_directory() {
        let other = NodeDescription { store_id: "fresh".to_owned(), ..node("n3", Learner) };
        let survey = leader_and(reply("c:1", other), false);
        let member = survey.member("n3").unwrap();
        assert!(member.facts().is_none());
        assert_eq!(member.error().unwrap(), "has another data directory");
    }

    #[test]
    fn lists_endpoints_that_are_not_members_separately() {
        let mut foreign = facts("x1", Leader, &[entry("x1", true)]);
        foreign.cluster_id = "other".to_owned();
        let survey = leader_and(reply("x:1", foreign), true);
        assert_eq!(survey.clusters, [(address("a:1"), "c7e1".into()), (address("x:1"), "other".into())]);
        assert_eq!(survey.strangers.len(), 1);

        let waits_to_join = NodeDescription { name: "n9".to_owned(), ..NodeDescription::default() };
        let survey = leader_and(reply("c:1", waits_to_join), true);
        assert_eq!((survey.clusters.len(), survey.strangers.len()), (1, 1));

        assert_eq!(leader_and(reply("old:1", None), true).silent_endpoints.len(), 1);
    }

    #[test]
    fn measures_lag_against_the_leader() {
        let mut learner = node("n3", Learner);
        learner.groups[0].applied = 60;
        let survey = leader_and(reply("c:1", learner), false);
        assert_eq!(survey.lag(survey.member("n3").unwrap()), Some(40));
        assert_eq!(survey.lag(survey.member("n10").unwrap()), None);
    }
}
