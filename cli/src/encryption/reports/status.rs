//! `encryption status`: the state of all members and keys.
//!
//! The report depends only on the members' answers. The keys, the encryption stage and the running operation come from
//! the leader. If there is no leader, they come from the member with the newest encryption state.

use std::collections::BTreeMap;
use std::time::Duration;

use elastickv_proto::v1;
use elastickv_types::GroupId;
use schemars::JsonSchema;
use serde::Serialize;

use super::enum_names::{EncryptionStage, purpose_word};
use super::job::MemberActivity;
use super::operation::WaitingView;
use super::{ExposureView, GoalView, PolicyView};
use super::{KeyView, OperationView, Verification, key_hex};
use crate::client::{BuildView, MemberRole, RpcFailure, Survey, SurveyedMember, member_role};
use crate::cluster::reports::last_contact_text;
use crate::error::{Blocker, CliError, Code};
use crate::output::amounts::{Decimal, Millis, non_empty, unix_ms, utc};
use crate::output::states;
use crate::report::KekView;
use crate::report::missing_answers::missing_answers_error;

/// The answer of each member, by name. Members that did not answer the initial status query are missing.
pub type MemberReply = BTreeMap<String, Result<v1::EncryptionStatusResponse, RpcFailure>>;

/// How many times a node may encrypt with one key between two restarts.
pub const NONCE_BUDGET: u64 = elastickv_crypto::NONCES_PER_SOURCE;
/// The leader rotates a key automatically after this number of nonces.
pub const ROTATION_NONCES: u64 = NONCE_BUDGET / 10 * 9;
/// The maximum age of a key if the policy has none.
const MAX_KEY_AGE: Duration = Duration::from_hours(90 * 24);

states! {
    pub enum SidecarState { InSync, Behind, Missing, None }

    /// Why a node cannot take part in encryption.
    pub enum Incapability {
        Off,
        #[display("no KEK")]
        NoKek,
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct EncryptionStatusReport {
    pub cluster_name: String,
    pub taken_at: String,
    #[serde(skip)]
    pub taken_ms: u64,
    /// The name of the leader; null if no leader answered.
    pub leader: Option<String>,
    pub has_quorum: bool,
    /// The encryption stage; null if no member reported a stage.
    pub stage: Option<EncryptionStage>,
    pub bootstrap_index: Option<Decimal>,
    pub storage_index: Option<Decimal>,
    pub raft_index: Option<Decimal>,
    /// The log index at which a rewrite finished encrypting all older data. Null if no rewrite has done this yet.
    pub rewritten_index: Option<Decimal>,
    /// The log index from which all files are encrypted, and other files are refused. Null before that.
    pub files_encrypted_index: Option<Decimal>,
    /// The member from which the keys and the stage were read.
    pub told_by: Option<String>,
    pub members: Vec<EncryptionMember>,
    pub keys: Vec<KeyStanding>,
    pub running: Option<OperationView>,
    /// Whether the previous KEK is still needed; null if the KEK was never replaced.
    pub previous_kek: Option<PreviousKekView>,
    pub exposure: ExposureView,
    /// Null if no member has reported it.
    pub policy: Option<PolicyView>,
    /// Null unless the cluster has a goal that has not ended.
    pub goal: Option<GoalView>,
    /// The recommended next command.
    pub next: Option<String>,
    /// The row counts of all members. Present only with `--verify`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub verification: Option<Verification>,
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, JsonSchema)]
pub struct EncryptionMember {
    pub name: String,
    pub address: String,
    /// "leader", "voter" or "learner".
    pub role: MemberRole,
    pub answered: bool,
    pub answered_after_ms: Option<Millis>,
    pub error: Option<String>,
    /// A text that says when the leader last heard from the member. It is shown after the error.
    #[serde(skip)]
    pub last_contact_text: String,
    /// Whether the node was started with encryption and has a KEK; null if the node did not answer.
    pub capable: Option<bool>,
    /// Why `capable` is false.
    pub incapable_because: Option<Incapability>,
    pub build: Option<BuildView>,
    pub kek: Option<KekView>,
    pub previous_kek: Option<KekView>,
    /// Why the node does not use the KEKs that its settings name now.
    pub kek_settings_error: Option<String>,
    /// When the node last wrapped or unwrapped a key with a KEK; null if this has not happened since the node started.
    pub kek_last_success_at: Option<String>,
    pub stage: Option<EncryptionStage>,
    /// The state of the member's key file: "in-sync", "behind" or "missing"; "none" if there are no keys yet.
    pub sidecar: Option<SidecarState>,
    pub sidecar_index: Option<Decimal>,
    pub control_index: Option<Decimal>,
    pub applied_index: Option<Decimal>,
    pub fingerprint: Option<String>,
    /// The highest epoch (restart counter) among the keys that the member encrypts with.
    pub local_epoch: Option<u32>,
    pub keys: Vec<MemberKeyView>,
    /// The member cannot apply further log entries until it has unwrapped these keys.
    pub waits_for_keys: Vec<u32>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct MemberKeyView {
    pub key_id: u32,
    pub key_hex: String,
    pub purpose: String,
    pub unwrapped: bool,
    pub closed_because: Option<String>,
    pub local_epoch: u32,
    pub registered_epoch: Option<u32>,
    pub encryptions: Decimal,
    pub encrypting_key: bool,
}

/// A key, and how the members use it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct KeyStanding {
    #[serde(flatten)]
    pub key: KeyView,
    /// The highest number of encryptions with this key on any one node. A node resets its count when it restarts.
    pub most_encryptions: Decimal,
    pub nonce_budget: Decimal,
    pub unwrapped_on: usize,
    pub encrypting_on: usize,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct PreviousKekView {
    pub may_go: bool,
    pub waiting: Vec<WaitingView>,
}

/// The reasons that the leader gives after a timeout.
const MISSING_ANSWERS: [&str; 2] = ["Unknown", "Unreachable"];

impl PreviousKekView {
    /// Whether a member has said that it needs the KEK. If this is false and `may_go` is false, answers are missing.
    pub fn is_needed(&self) -> bool {
        self.waiting.iter().any(|reason| !MISSING_ANSWERS.contains(&reason.name.as_str()))
    }
}

impl EncryptionMember {
    pub fn key(&self, id: u32) -> Option<&MemberKeyView> {
        self.keys.iter().find(|key| key.key_id == id)
    }
}

impl EncryptionStatusReport {
    pub fn of(survey: &Survey, replies: &MemberReply, now_ms: u64) -> Self {
        let source = source(survey, replies);
        let response = source.map(|(_, response)| response);
        let facts = response.and_then(|response| response.facts.as_ref());
        let stage = facts.and_then(|facts| facts.stage.as_ref());
        let members: Vec<EncryptionMember> =
            survey.members.iter().map(|surveyed| member(survey, surveyed, replies)).collect();
        let previous_kek = response.and_then(|response| response.previous_kek.as_ref());
        let keys = response.map_or_default(|response| response.keys.as_slice());
        let answers = || replies.values().filter_map(|reply| reply.as_ref().ok()?.facts.as_ref());
        let clear_rows = stage.is_some_and(|stage| answers().any(|facts| found_clear_rows(facts, stage)));
        let stage_name = stage.map(|stage| {
            if clear_rows { EncryptionStage::NewDataEncrypted } else { EncryptionStage::of(stage) }
        });
        let next = stage_name.and_then(|name| match name {
            EncryptionStage::NewDataEncrypted if clear_rows => {
                Some("elastickv-admin encryption status --verify")
            }
            EncryptionStage::NewDataEncrypted => {
                Some(next_of_rewrite(answers().filter_map(|facts| facts.rewrite.as_ref())))
            }
            EncryptionStage::Cleartext | EncryptionStage::Bootstrapped | EncryptionStage::RaftEncrypted => {
                Some("elastickv-admin encryption enable-storage-envelope")
            }
            EncryptionStage::StorageEncrypted => Some("elastickv-admin encryption enable-raft-envelope"),
            _ => None,
        });
        Self {
            cluster_name: survey.cluster_name.clone(),
            taken_at: utc(now_ms),
            taken_ms: now_ms,
            leader: survey.leader().map(|surveyed| surveyed.entry.name.clone()),
            has_quorum: survey.working_leader().is_some(),
            next: next.map(str::to_owned),
            stage: stage_name,
            bootstrap_index: stage.and_then(|stage| stage.bootstrap_index).map(Decimal),
            storage_index: stage.and_then(|stage| stage.storage_index).map(Decimal),
            raft_index: stage.and_then(|stage| stage.raft_index).map(Decimal),
            rewritten_index: stage.and_then(|stage| stage.rewritten_index).map(Decimal),
            files_encrypted_index: stage.and_then(|stage| stage.files_encrypted_index).map(Decimal),
            told_by: source.map(|(name, _)| name.to_owned()),
            keys: keys.iter().map(|key| standing(key, &members)).collect(),
            running: response.and_then(|response| response.running.as_ref()).map(OperationView::from),
            previous_kek: previous_kek.map(|previous| PreviousKekView {
                may_go: previous.may_go,
                waiting: previous.waiting.iter().map(WaitingView::from).collect(),
            }),
            members,
            verification: None,
            exposure: ExposureView::default(),
            policy: None,
            goal: None,
        }
    }

    pub fn max_key_age(&self) -> Duration {
        self.policy.as_ref().and_then(PolicyView::max_age).unwrap_or(MAX_KEY_AGE)
    }

    /// The time since a key was created. `None` if its creation time is invalid.
    pub fn age_of(&self, key: &KeyView) -> Option<Duration> {
        Some(Duration::from_millis(self.taken_ms.saturating_sub(unix_ms(&key.created_at)?)))
    }

    /// The error for the first problem: conflicting states, unexpected rows, or missing answers.
    pub fn problem(&self) -> Option<CliError> {
        let verification = self.verification.as_ref();
        let found = verification.and_then(Verification::problem);
        let uncounted = || verification.and_then(Verification::silence);
        self.contradiction().or(found).or_else(|| self.silence()).or_else(uncounted)
    }

    /// The error if two members have different encryption states at the same log index.
    pub fn contradiction(&self) -> Option<CliError> {
        let mut by_index: BTreeMap<u64, (&String, &String)> = BTreeMap::new();
        for member in &self.members {
            let (Some(index), Some(fingerprint)) = (member.control_index, &member.fingerprint) else {
                continue;
            };
            let (first, known) = *by_index.entry(index.0).or_insert((&member.name, fingerprint));
            if known != fingerprint {
                let text = format!("{first} and {} differ at index {index}", member.name);
                return Some(CliError::new(Code::StateDiffers, text));
            }
        }
        None
    }

    /// The error if some members did not answer.
    pub fn silence(&self) -> Option<CliError> {
        let silent = self.members.iter().filter(|member| !member.answered);
        let silent =
            silent.map(|member| Blocker::new(&member.name, member.error.as_deref().unwrap_or_default()));
        missing_answers_error(self.members.len(), silent.collect())
    }
}

/// Selects the leader's answer. Without a leader, this function selects the answer with the newest encryption state.
fn source<'a>(
    survey: &'a Survey,
    replies: &'a MemberReply,
) -> Option<(&'a str, &'a v1::EncryptionStatusResponse)> {
    let response_of = |name: &'a str| Some((name, replies.get(name)?.as_ref().ok()?));
    let leader = survey.leader().and_then(|surveyed| response_of(&surveyed.entry.name));
    let responses = survey.members.iter().filter_map(|surveyed| response_of(&surveyed.entry.name));
    leader.or_else(|| responses.max_by_key(|(_, response)| response.facts.as_ref()?.control_index))
}

/// Whether the member found plaintext rows in a count that ran after the rewrite.
fn found_clear_rows(facts: &v1::MemberFacts, stage: &v1::EncryptionStage) -> bool {
    let Some(rewritten) = stage.rewritten_index else { return false };
    let mut counts = facts.groups.iter().filter_map(|group| Some((group.group_id, group.counted.as_ref()?)));
    counts.any(|(group_id, count)| {
        // The count of a data group has no index that could be compared with the end of the rewrite.
        let is_data_group = group_id > GroupId::CONTROL.get();
        count.clear_rows > 0
            && if is_data_group { count.encrypted_only } else { count.begun_index >= rewritten }
    })
}

/// Suggests the next rewrite command, based on the members' progress in the last rewrite.
fn next_of_rewrite<'a>(parts: impl Iterator<Item = &'a v1::JobPart>) -> &'static str {
    // If a member is done and its log has no plaintext, the leader may not have recorded the result yet. Keep this
    // member in the list, so that the hint suggests waiting instead of a new rewrite.
    let unfinished = |part: &&v1::JobPart| {
        MemberActivity::of(part) != MemberActivity::Cancelled && (!part.done || part.log_encrypted)
    };
    let activities = Vec::from_iter(parts.filter(unfinished).map(MemberActivity::of));
    match activities.contains(&MemberActivity::Paused) {
        _ if activities.is_empty() => "elastickv-admin encryption rewrite",
        true => "elastickv-admin encryption rewrite resume",
        false => "elastickv-admin encryption rewrite status --watch",
    }
}

fn member(survey: &Survey, surveyed: &SurveyedMember, replies: &MemberReply) -> EncryptionMember {
    let leads = survey.leader().is_some_and(|leader| leader.entry.name == surveyed.entry.name);
    let reply = replies.get(&surveyed.entry.name);
    let facts = reply.and_then(|reply| reply.as_ref().ok()).and_then(|response| response.facts.as_ref());
    let failure = reply.and_then(|reply| reply.as_ref().err());
    let answered = facts.is_some();
    let base = EncryptionMember {
        name: surveyed.entry.name.clone(),
        address: surveyed.entry.address.clone(),
        role: member_role(leads, surveyed.entry.voter),
        answered,
        answered_after_ms: surveyed.reply.as_ref().filter(|_| answered).map(|reply| reply.took.into()),
        last_contact_text: last_contact_text(surveyed),
        error: surveyed.error().or_else(|| failure.map(RpcFailure::brief)),
        build: surveyed.facts().map(|facts| facts.build.clone()),
        applied_index: surveyed.control().map(|control| Decimal(control.applied)),
        ..EncryptionMember::default()
    };
    match facts {
        Some(facts) => with_facts(base, facts),
        None => base,
    }
}

fn with_facts(base: EncryptionMember, facts: &v1::MemberFacts) -> EncryptionMember {
    let because = match (facts.encryption_enabled, &facts.kek) {
        (false, _) => Some(Incapability::Off),
        (true, None) => Some(Incapability::NoKek),
        (true, Some(_)) => None,
    };
    let encrypting = facts.keys.iter().filter(|key| key.encrypting_key).map(|key| key.local_epoch);
    EncryptionMember {
        capable: Some(because.is_none()),
        incapable_because: because,
        kek: facts.kek.as_ref().map(KekView::from),
        previous_kek: facts.previous_kek.as_ref().map(KekView::from),
        kek_settings_error: non_empty(&facts.kek_settings_error),
        kek_last_success_at: facts.kek_last_success_ms.map(utc),
        stage: facts.stage.as_ref().map(EncryptionStage::of),
        sidecar: Some(sidecar(facts)),
        sidecar_index: facts.sidecar_present.then_some(Decimal(facts.sidecar_index)),
        control_index: facts.control_index.map(Decimal),
        fingerprint: facts.control_index.map(|_| hex::encode(&facts.fingerprint)),
        local_epoch: encrypting.max(),
        keys: facts.keys.iter().map(member_key).collect(),
        waits_for_keys: facts.groups.iter().filter_map(|group| group.waits_for_key).collect(),
        ..base
    }
}

fn sidecar(facts: &v1::MemberFacts) -> SidecarState {
    match (facts.control_index, facts.sidecar_present) {
        (None, _) => SidecarState::None,
        (Some(_), false) => SidecarState::Missing,
        (Some(index), true) if facts.sidecar_index < index => SidecarState::Behind,
        (Some(_), true) => SidecarState::InSync,
    }
}

fn member_key(key: &v1::MemberKey) -> MemberKeyView {
    let reason = key.closed_by.as_ref().filter(|_| !key.unwrapped);
    MemberKeyView {
        key_id: key.key_id,
        key_hex: key_hex(key.key_id),
        purpose: purpose_word(key.purpose),
        unwrapped: key.unwrapped,
        closed_because: reason.map(|reason| non_empty(&reason.message).unwrap_or(reason.name.clone())),
        local_epoch: key.local_epoch,
        registered_epoch: key.registered_epoch,
        encryptions: Decimal(key.encryptions),
        encrypting_key: key.encrypting_key,
    }
}

fn standing(key: &v1::EncryptionKey, members: &[EncryptionMember]) -> KeyStanding {
    let held: Vec<&MemberKeyView> = members.iter().filter_map(|member| member.key(key.key_id)).collect();
    KeyStanding {
        key: KeyView::from(key),
        most_encryptions: Decimal(held.iter().map(|held| held.encryptions.0).max().unwrap_or(0)),
        nonce_budget: Decimal(NONCE_BUDGET),
        unwrapped_on: held.iter().filter(|held| held.unwrapped).count(),
        encrypting_on: held.iter().filter(|held| held.encrypting_key).count(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suggests_how_to_continue_a_rewrite() {
        let part = |activity: &str, done, log_encrypted| v1::JobPart {
            activity: activity.to_owned(),
            done,
            log_encrypted,
            ..v1::JobPart::default()
        };
        let next = |parts: &[v1::JobPart]| {
            next_of_rewrite(parts.iter()).trim_start_matches("elastickv-admin encryption rewrite")
        };
        assert_eq!(next(&[]), "");
        assert_eq!(next(&[part("done", true, false), part("done", true, false)]), "");
        assert_eq!(next(&[part("cancelled", false, false), part("cancelled", true, true)]), "");
        assert_eq!(next(&[part("done", true, false), part("rows", false, false)]), " status --watch");
        assert_eq!(next(&[part("done", true, true)]), " status --watch");
        assert_eq!(next(&[part("paused", true, true), part("paused", false, false)]), " resume");
    }

    #[test]
    fn detects_plaintext_rows_after_a_rewrite() {
        let found = |begun_index, clear_rows| {
            let counted = Some(v1::Count { begun_index, clear_rows, ..v1::Count::default() });
            let groups = vec![v1::MemberGroup { counted, ..v1::MemberGroup::default() }];
            let stage = v1::EncryptionStage { rewritten_index: Some(9), ..v1::EncryptionStage::default() };
            found_clear_rows(&v1::MemberFacts { groups, ..v1::MemberFacts::default() }, &stage)
        };
        assert_eq!([found(8, 3), found(9, 0), found(9, 3)], [false, false, true]);
    }

    #[test]
    fn missing_answers_do_not_show_that_the_previous_kek_is_needed() {
        let is_needed = |names: &[&str]| {
            let reason = |name: &&str| v1::Waiting { name: (*name).to_owned(), ..v1::Waiting::default() };
            let waiting = names.iter().map(|name| WaitingView::from(&reason(name))).collect();
            PreviousKekView { may_go: false, waiting }.is_needed()
        };
        assert!(!is_needed(&["Unknown"]) && !is_needed(&["Unreachable"]));
        assert!(is_needed(&["Unreachable", "KekIsPrevious"]));
    }
}
