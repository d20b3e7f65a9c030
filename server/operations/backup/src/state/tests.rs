//! The stored form of the state. Each function checks one record, and returns it with its bytes.

use elastickv_fsm::record::assert_format;
use elastickv_repository::Summary;
use elastickv_types::{GroupId, KekLabel, Span, SpanSet};

use super::*;
use crate::target::BackupRef;

const JOB: JobId = [b'j'; 16];
const STORED_JOB: &[u8] = b"\xdc\x00\x10jjjjjjjjjjjjjjjj";
const CHECKSUM: [u8; 32] = [b'c'; 32];
const STORED_CHECKSUM: &[u8] = b"\xdc\x00\x20cccccccccccccccccccccccccccccccc";

#[track_caller]
fn pinned<T: Serialize + serde::de::DeserializeOwned>(record: T, parts: &[&[u8]]) -> (T, Vec<u8>) {
    let stored = parts.concat();
    assert_format(&record, &stored);
    (record, stored)
}

fn schedule() -> (Schedule, Vec<u8>) {
    let [every, full_every, keep, max_hold] = [1, 2, 3, 4].map(Duration::from_secs);
    let schedule =
        Schedule { target: "s3://b".into(), every, full_every, keep, max_hold, verify_rate: NonZeroU64::MIN };
    pinned(schedule, &[b"\x96\xa6s3://b\x92\x01\x00\x92\x02\x00\x92\x03\x00\x92\x04\x00\x01"])
}

fn check() -> (backup::BackupCheck, Vec<u8>) {
    let [at, until] = [1, 2].map(Timestamp::from_u64);
    let verified = pinned(Verified { at, until }, &[b"\x92\x01\x02"]);
    let failure = pinned(FailedCheck { at, error: error().0 }, &[b"\x92\x01", &error().1]);
    let check =
        backup::BackupCheck { verified: Some(verified.0), failure: Some(failure.0), is_deleted: false };
    pinned(check, &[b"\x93", &verified.1, &failure.1, b"\xc2"])
}

fn written() -> (ComparedKeys, Vec<u8>) {
    let changes = KeyChanges { added: 1, changed: 2, deleted: 3, unchanged: 4, kept_private: 5, rows: 6 };
    let (changes, stored) = pinned(changes, &[b"\x96\x01\x02\x03\x04\x05\x06"]);
    pinned(ComparedKeys { finished: SpanSet::default(), changes }, &[b"\x92\x90", &stored])
}

fn known_backup() -> (KnownBackup, Vec<u8>) {
    let backup = KnownBackup {
        target: "s3://b".into(),
        id: "id".into(),
        from: Timestamp::from_u64(1),
        summary: Summary {
            until: Timestamp::from_u64(2),
            manifests: 3,
            full_bytes: 4,
            increment_bytes: 5,
            token: 6,
        },
        kek: Some(KekLabel { provider: "p".into(), key: "k".into(), version: "v".into() }),
        is_scheduled: true,
        header_checksum: Some(CHECKSUM),
        check: check().0,
        recovery_keys: Vec::new(),
    };
    pinned(
        backup,
        &[
            b"\x99\xa6s3://b\xa2id\x01\x95\x02\x03\x04\x05\x06\x93\xa1p\xa1k\xa1v\xc3",
            STORED_CHECKSUM,
            &check().1,
            b"\x90",
        ],
    )
}

fn reference() -> (BackupRef, Vec<u8>) {
    let reference = BackupRef {
        target: BackupTarget::Shared("s3://b".into()),
        id: "id".into(),
        header_checksum: CHECKSUM,
        recovered_keys: Vec::new(),
    };
    pinned(reference, &[b"\x94\x81\xa6Shared\xa6s3://b\xa2id", STORED_CHECKSUM, b"\x90"])
}

fn growing_backup() -> (GrowingBackup, Vec<u8>) {
    let (known, stored_known) = known_backup();
    let (reference, stored_reference) = reference();
    let (deferred, _) = pinned(DeferredKeys::default(), &[b"\x92\x90\x00"]);
    let growing =
        GrowingBackup { known, reference, is_published: true, deferred: Some(deferred), cluster_kek: None };
    pinned(growing, &[b"\x95", &stored_known, &stored_reference, b"\xc3\x92\x90\x00\xc0"])
}

fn error() -> (BackupError, Vec<u8>) {
    pinned(ErrorKind::TargetDenied.with("no"), &[b"\x92\xacTargetDenied\xa2no"])
}

fn outcome() -> (RestoreOutcome, Vec<u8>) {
    let outcome = RestoreOutcome {
        backup_id: "id".into(),
        at: Timestamp::from_u64(1),
        commit_ts: Some(Timestamp::from_u64(2)),
        bytes: 3,
        groups: 4,
        changes: None,
    };
    pinned(outcome, &[b"\x96\xa2id\x01\x02\x03\x04\xc0"])
}

fn running_restore() -> (RunningRestore, Vec<u8>) {
    let (source, stored_source) = reference();
    let (outcome, stored_outcome) = outcome();
    let restore = RunningRestore {
        job: JOB,
        id: Timestamp::from_u64(7),
        source,
        spans: SpanSet::from_iter([Span::with_prefix(b"k")]),
        rate: 8.try_into().ok(),
        is_recovery: true,
        replaces_secret: false,
        new_group: None,
        groups: [GroupId::CONTROL].into(),
        outcome,
        phase: RestorePhase::Ending(None),
        plan: JOB,
        scope: "s".into(),
        origin: None,
        written: written().0,
        blocked_at: Some(Timestamp::from_u64(5)),
    };
    let spans_to_groups = b"\x91\x92\xc4\x01k\xc4\x01l\x08\xc3\xc2\xc0\x91\x01";
    pinned(
        restore,
        &[
            b"\xdc\x00\x10",
            STORED_JOB,
            b"\x07",
            &stored_source,
            spans_to_groups,
            &stored_outcome,
            b"\x81\xa6Ending\xc0",
            STORED_JOB,
            b"\xc4\x01s\xc0",
            &written().1,
            b"\x05",
        ],
    )
}

fn ended_restore() -> (EndedRestore, Vec<u8>) {
    let (outcome, stored_outcome) = outcome();
    pinned(
        EndedRestore { job: JOB, outcome: Ok(outcome), plan: JOB, at: Timestamp::ZERO },
        &[b"\x94", STORED_JOB, b"\x81\xa2Ok", &stored_outcome, STORED_JOB, b"\x00"],
    )
}

#[test]
fn the_state_and_its_records_can_gain_a_field() {
    let state = BackupState {
        schedule: Some(schedule().0),
        scheduled_at: Timestamp::from_u64(9),
        current: Some(growing_backup().0),
        next: None,
        begun_by_hand: vec![CHECKSUM],
        backups: vec![known_backup().0],
        increment_problem: Some(error().0),
        full_copy_problem: None,
        restore: Some(running_restore().0),
        last_restore: Some(ended_restore().0),
        stopped_schedule: None,
        is_recovering: true,
        restored_from: BTreeMap::new(),
        is_retention_paused: false,
        observed_time: Some(ObservedTime::until(Timestamp::from_u64(6))),
        unfinished: Vec::new(),
        declined_at: Some(Timestamp::from_u64(7)),
    };
    let (state, stored) = pinned(
        state,
        &[
            b"\xdc\x00\x11",
            &schedule().1,
            b"\x09",
            &growing_backup().1,
            b"\xc0\x91",
            STORED_CHECKSUM,
            b"\x91",
            &known_backup().1,
            &error().1,
            b"\xc0",
            &running_restore().1,
            &ended_restore().1,
            b"\xc0\xc3\x80\xc2\x92\x06\x90\x90\x07",
        ],
    );
    assert_eq!(BackupState::decode(&stored), Ok(state));
}

#[test]
fn backups_can_be_declined_before_any_time_was_observed() {
    let mut state = BackupState::default();
    assert!(state.decline(Timestamp::from_u64(7)));
    assert!(!state.decline(Timestamp::from_u64(8)));
    assert_eq!(BackupState::decode(&record::encode(&state)), Ok(state));
}

#[test]
fn a_damaged_state_is_a_permanent_error_that_names_the_way_out() {
    let error = BackupState::decode(b"\x9a\xa6secret").unwrap_err();
    let reported = elastickv_sys::worker::WorkerError::from(error);
    assert!(!reported.is_transient);
    assert!(reported.message.contains("`elastickv-admin backup schedule --off`"), "{reported:?}");
    assert!(!reported.message.contains("secret"), "{reported:?}");
}

#[test]
fn a_group_is_unblocked_after_the_restore_and_after_the_last_increment() {
    let [id, other_id, commit_ts] = [10, 11, 20].map(Timestamp::from_u64);
    let mut state = BackupState::default();
    assert_eq!(state.unblock_timestamp(id), id);

    let mut restore = RunningRestore { id, ..running_restore().0 };
    restore.outcome.commit_ts = Some(commit_ts);
    state.restore = Some(restore);
    assert_eq!(state.unblock_timestamp(id), commit_ts);
    assert_eq!(state.unblock_timestamp(other_id), other_id);

    for (last_increment, expected) in [(15, 20), (30, 30)] {
        let mut backup = growing_backup().0;
        backup.known.summary.until = Timestamp::from_u64(last_increment);
        state.current = Some(backup);
        assert_eq!(state.unblock_timestamp(id), Timestamp::from_u64(expected));
    }
}

mod restore_steps {
    use super::*;
    use crate::state::RestoreStep::{Block, Download, RecordFailure, Unblock, Undo, Write};

    const ID: Timestamp = Timestamp::from_u64(7);

    fn at(seconds: u64) -> Timestamp {
        Timestamp::from_unix_ms(seconds * 1000)
    }

    fn planned() -> BackupState {
        let stored = running_restore().0;
        let restore = RunningRestore {
            rate: None,
            is_recovery: false,
            groups: BTreeSet::new(),
            outcome: RestoreOutcome { commit_ts: None, bytes: 10 << 20, ..stored.outcome },
            phase: RestorePhase::Writing,
            written: ComparedKeys::default(),
            blocked_at: None,
            ..stored
        };
        BackupState { restore: Some(restore), ..BackupState::default() }
    }

    fn blocking(seconds: u64) -> RestoreEvent {
        RestoreEvent::Blocking { groups: [GroupId::CONTROL].into(), at: at(seconds) }
    }

    fn failed() -> RestoreEvent {
        RestoreEvent::Failed(ErrorKind::BackupCancelled.with("a test"))
    }

    fn success() -> [RestoreEvent; 4] {
        [
            blocking(10),
            RestoreEvent::Blocked { commit_ts: at(11), groups: 1 },
            RestoreEvent::Written(written().0),
            RestoreEvent::Ended { at: at(12) },
        ]
    }

    fn after(events: impl IntoIterator<Item = RestoreEvent>) -> BackupState {
        let mut state = planned();
        for event in events {
            assert!(state.apply_to_restore(ID, event.clone()), "{event:?}");
        }
        state
    }

    fn step(state: &BackupState) -> Option<RestoreStep> {
        state.restore.as_ref().map(RunningRestore::next_step)
    }

    #[test]
    fn a_restore_downloads_blocks_writes_and_unblocks() {
        let steps = [0, 1, 2, 3, 4].map(|count| step(&after(success().into_iter().take(count))));
        assert_eq!(steps, [Some(Download), Some(Block), Some(Write), Some(Unblock), None]);
        let outcome = after(success()).restore_outcome(JOB).unwrap().unwrap();
        assert_eq!((outcome.commit_ts, outcome.changes), (Some(at(11)), Some(written().0.changes)));
    }

    #[test]
    fn a_failure_before_the_commit_is_undone_before_it_is_reported() {
        for count in 0..3 {
            let mut state = after(success().into_iter().take(count).chain([failed()]));
            assert_eq!(step(&state), Some(Undo));
            assert!(state.apply_to_restore(ID, RestoreEvent::Undone));
            assert_eq!(step(&state), Some(RecordFailure));
            assert!(state.apply_to_restore(ID, RestoreEvent::Ended { at: at(12) }));
            assert!(state.restore_outcome(JOB).unwrap().is_err());
        }
    }

    /// A former leader, or a cancellation, can send any event at any time.
    #[test]
    fn no_sequence_of_events_changes_the_commit_timestamp_or_the_decision() {
        let late = RestoreEvent::Blocked { commit_ts: at(99), groups: 1 };
        let others =
            [late, blocking(99), failed(), RestoreEvent::Undone, RestoreEvent::Progressed(written().0)];
        let events = [&success()[..], &others].concat();
        let mut reached = vec![planned()];
        let mut position = 0;
        while let Some(before) = reached.get(position).cloned() {
            position += 1;
            for event in &events {
                let mut state = before.clone();
                assert!(!state.apply_to_restore(ID.saturating_next(), event.clone()));
                if !state.apply_to_restore(ID, event.clone()) {
                    assert_eq!(state, before);
                }
                if let Some((old, new)) = before.restore.as_ref().zip(state.restore.as_ref()) {
                    assert!(old.outcome.commit_ts.is_none_or(|ts| new.outcome.commit_ts == Some(ts)));
                    assert!(old.blocked_at.is_none_or(|since| new.blocked_at == Some(since)));
                    let is_commit = new.phase == RestorePhase::COMMITTED && old.phase != new.phase;
                    assert!(!is_commit || old.next_step() == Write);
                    assert!(old.phase != RestorePhase::COMMITTED || new.phase == old.phase);
                    assert!(new.phase != RestorePhase::Writing || old.phase == RestorePhase::Writing);
                }
                if !reached.contains(&state) {
                    reached.push(state);
                }
            }
        }
    }

    #[test]
    fn the_time_with_blocked_keys_has_a_limit_that_no_new_leader_extends() {
        let stops = |restore: &RunningRestore, seconds| restore.reason_to_stop(at(seconds), false).is_some();
        assert!(!stops(&planned().restore.unwrap(), 1_000_000), "no key is blocked during the download");

        // Five minutes, and 40 seconds for 10 MiB.
        let restore = after([blocking(10), blocking(300)]).restore.unwrap();
        assert!(!stops(&restore, 350) && stops(&restore, 351));
        let slow = RunningRestore { rate: NonZeroU64::new(1 << 10), ..restore.clone() };
        assert!(!stops(&slow, 20_000) && stops(&slow, 21_000));
        assert!(!stops(&RunningRestore { is_recovery: true, ..restore.clone() }, 1_000_000));
        assert!(!stops(&RunningRestore { phase: RestorePhase::COMMITTED, ..restore.clone() }, 1_000_000));
        assert!(restore.reason_to_stop(at(10), true).is_some(), "a recovery cancels the restore");
    }
}
