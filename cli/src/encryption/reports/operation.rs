//! The state and the result of an encryption operation.

use std::collections::BTreeMap;

use elastickv_proto::v1;
use elastickv_types::ErrorReason;
use schemars::JsonSchema;
use serde::Serialize;

use super::{JudgementView, OperationKind, RewrapView, key_hex, operation_text};
use crate::backup::reports::KekNeed;
use crate::error::{Blocker, CliError, Code, Warning};
use crate::output::amounts::{Decimal, non_empty, utc};
use crate::output::{Cell, Table, Tone, states};
use crate::report::Report;

states! {
    pub enum OperationState { Running, Done, Refused, Unknown }
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct OperationView {
    pub operation_id: String,
    pub kind: OperationKind,
    /// "running", "done", "refused" or "unknown".
    pub state: OperationState,
    /// The operation has ended, and all members have applied it.
    pub settled: bool,
    pub actor: String,
    pub reason: String,
    pub since: Option<String>,
    pub deadline: Option<String>,
    pub begun_index: Option<Decimal>,
    /// The current phase of a running operation.
    pub phase: Option<String>,
    pub waiting: Vec<WaitingView>,
    pub ended_at: Option<String>,
    pub ended_index: Option<Decimal>,
    /// Whether the operation changed anything; null while it runs.
    pub changed: Option<bool>,
    /// The log index at which the operation first took effect.
    pub first_index: Option<Decimal>,
    pub key_id: Option<u32>,
    pub key_hex: Option<String>,
    pub cutovers: Vec<CutoverView>,
    pub refusal: Option<RefusalView>,
    pub judgement: Option<JudgementView>,
    /// Present only in the result of `rewrap-deks`, if the command could read the KEKs of the DEKs.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rewrap: Option<RewrapView>,
    /// The KEKs that the backups of the cluster need. Present only after a rewrap or a retirement by this command.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backup_keks: Option<Vec<KekNeed>>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct WaitingView {
    /// The member that the operation waits for; null if it waits for the whole cluster.
    pub member: Option<String>,
    pub name: String,
    pub message: String,
    pub since: Option<String>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct CutoverView {
    pub group_id: Decimal,
    /// The log index after which this group encrypts new entries; null if the group does not encrypt yet.
    pub index: Option<Decimal>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct RefusalView {
    pub code: u32,
    pub name: String,
    pub message: String,
    pub facts: BTreeMap<String, String>,
}

impl From<&v1::Operation> for OperationView {
    fn from(operation: &v1::Operation) -> Self {
        let key_id = operation.done.as_ref().and_then(|done| done.key_id);
        let cutovers = operation.cutovers.iter().map(|cutover| CutoverView {
            group_id: Decimal(cutover.group_id),
            index: cutover.index.map(Decimal),
        });
        Self {
            operation_id: operation_text(&operation.operation_id),
            kind: OperationKind::of(operation.kind),
            state: match operation.state() {
                v1::OperationState::Running => OperationState::Running,
                v1::OperationState::Done => OperationState::Done,
                v1::OperationState::Refused => OperationState::Refused,
                v1::OperationState::Unspecified => OperationState::Unknown,
            },
            settled: operation.settled,
            actor: operation.actor.clone(),
            reason: operation.reason.clone(),
            since: optional_time(operation.since_ms),
            deadline: optional_time(operation.deadline_ms),
            begun_index: optional_index(operation.begun_index),
            phase: non_empty(&operation.phase),
            waiting: operation.waiting.iter().map(WaitingView::from).collect(),
            ended_at: optional_time(operation.ended_ms),
            ended_index: optional_index(operation.ended_index),
            changed: operation.done.as_ref().map(|done| done.changed),
            first_index: operation.done.as_ref().and_then(|done| optional_index(done.first_index)),
            key_id,
            key_hex: key_id.map(key_hex),
            cutovers: cutovers.collect(),
            refusal: operation.refusal.as_ref().map(|refusal| RefusalView {
                code: refusal.code,
                name: refusal.reason.clone(),
                message: refusal.message.clone(),
                facts: refusal.metadata.clone().into_iter().collect(),
            }),
            judgement: operation.judgement.as_ref().map(JudgementView::from),
            rewrap: None,
            backup_keks: None,
        }
    }
}

impl From<&v1::Waiting> for WaitingView {
    fn from(waiting: &v1::Waiting) -> Self {
        Self {
            member: non_empty(&waiting.member),
            name: waiting.name.clone(),
            message: waiting.message.clone(),
            since: optional_time(waiting.since_ms),
        }
    }
}

fn optional_time(ms: u64) -> Option<String> {
    (ms > 0).then(|| utc(ms))
}

fn optional_index(raw: u64) -> Option<Decimal> {
    (raw > 0).then_some(Decimal(raw))
}

impl WaitingView {
    pub fn text(&self) -> String {
        let reason = self.reason();
        self.member.as_ref().map_or_else(|| reason.to_owned(), |member| format!("{member}: {reason}"))
    }

    fn reason(&self) -> &str {
        if self.message.is_empty() { &self.name } else { &self.message }
    }
}

impl OperationView {
    /// An operation that was never proposed, because its preflight checks failed.
    pub fn stopped_by(judgement: JudgementView, operation: &[u8], kind: OperationKind) -> Self {
        let blank = v1::Operation { state: v1::OperationState::Refused.into(), ..Default::default() };
        let operation_id = operation_text(operation);
        Self { operation_id, kind, judgement: Some(judgement), ..Self::from(&blank) }
    }

    /// A text like "; waiting for n3". Empty if `waiting` is empty.
    fn waiting_suffix(&self, separator: &str) -> String {
        let texts: Vec<String> = self.waiting.iter().map(WaitingView::text).collect();
        let text = non_empty(&texts.join("; "));
        text.map_or_default(|text| format!("{separator} waiting for {text}"))
    }

    pub fn progress(&self) -> String {
        let state = self.state.to_string();
        let phase = self.phase.as_deref().filter(|_| self.state == OperationState::Running).unwrap_or(&state);
        let phase = match phase {
            "gate" => "running the preflight checks",
            "wrap" => "wrapping keys with the KEK",
            "install" => "distributing keys",
            "unwrap" => "unwrapping the key",
            "activate" => "activating the key",
            "apply" | "marker" => "switching to encryption",
            "close" | "floor" => "ending the use of the key",
            "retire" => "removing the key",
            "groups" => "updating the data groups",
            "open" => "starting",
            other => other,
        };
        format!("{}: {phase}{}", self.kind, self.waiting_suffix(";"))
    }

    /// Whether the cluster knows the operation. False if the preflight checks failed before anything was sent.
    fn has_begun(&self) -> bool {
        self.state != OperationState::Refused || self.begun_index.is_some() || self.ended_index.is_some()
    }

    pub fn is_over(&self) -> bool {
        self.state == OperationState::Refused || (self.state == OperationState::Done && self.settled)
    }

    /// Whether the operation has succeeded. A rotation succeeds even while a member is down, because that member
    /// unwraps the new key when it returns. Other operations succeed only after all members have applied them.
    pub fn is_fulfilled(&self) -> bool {
        self.state == OperationState::Done && (self.settled || self.kind == OperationKind::RotateDek)
    }

    /// Warns of members that have not applied the operation yet.
    pub fn warnings(&self) -> Vec<Warning> {
        let missing = self.waiting.iter().filter(|_| self.is_fulfilled() && !self.settled);
        missing
            .map(|entry| Warning::new(Code::OperationGoesOn, format!("not applied yet by {}", entry.text())))
            .collect()
    }

    /// The error if the operation has not succeeded. `retry_command` is the command to suggest in the hint.
    pub fn problem(&self, retry_command: &str) -> Option<CliError> {
        match self.state {
            OperationState::Done if self.is_fulfilled() => None,
            OperationState::Refused => {
                let failed_checks = self.judgement.as_ref().and_then(JudgementView::refusal);
                failed_checks.or_else(|| Some(CliError::new(self.refusal_code(), self.refused_text())))
            }
            _ => Some(self.still_running_error(retry_command)),
        }
    }

    fn refusal_code(&self) -> Code {
        let reason = self.refusal.as_ref().and_then(|refusal| ErrorReason::parse(&refusal.name));
        reason.map_or(Code::Unexpected, Code::from)
    }

    fn refused_text(&self) -> String {
        let ended =
            if self.refusal_code() == Code::OperationGivenUp { "ended at its deadline" } else { "refused" };
        let reason = match &self.refusal {
            Some(refusal) if refusal.message.is_empty() => &refusal.name,
            Some(refusal) => &refusal.message,
            None => "no reason given",
        };
        format!("{} was {ended}: {reason}", self.kind)
    }

    fn still_running_error(&self, retry_command: &str) -> CliError {
        let at = match (self.state, self.first_index) {
            (OperationState::Done, Some(index)) => format!("{} is done at index {index}", self.kind),
            (OperationState::Done, None) => format!("{} is done", self.kind),
            _ => format!("{} continues", self.kind),
        };
        let text = at + &self.waiting_suffix(",");
        let blocker =
            |entry: &WaitingView| Blocker::new(entry.member.as_deref().unwrap_or_default(), entry.reason());
        let blocking = self.waiting.iter().map(blocker).collect();
        CliError::new(Code::OperationGoesOn, text).hint(retry_command).blocked_by(blocking)
    }
}

/// The report of a command that starts an operation.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct OperationReport {
    pub cluster_name: String,
    /// The Raft log index at which the operation was read. Present only if the operation was read from the history.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub applied_index: Option<Decimal>,
    #[serde(flatten)]
    pub operation: OperationView,
    /// The recommended next command.
    pub next: Option<String>,
}

impl OperationReport {
    fn sentence(&self) -> Cell {
        let (operation, cluster) = (&self.operation, &self.cluster_name);
        let at = operation.first_index.map_or_default(|index| format!(" at index {index}"));
        let key = operation.key_id.map_or_default(|key| format!(" {key} ({})", key_hex(key)));
        let already = if operation.changed == Some(false) { "already " } else { "" };
        let text = match (operation.kind, operation.changed) {
            (kind, None) => match operation.state {
                OperationState::Refused => operation.refused_text(),
                OperationState::Running => format!("{kind} is running"),
                state => format!("{kind}: {state}"),
            },
            (OperationKind::Bootstrap, Some(true)) => {
                format!("{cluster} got its DEKs{at}; nothing is encrypted yet")
            }
            (OperationKind::Bootstrap, Some(false)) => format!("{cluster} already got its DEKs{at}"),
            (OperationKind::EnableStorageEnvelope, Some(_)) => {
                format!("{cluster} {already}started to encrypt values{at}")
            }
            (OperationKind::EnableRaftEnvelope, Some(_)) => {
                format!("{cluster} {already}started to encrypt its log{at}")
            }
            (OperationKind::RotateDek, Some(_)) if !operation.settled => {
                format!("DEK{key} became active{at}; some members may still use the previous DEK")
            }
            (OperationKind::RetireDek, Some(_)) if !operation.settled => {
                format!("DEK{key} was retired{at}; some members may still have it")
            }
            (OperationKind::RotateDek, Some(true)) => format!("new data is encrypted under DEK{key}{at}"),
            (OperationKind::RotateDek, Some(false)) => {
                format!("new data was already encrypted under DEK{key}{at}")
            }
            (OperationKind::RetireDek, Some(true)) => {
                format!("DEK{key} was retired{at}, and no member has it any more")
            }
            (OperationKind::RetireDek, Some(false)) => format!("DEK{key} was already retired{at}"),
            (OperationKind::RewrapDeks, Some(_)) => {
                format!("all DEKs were wrapped again{at}; `encryption keys list` shows their KEK")
            }
            (other, Some(true)) => format!("{other} is done{at}"),
            (other, Some(false)) => format!("{other} was already done{at}"),
        };
        let tone = if operation.state == OperationState::Refused { Tone::Bad } else { Tone::Plain };
        Cell::new(tone, text)
    }
}

impl Report for OperationReport {
    const KIND: &'static str = "EncryptionOperation";

    fn table(&self) -> Table {
        let operation = &self.operation;
        let refused = operation.judgement.as_ref().filter(|judgement| !judgement.has_passed());
        let table = match (refused, &operation.rewrap) {
            (Some(judgement), _) => judgement.table(),
            (None, Some(rewrap)) => Table::new().lines(rewrap.lines()),
            (None, None) => Table::new().line(self.sentence()),
        };
        let cutovers = operation.cutovers.iter().filter(|_| operation.cutovers.len() > 1).map(|cutover| {
            let encrypted = |index: Decimal| format!("encrypted after index {index}");
            let place = cutover.index.map_or("not encrypted yet".to_owned(), encrypted);
            format!("  group {}: {place}", cutover.group_id)
        });
        let waiting = operation.waiting.iter();
        let id = || Cell::new(Tone::Dim, format!("operation {}", operation.operation_id));
        table
            .lines(cutovers)
            .lines(operation.backup_keks.iter().flat_map(|needs| KekNeed::lines(needs)))
            .lines(waiting.map(|entry| Cell::new(Tone::Warn, format!("  waiting for {}", entry.text()))))
            .lines(operation.has_begun().then(id))
            .lines(self.next.as_ref().map(|next| format!("Next: {next}")))
    }

    fn short(&self) -> String {
        let operation = &self.operation;
        let key = operation.key_id.map_or_default(|key| format!(" {key}"));
        format!("{} {}{key}\n", operation.state, operation.operation_id)
    }
}

/// The report of a command that runs several operations.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct OperationsReport {
    pub cluster_name: String,
    /// The operations that the command ran.
    pub operations: Vec<OperationView>,
    /// The active DEKs that were not rotated, because the command has continued an unfinished replacement.
    pub kept_key_ids: Vec<u32>,
}

impl OperationsReport {
    fn reports(&self) -> impl Iterator<Item = OperationReport> {
        self.operations.iter().map(|operation| OperationReport {
            cluster_name: self.cluster_name.clone(),
            applied_index: None,
            operation: operation.clone(),
            next: None,
        })
    }
}

impl Report for OperationsReport {
    const KIND: &'static str = "EncryptionOperations";

    fn table(&self) -> Table {
        if self.operations.is_empty() {
            return Table::new().line(format!("no DEK of {} was rotated or retired", self.cluster_name));
        }
        let kept = self
            .kept_key_ids
            .iter()
            .map(|key| format!("DEK {key} was new, and stays active; to replace it too, run this again"));
        Table { blocks: self.reports().flat_map(|report| report.table().blocks).collect() }.lines(kept)
    }

    fn short(&self) -> String {
        self.reports().map(|report| report.short()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn operation(state: v1::OperationState) -> v1::Operation {
        let (operation_id, kind) = (vec![1; 16].into(), v1::OperationKind::Rotate.into());
        v1::Operation { operation_id, kind, state: state.into(), ..v1::Operation::default() }
    }

    fn exit(response: &v1::Operation) -> Option<u8> {
        OperationView::from(response).problem("again").map(|problem| problem.exit().code())
    }

    fn refused(reason: &str) -> v1::Operation {
        let refusal = v1::Refusal { reason: reason.to_owned(), ..v1::Refusal::default() };
        v1::Operation { refusal: Some(refusal), ..operation(v1::OperationState::Refused) }
    }

    #[test]
    fn an_operation_succeeds_after_all_members_have_applied_it() {
        let rotated = operation(v1::OperationState::Done);
        let done = v1::Operation { kind: v1::OperationKind::EnableStorage.into(), ..rotated.clone() };
        assert_eq!(exit(&done), Some(8));
        assert_eq!(exit(&rotated), None, "a rotation does not need every member");
        let waiting = vec![v1::Waiting { member: "n3".to_owned(), ..v1::Waiting::default() }];
        let missed = OperationView::from(&v1::Operation { waiting, ..rotated });
        assert_eq!(missed.warnings().len(), 1);
        assert_eq!(exit(&v1::Operation { settled: true, ..done }), None);
        assert_eq!(exit(&operation(v1::OperationState::Running)), Some(8));
        assert_eq!(exit(&operation(v1::OperationState::Unspecified)), Some(8));
    }

    #[test]
    fn a_result_speaks_for_all_members_only_if_all_have_applied_it() {
        for kind in [v1::OperationKind::Rotate, v1::OperationKind::Retire] {
            for settled in [false, true] {
                let (kind, done) = (kind.into(), Some(v1::Done { changed: true, ..v1::Done::default() }));
                let operation =
                    (&v1::Operation { kind, done, settled, ..operation(v1::OperationState::Done) }).into();
                let report = OperationReport {
                    cluster_name: String::new(),
                    applied_index: None,
                    operation,
                    next: None,
                };
                assert_eq!(format!("{:?}", report.sentence()).contains("some members may"), !settled);
            }
        }
    }

    #[test]
    fn refusals_have_the_exit_status_of_their_reason() {
        for (reason, status) in [
            ("OperationRunning", 11),
            ("MembershipChanged", 11),
            ("NotBootstrapped", 3),
            ("OperationIdExpired", 2),
            ("KekUnavailable", 12),
            ("FromTheFuture", 1),
        ] {
            assert_eq!(exit(&refused(reason)), Some(status), "{reason}");
        }
        assert_eq!(exit(&operation(v1::OperationState::Refused)), Some(1));
    }

    #[test]
    fn reports_failed_checks_with_their_blockers() {
        let verdict = v1::Verdict::Blocks.into();
        let finding = v1::Finding { member: "n4".to_owned(), verdict, ..v1::Finding::default() };
        let judgement = v1::Judgement { findings: vec![finding], ..v1::Judgement::default() };
        let response = v1::Operation { judgement: Some(judgement), ..refused("GateRefused") };
        let problem = OperationView::from(&response).problem("again").unwrap();
        assert_eq!((problem.code(), problem.blocking().len()), (Code::GateRefused, 1));
    }

    #[test]
    fn a_running_operation_names_the_members_that_it_waits_for() {
        let waiting =
            vec![v1::Waiting { member: "n3".into(), message: "no key".into(), ..Default::default() }];
        let running =
            v1::Operation { phase: "unwrap".into(), waiting, ..operation(v1::OperationState::Running) };
        let view = OperationView::from(&running);
        assert_eq!(view.progress(), "rotate-dek: unwrapping the key; waiting for n3: no key");
        assert_eq!(view.problem("again").unwrap().blocking().len(), 1);
    }
}
