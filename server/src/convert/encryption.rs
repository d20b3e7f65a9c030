//! Converts between the encryption types and their protobuf messages.

use bytes::Bytes;
use elastickv_consensus::FileCounts;
use elastickv_fsm::{
    ControlState, EncryptionStage, Fingerprint, GroupState, JobPhase, KeyRow, KeyState, OperationKind,
    OperationRecord, Rejection, RewriteJob, RunningOperation,
};
use elastickv_lifecycle::{
    DiskHeadroom, Gate, GateCheck, GateFinding, GateVerdict, JobPart, Judgement, KekProbeResult,
    MemberCapabilities, MemberKey, MemberReport, MemberRowCount, OperationProgress, ReplicaReport, RowCount,
    WaitReason,
};
use elastickv_mvcc::rewrite::RowAmount;
use elastickv_proto::v1;
use elastickv_proto::v1::kek_probe_result::Outcome as ProbeOutcome;
use elastickv_types::{
    ByteRate, ClusterId, FullNodeId, GroupId, KekLabel, KeyId, LoadToken, LocalEpoch, LogIndex, OperationId,
    Purpose, StoreId,
};

use super::{index, millis};

pub fn purpose(purpose: Purpose) -> v1::Purpose {
    same_variant!(purpose, Purpose => v1::Purpose, Storage, Raft)
}

pub fn purpose_from_wire(raw: i32) -> Option<Purpose> {
    match v1::Purpose::try_from(raw).ok()? {
        v1::Purpose::Unspecified => None,
        v1::Purpose::Storage => Some(Purpose::Storage),
        v1::Purpose::Raft => Some(Purpose::Raft),
    }
}

pub fn kek(label: &KekLabel) -> v1::Kek {
    v1::Kek { provider: label.provider.clone(), key: label.key.clone(), version: label.version.clone() }
}

pub fn kind(kind: OperationKind) -> v1::OperationKind {
    same_variant!(
        kind, OperationKind => v1::OperationKind,
        Bootstrap, EnableStorage, EnableRaft, Rotate, Rewrap, Close, Retire
    )
}

/// Returns `None` for unknown operations.
pub fn gate_from_wire(request: &v1::CheckRequest) -> Option<Gate> {
    match request.gate() {
        v1::OperationKind::Bootstrap => Some(Gate::Bootstrap),
        v1::OperationKind::EnableStorage => Some(Gate::EnableStorage),
        v1::OperationKind::EnableRaft => Some(Gate::EnableRaft),
        v1::OperationKind::Rotate => Some(Gate::Rotate(purpose_from_wire(request.purpose)?)),
        v1::OperationKind::Rewrap => Some(Gate::Rewrap),
        v1::OperationKind::Retire => Some(Gate::Retire(KeyId::from_u32(request.key_id)?)),
        v1::OperationKind::Close => Some(Gate::Close(KeyId::from_u32(request.key_id)?)),
        v1::OperationKind::Unspecified => None,
    }
}

pub fn stage(control: &ControlState) -> v1::EncryptionStage {
    let stage = control.stage;
    let name = same_variant!(
        stage, EncryptionStage => v1::encryption_stage::Name,
        Cleartext, Bootstrapped, StorageEncrypted, RaftEncrypted, FullyEncrypted
    );
    v1::EncryptionStage {
        name: name.into(),
        bootstrap_index: stage.bootstrap().map(LogIndex::get),
        storage_index: stage.storage().map(LogIndex::get),
        raft_index: stage.raft().map(LogIndex::get),
        rewritten_index: control.rewritten().map(LogIndex::get),
        encrypts_files: control.encrypts_files(),
        files_encrypted_index: control.files_encrypted.map(LogIndex::get),
    }
}

/// Returns `None` if required fields are missing, so that an incomplete response never passes a check.
pub fn facts_from_wire(message: v1::CapabilityResponse) -> Option<MemberCapabilities> {
    let facts = message.facts?;
    let build = facts.build?;
    let disk = facts.disk?;
    let replicas = facts.groups.into_iter().map(replica_from_wire).collect::<Option<Vec<_>>>()?;
    let (mut control, data): (Vec<_>, _) = replicas.into_iter().partition(|it| it.group == GroupId::CONTROL);
    Some(MemberCapabilities {
        name: facts.node_name.parse().ok()?,
        store: StoreId::from_slice(&facts.store_id)?,
        cluster: ClusterId::from_slice(&facts.cluster_id),
        versions: crate::build::versions_of(&build),
        build: build.sha,
        encryption: facts.encryption_enabled,
        kek: facts.kek.map(|kek| KekLabel { provider: kek.provider, key: kek.key, version: kek.version }),
        probe: message.probe.as_ref().map_or(KekProbeResult::NotAsked, probe_from_wire),
        key_version: LogIndex::new(facts.key_version),
        control_index: facts.control_index.map(LogIndex::new),
        fingerprint: Fingerprint::new(facts.fingerprint.as_ref().try_into().ok()?),
        load: Some(message.load_token).filter(|token| *token != 0).map(LoadToken::new),
        keys: facts.keys.iter().map(member_key_from_wire).collect::<Option<_>>()?,
        unix_ms: facts.unix_ms,
        disk: DiskHeadroom { free: disk.free_bytes, reserve: disk.reserve_bytes },
        syncs_directories: facts.syncs_directories,
        sidecar: facts.sidecar_present,
        control: control.pop()?,
        rewrite: facts.rewrite.and_then(part_from_wire),
        data,
        closed_replicas: facts.closed_replicas,
    })
}

fn replica_from_wire(message: v1::MemberGroup) -> Option<ReplicaReport> {
    Some(ReplicaReport {
        group: GroupId::from_u64(message.group_id)?,
        applied: LogIndex::new(message.applied_index),
        first_log: LogIndex::new(message.first_log_index),
        snapshot: Some(message.snapshot_index).filter(|index| *index != 0).map(LogIndex::new),
        cutover: message.cutover_index.map(LogIndex::new),
        floor: message.floor.iter().map(|floor| KeyId::from_u32(floor.key_id)).collect::<Option<_>>()?,
        rewrite: message.rewrite.and_then(part_from_wire),
        counted: message.counted.as_ref().and_then(row_count_from_wire),
        files: message.files.as_ref().and_then(file_counts_from_wire),
        older_reads: message.older_reads,
        last_encrypted: message.last_encrypted.iter().map(key_index_from_wire).collect::<Option<_>>()?,
        leftovers: message.leftovers,
        building: message.building_snapshot_index.map(LogIndex::new),
        is_empty: message.empty,
        snapshot_key_version: message.snapshot_key_version.map(LogIndex::new),
        rows_key_version: LogIndex::new(message.rows_key_version),
    })
}

fn row_count_from_wire(message: &v1::Count) -> Option<MemberRowCount> {
    let keys = message.keys.iter().map(|count| Some((KeyId::from_u32(count.key_id)?, count.rows)));
    let (begun, malformed) = (LogIndex::new(message.begun_index), message.malformed_rows);
    Some(MemberRowCount { begun, keys: keys.collect::<Option<_>>()?, malformed })
}

fn file_counts_from_wire(message: &v1::FileCounts) -> Option<FileCounts> {
    let keys = message.keys.iter().map(|count| Some((KeyId::from_u32(count.key_id)?, count.files)));
    Some(FileCounts {
        current: KeyId::from_u32(message.current_key_id)?,
        plaintext: message.plaintext_files,
        keys: keys.collect::<Option<_>>()?,
    })
}

pub fn file_counts(counts: &FileCounts) -> v1::FileCounts {
    v1::FileCounts {
        current_key_id: counts.current.get(),
        plaintext_files: counts.plaintext,
        keys: counts
            .keys
            .iter()
            .map(|(key, files)| v1::KeyFiles { key_id: key.get(), files: *files })
            .collect(),
    }
}

fn key_index_from_wire(message: &v1::KeyIndex) -> Option<(KeyId, LogIndex)> {
    Some((KeyId::from_u32(message.key_id)?, LogIndex::new(message.index)))
}

fn probe_from_wire(probe: &v1::KekProbeResult) -> KekProbeResult {
    match probe.outcome() {
        ProbeOutcome::Unspecified | ProbeOutcome::Mismatch => KekProbeResult::Mismatch,
        ProbeOutcome::Unwrapped => KekProbeResult::Unwrapped,
        ProbeOutcome::UnwrappedByPrevious => KekProbeResult::UnwrappedByPrevious,
        ProbeOutcome::Unavailable => KekProbeResult::Unavailable(probe.error.clone()),
        ProbeOutcome::Refused => KekProbeResult::Refused(probe.error.clone()),
        ProbeOutcome::NoKek => KekProbeResult::NoKek,
    }
}

fn member_key_from_wire(key: &v1::MemberKey) -> Option<MemberKey> {
    Some(MemberKey {
        key: KeyId::from_u32(key.key_id)?,
        purpose: purpose_from_wire(key.purpose)?,
        unwrapped: key.unwrapped,
        epoch: LocalEpoch::from_wire(key.local_epoch).ok()?,
        encryptions: key.encryptions,
        encrypting_key: key.encrypting_key,
    })
}

// --- jobs

pub fn part(part: &JobPart) -> v1::JobPart {
    v1::JobPart {
        job_id: Bytes::copy_from_slice(part.job.as_bytes()),
        activity: part.activity.clone(),
        done: part.done,
        log_encrypted: part.log_encrypted,
        total_rows: part.total.rows,
        total_bytes: part.total.bytes,
        rows: part.finished.rows,
        bytes: part.finished.bytes,
        undecryptable_rows: part.undecryptable,
        counted_rows: part.counted,
        speed: part.speed,
        waiting: part.waiting.clone().map(|(name, message, since_ms)| v1::Waiting {
            name,
            message,
            since_ms,
            ..v1::Waiting::default()
        }),
        under_key_id: part.under.map_or(0, KeyId::get),
    }
}

fn part_from_wire(message: v1::JobPart) -> Option<JobPart> {
    let amount = |rows, bytes| RowAmount { rows, bytes };
    Some(JobPart {
        job: OperationId::from_slice(&message.job_id)?,
        activity: message.activity,
        done: message.done,
        log_encrypted: message.log_encrypted,
        under: KeyId::from_u32(message.under_key_id),
        total: amount(message.total_rows, message.total_bytes),
        finished: amount(message.rows, message.bytes),
        undecryptable: message.undecryptable_rows,
        counted: message.counted_rows,
        speed: message.speed,
        waiting: message.waiting.map(|waiting| (waiting.name, waiting.message, waiting.since_ms)),
    })
}

pub fn count(count: &RowCount) -> v1::Count {
    let key_count =
        |(key, amount): (&KeyId, &RowAmount)| v1::KeyCount { key_id: key.get(), rows: amount.rows };
    v1::Count {
        begun_index: count.begun.get(),
        clear_rows: count.tally.clear.rows,
        keys: count.tally.keys.iter().map(key_count).collect(),
        malformed_rows: count.tally.malformed,
        rows: count.rows,
        took_ms: millis(count.took),
        encrypted_only: count.encrypted_only,
        files: count.files.as_ref().map(file_counts),
    }
}

pub fn job(job: &RewriteJob, reports: &[MemberReport]) -> v1::Job {
    let member = |report: &MemberReport| {
        let silence = report.answer.as_ref().err().map_or_default(ToString::to_string);
        let progress = report.answer.as_ref().ok().and_then(|facts| facts.rewrite.as_ref());
        let part = progress.filter(|progress| progress.job == job.id()).map(part);
        v1::JobMember { name: report.member.name.to_string(), silence, part }
    };
    let state = same_variant!(job.phase, JobPhase => v1::JobState, Running, Paused, Cancelled, Finished);
    v1::Job {
        job_id: Bytes::copy_from_slice(job.id().as_bytes()),
        state: state.into(),
        actor: job.origin.actor.to_string(),
        reason: job.origin.reason.to_string(),
        begun_index: job.begun.get(),
        begun_ms: job.origin.at.get(),
        changed_index: job.changed.get(),
        rate: job.rate.map_or(0, ByteRate::get),
        log_encrypted: matches!(job.phase, JobPhase::Finished { log_encrypted: true, .. }),
        under_key_id: job.phase.under().map_or(0, KeyId::get),
        members: reports.iter().map(member).collect(),
    }
}

// --- judgements

pub fn judgement(judgement: &Judgement) -> v1::Judgement {
    let gate = same_variant!(
        judgement.gate, Gate => v1::OperationKind,
        Bootstrap, EnableStorage, EnableRaft, Rotate, Rewrap, Close, Retire
    );
    let member = |member: &elastickv_lifecycle::JudgedMember| v1::JudgedMember {
        name: member.name.to_string(),
        address: member.address.to_string(),
        voter: member.voter,
        leader: member.leader,
        full_node_id: member.id.get(),
        answered: member.answered,
        took_ms: millis(member.took),
    };
    let check =
        |check: GateCheck| v1::Check { name: check.name().to_owned(), title: check.title().to_owned() };
    v1::Judgement {
        gate: gate.into(),
        passed: judgement.passed(),
        members: judgement.members.iter().map(member).collect(),
        checks: checks_of(judgement).into_iter().map(check).collect(),
        findings: judgement.findings.iter().map(finding).collect(),
        membership_index: index(judgement.membership),
        unix_ms: judgement.unix_ms,
    }
}

/// Lists the preflight checks to show. A check of a single key is listed only if it has run.
fn checks_of(judgement: &Judgement) -> Vec<GateCheck> {
    let was_run = |check: &GateCheck| judgement.findings.iter().any(|finding| finding.check == *check);
    let key_checks = GateCheck::KEY_CHECKS.into_iter().filter(was_run);
    let mut checks: Vec<GateCheck> = GateCheck::ALL.into_iter().chain(key_checks).collect();
    checks.sort();
    checks
}

fn finding(finding: &GateFinding) -> v1::Finding {
    let verdict = same_variant!(finding.verdict, GateVerdict => v1::Verdict, Passes, NotAsked, Warns, Blocks);
    let problem = finding.problem.as_ref();
    let groups: Vec<_> = finding.groups.iter().map(|it| it.group.to_string()).collect();
    let ranges: Vec<_> = finding.groups.iter().flat_map(|it| &it.ranges).map(ToString::to_string).collect();
    v1::Finding {
        check: finding.check.name().to_owned(),
        member: finding.member.as_ref().map_or_default(ToString::to_string),
        verdict: verdict.into(),
        reason: problem.map_or_default(|problem| problem.name().to_owned()),
        message: finding.message(),
        metadata: [("groups", groups), ("ranges", ranges)]
            .into_iter()
            .filter(|(_, ids)| !ids.is_empty())
            .map(|(name, ids)| (name.to_owned(), ids.join(",")))
            .collect(),
    }
}

// --- operations

pub fn waiting(waiting: &WaitReason) -> v1::Waiting {
    v1::Waiting {
        member: waiting.member.as_ref().map_or_default(ToString::to_string),
        group_id: waiting.group.map_or(0, GroupId::get),
        name: waiting.name.to_owned(),
        message: waiting.text.clone(),
        since_ms: waiting.since_ms,
    }
}

pub fn running_operation(
    running: &RunningOperation,
    progress: &OperationProgress,
    state: &GroupState,
) -> v1::Operation {
    let progress = Some(progress).filter(|progress| progress.operation == Some(running.origin.operation));
    v1::Operation {
        operation_id: Bytes::copy_from_slice(running.origin.operation.as_bytes()),
        kind: kind(running.kind).into(),
        state: v1::OperationState::Running.into(),
        actor: running.origin.actor.to_string(),
        reason: running.origin.reason.to_string(),
        since_ms: running.since.get(),
        deadline_ms: running.deadline.get(),
        begun_index: running.begun.get(),
        phase: progress.map_or_default(|progress| progress.phase.to_owned()),
        waiting: progress.map_or_default(|progress| progress.waiting.iter().map(waiting).collect()),
        judgement: progress.and_then(|progress| progress.judgement.as_deref()).map(judgement),
        cutovers: cutovers(running.kind, state),
        ..v1::Operation::default()
    }
}

/// Converts an operation that has ended. `preflight` is known only on the leader that executed the operation.
pub fn ended_operation(
    at: LogIndex,
    record: &OperationRecord,
    preflight: Option<&Judgement>,
    state: &GroupState,
) -> v1::Operation {
    let done = record.outcome.as_ref().ok();
    let refusal = |rejection: &Rejection| {
        let gate_failed = preflight.is_some_and(|preflight| !preflight.passed());
        let reason = if gate_failed { "GateRefused" } else { rejection.name() }.to_owned();
        v1::Refusal {
            code: rejection.code(),
            reason,
            message: rejection.to_string(),
            metadata: Default::default(),
        }
    };
    v1::Operation {
        operation_id: Bytes::copy_from_slice(record.operation.as_bytes()),
        kind: kind(record.kind).into(),
        state: if done.is_some() { v1::OperationState::Done } else { v1::OperationState::Refused }.into(),
        actor: record.actor.to_string(),
        reason: record.reason.to_string(),
        judgement: preflight.map(judgement),
        ended_index: at.get(),
        ended_ms: record.at.get(),
        done: done.map(|done| v1::Done {
            changed: done.changed,
            first_index: done.first.get(),
            key_id: done.key.map(KeyId::get),
        }),
        refusal: record.outcome.as_ref().err().map(refusal),
        cutovers: cutovers(record.kind, state),
        ..v1::Operation::default()
    }
}

/// For each group, the log index after which entries are encrypted. Empty for all operations except `EnableRaft`.
fn cutovers(kind: OperationKind, state: &GroupState) -> Vec<v1::Cutover> {
    let cutover =
        v1::Cutover { group_id: GroupId::CONTROL.get(), index: state.raft.cutover.map(LogIndex::get) };
    if kind == OperationKind::EnableRaft { vec![cutover] } else { Vec::new() }
}

// --- keys

pub fn key_state(state: KeyState) -> v1::KeyState {
    same_variant!(state, KeyState => v1::KeyState, Installed, Active, Retiring, Closed, Retired)
}

/// Converts a key. `name_of` returns the names of current members, and an empty string for former members.
pub fn key(
    group: GroupId,
    state: &GroupState,
    control: &ControlState,
    id: KeyId,
    row: &KeyRow,
    name_of: impl Fn(FullNodeId) -> String,
) -> v1::EncryptionKey {
    let (closed, retired) = match row.state {
        KeyState::Installed | KeyState::Active | KeyState::Retiring => (None, None),
        KeyState::Closed { at } => (Some(at.get()), None),
        KeyState::Retired { closed, at } => (Some(closed.get()), Some(at.get())),
    };
    let writers = control.writers.iter().filter(|(of, _)| *of == id).map(|(_, writer)| v1::Writer {
        full_node_id: writer.node.get(),
        node_name: name_of(writer.node),
        local_epoch: u32::from(writer.epoch.get()),
    });
    let last_encrypted = |index: &LogIndex| v1::LastEncrypted { group_id: group.get(), index: index.get() };
    v1::EncryptionKey {
        key_id: id.get(),
        purpose: purpose(row.purpose).into(),
        state: key_state(row.state).into(),
        created_index: row.created.get(),
        created_ms: row.created_at.get(),
        closed_index: closed,
        retired_index: retired,
        kek: row.wrapping.as_ref().map(|wrapping| kek(wrapping.kek())),
        commitment: Bytes::copy_from_slice(row.commitment.as_bytes()),
        writers: writers.collect(),
        last_encrypted: state.raft.last_encrypted.get(&id).map(last_encrypted).into_iter().collect(),
        floors: state.raft.floor.get(&id).map(|_| group.get()).into_iter().collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn facts_with(change: impl FnOnce(&mut v1::MemberFacts)) -> Option<MemberCapabilities> {
        let mut facts = v1::MemberFacts {
            node_name: "n1".to_owned(),
            store_id: Bytes::from_static(&[1; 16]),
            build: Some(v1::Build::default()),
            fingerprint: Bytes::from_static(&[2; 32]),
            groups: vec![v1::MemberGroup { group_id: GroupId::CONTROL.get(), ..v1::MemberGroup::default() }],
            disk: Some(v1::Disk::default()),
            ..v1::MemberFacts::default()
        };
        change(&mut facts);
        facts_from_wire(v1::CapabilityResponse { facts: Some(facts), ..v1::CapabilityResponse::default() })
    }

    #[test]
    fn an_answer_without_a_name_or_store_id_is_rejected() {
        let facts = facts_with(|_| {}).unwrap();
        assert_eq!((facts.name.to_string(), facts.store), ("n1".to_owned(), StoreId::from_bytes([1; 16])));
        assert!(facts_with(|facts| facts.node_name.clear()).is_none());
        assert!(facts_with(|facts| facts.store_id.clear()).is_none());
    }
}
