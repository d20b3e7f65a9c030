//! Tests with a full disk. The log refuses a call as a whole, and the call has no effect. A retry succeeds as soon as
//! there is free space. With `wait_when_full`, calls wait instead.

use proptest::prelude::*;

use super::model::{CallGenerator, LogCall, random_call};
use super::*;

fn failing_log(options: LogOptions) -> (TempDir, Log, FailureRules) {
    failing_log_on(SystemFiles::shared(), options)
}

fn retrying() -> LogOptions {
    LogOptions { retry_allocation_after: Duration::from_millis(1), ..small() }
}

/// A log that has six entries and has noticed that the disk is full. Half of its first segment is still free.
fn log_on_a_full_disk(options: LogOptions) -> (TempDir, Log, FailureRules) {
    let (dir, log, failures) = failing_log(options);
    assert_eq!(log.space(), LogSpace::Available);
    failures.add(no_space());
    (0..6).for_each(|index| log.append_now(vec![entry(1, index, &[3; 90])]).unwrap());
    wait_until(|| matches!(log.space(), LogSpace::Full { .. }));
    (dir, log, failures)
}

fn no_space() -> FailureRule {
    FailureRule::every(FileCall::Allocate, ENOSPC)
}

/// Appends until the disk is full, and returns the index of the first refused entry.
fn fill_up(log: &Log) -> u64 {
    loop {
        let next = log.next_index();
        if let Err(refusal) = log.append_now(vec![entry(1, next, &[3; 90])]) {
            assert!(refusal.is_full(), "{refusal}");
            return next;
        }
    }
}

#[test]
fn a_full_disk_is_reported_early_and_recovers_without_a_restart() {
    let (dir, log, failures) = log_on_a_full_disk(retrying());
    let LogSpace::Full { left } = log.space() else { panic!("the disk is full") };
    assert!(left > 100 && left < 1000, "{left}");

    let held = fill_up(&log);
    assert!(held > 6);
    let before = Model::of(&log);
    let several = (held..held + 3).map(|index| entry(1, index, &[4; 70])).collect();
    assert!(log.append_now(several).unwrap_err().is_full());
    assert_eq!((log.fault(), Model::of(&log)), (None, before.clone()));
    let gap = LogError::Gap { expected: at(held), found: at(held + 1) };
    assert_eq!(log.append_now(vec![entry(1, held + 1, b"")]), Err(gap));

    // Votes, truncations and purges still work.
    log.vote_now(vote(9)).unwrap();
    log.truncate_now(Some(at(held - 2))).unwrap();
    log.purge_now(id(1, 1)).unwrap();

    failures.clear();
    wait_until(|| log.space() == LogSpace::Available);
    log.append_now(vec![entry(2, held - 1, b"again"), entry(2, held, &[5; 900])]).unwrap();
    let holds = Model::of(&log);
    log.close().unwrap();
    let log = reopen(&dir);
    assert_eq!(Model::of(&log), holds);
    assert_eq!(log.vote(), Some(vote(9)));
}

#[test]
fn allocation_on_a_full_disk_is_retried_rarely() {
    let (_dir, log, failures) = log_on_a_full_disk(small());
    (1..4).for_each(|term| log.vote_now(vote(term)).unwrap());
    assert_eq!(failures.failed_calls(), 1);
    // The log retries at once only when an entry needs the new segment.
    fill_up(&log);
    assert_eq!(failures.failed_calls(), 2);
}

#[test]
fn after_a_refused_append_queued_appends_are_refused_but_other_calls_succeed() {
    let (_dir, log, failures) = failing_log(small());
    failures.add(no_space());
    let held = fill_up(&log);
    let go = block_writer(&log);
    let outcomes = [
        start(|done| log.append(vec![entry(1, held, &[0; 500]), entry(1, held + 1, b"b")], done).unwrap()),
        start(|done| log.append(vec![entry(1, held + 2, b"c")], done).unwrap()),
        start(|done| log.save_vote(vote(2), done)),
        start(|done| log.truncate_after(Some(at(held)), done)),
        start(|done| log.append(vec![entry(2, held + 1, b"d")], done).unwrap()),
        start(|done| log.purge(id(1, 0), done)),
    ];
    assert_eq!(log.last_id(), Some(id(2, held + 1)));
    go.send(()).unwrap();
    let full = outcomes.map(|outcome| outcome.wait().is_err_and(|error| error.is_full()));
    assert_eq!(full, [true, true, false, false, true, false]);
    assert_eq!((log.last_id(), log.purged()), (Some(id(1, held - 1)), Some(id(1, 0))));
    assert_eq!(log.vote(), Some(vote(2)));
    assert_eq!((log.everything().len() as u64, log.stats().queued_bytes), (held - 1, 0));
}

#[test]
fn votes_do_not_use_up_the_space_that_a_truncation_needs() {
    let (dir, log, failures) = failing_log(small());
    failures.add(no_space());
    let held = fill_up(&log);
    let votes = (1..).find(|term| log.vote_now(vote(*term)).is_err()).unwrap();
    assert!(votes > 3, "{votes}");
    assert_eq!(log.vote(), Some(vote(votes - 1)), "a refused vote must have no effect");
    log.roll_now().unwrap_err();
    let purges = (0..).find(|upto| log.purge_now(id(1, *upto)).is_err()).unwrap();
    assert!(purges > 1, "{purges}");
    log.truncate_now(Some(at(held - 2))).unwrap();
    assert_eq!(log.fault(), None);
    drop(log);
    let log = reopen(&dir);
    assert_eq!((log.vote(), log.last_id()), (Some(vote(votes - 1)), Some(id(1, held - 2))));
}

#[test]
fn a_purge_frees_space() {
    let (dir, log, failures) = failing_log(small());
    failures.add(no_space().after(2));
    let held = fill_up(&log);
    assert!(segment_files(dir.path()).len() >= 3);
    failures.clear();
    log.purge_now(id(1, held - 1)).unwrap();
    wait_until(|| log.space() == LogSpace::Available);
    log.append_now(vec![entry(1, held, b"on")]).unwrap();
}

/// If the disk is too full to record a purge, the entries become unreadable but stay in their files.
#[test]
fn purged_entries_stay_on_disk_until_the_purge_is_recorded() {
    let (dir, log, failures) = failing_log(retrying());
    assert_eq!(log.first_index_on_disk(), None);
    (0..30).for_each(|index| log.append_now(vec![entry(1, index, &[3; 90])]).unwrap());
    assert_eq!(log.first_index_on_disk(), Some(at(0)));
    failures.add(no_space());
    let held = fill_up(&log);
    while log.vote_now(vote(9)).is_ok() {}
    let refused = (0..).find(|upto| log.purge_now(id(1, *upto)).is_err()).unwrap();
    log.purge(id(1, held - 1), outcome().0);
    assert_eq!(log.first_index(), at(held));
    let first = log.first_index_on_disk().unwrap();
    assert!(first <= at(refused), "{first} after {refused} purges");
    failures.clear();
    wait_until(|| log.first_index_on_disk().is_none_or(|first| first > at(refused)));
    log.append_now(vec![entry(1, held, &[3; 90])]).unwrap();
    log.roll_now().unwrap();
    log.purge_now(id(1, held)).unwrap();
    assert_eq!(log.first_index_on_disk(), None);
    log.append_now(vec![entry(1, held + 1, b"last")]).unwrap();
    log.close().unwrap();
    assert_eq!(reopen(&dir).first_index_on_disk(), Some(at(held + 1)));
}

#[test]
fn creating_a_log_on_a_full_disk_fails() {
    let dir = temp_dir();
    let (files, failures) = FailingFiles::over(SystemFiles::shared());
    failures.add(no_space());
    assert!(open_on(Arc::clone(&files), dir.path(), small()).unwrap_err().is_full());
    failures.clear();
    open_on(files, dir.path(), small()).unwrap();
}

#[test]
fn entries_that_wait_for_disk_space_are_readable_and_are_acknowledged_later() {
    let (dir, log, failures) = log_on_a_full_disk(LogOptions { wait_when_full: true, ..retrying() });
    let outcomes = [
        start(|done| log.append(vec![entry(1, 6, &[4; 2000])], done).unwrap()),
        start(|done| log.save_vote(vote(5), done)),
        start(|done| log.append(vec![entry(1, 7, b"behind")], done).unwrap()),
    ];
    let failed_before = failures.failed_calls();
    wait_until(|| failures.failed_calls() > failed_before);
    assert_eq!(log.everything().len(), 8);

    failures.clear();
    assert_eq!(outcomes.map(Outcome::wait), [Ok(()), Ok(()), Ok(())]);
    let holds = Model::of(&log);
    log.close().unwrap();
    let log = reopen(&dir);
    assert_eq!((Model::of(&log), log.vote(), log.everything().len()), (holds, Some(vote(5)), 8));
}

#[test]
fn closing_the_log_refuses_only_the_entries_that_wait_for_disk_space() {
    let (dir, log, _failures) = log_on_a_full_disk(LogOptions { wait_when_full: true, ..retrying() });
    let appended = start(|done| log.append(vec![entry(1, 6, &[4; 2000])], done).unwrap());
    let voted = start(|done| log.save_vote(vote(5), done));
    log.close().unwrap();
    assert!(appended.wait().unwrap_err().is_full());
    voted.wait().unwrap();
    let log = reopen(&dir);
    assert_eq!((log.everything().len(), log.vote()), (6, Some(vote(5))));
}

proptest! {
    #![proptest_config(cases(150))]

    /// The disk switches between full and not full while calls are running. An accepted call takes effect completely. A
    /// refused call has no effect.
    #[test]
    fn refused_calls_have_no_effect(
        steps in prop::collection::vec((random_call(), prop::bool::weighted(0.3), prop::option::weighted(0.15, any::<bool>())), 1..50),
    ) {
        let (dir, log, failures) = failing_log(small());
        let mut generator = CallGenerator::new();
        let wait_for =
            |(call, outcome): (LogCall, Option<Outcome>)| (call, outcome.map_or(Ok(()), Outcome::wait));
        let (mut pending, mut outcomes) = (Vec::new(), Vec::new());
        for (step, wait, has_space) in &steps {
            match has_space {
                Some(true) => failures.clear(),
                Some(false) => failures.add(no_space()),
                None => {}
            }
            // The call is generated from the state that readers see. A full disk may roll that state back later.
            let request = generator.request(step, &seen(&log));
            match request.submit(&log) {
                Ok(outcome) => pending.push((request, outcome)),
                Err(LogError::Gap { .. }) => {}
                Err(other) => prop_assert!(false, "{}", other),
            }
            if *wait {
                outcomes.extend(pending.drain(..).map(wait_for));
            }
        }
        outcomes.extend(pending.into_iter().map(wait_for));
        let (seen, kept) = expected_states(&outcomes);
        prop_assert_eq!(Model::of(&log).without_committed(), seen.clone());
        log.close().unwrap();
        let found = Model::of(&reopen(&dir)).without_committed();
        prop_assert!(found == seen || found == kept, "{:?}", found);
    }
}

/// Returns two states after these calls: the state that readers see, and the state that is guaranteed on disk. The
/// states differ if the disk was too full to record a purge.
fn expected_states(outcomes: &[(LogCall, Result<(), LogError>)]) -> (Model, Model) {
    let (mut seen, mut kept) = (Model::default(), Model::default());
    let mut unrecorded_purges: Vec<&LogCall> = Vec::new();
    for (request, outcome) in outcomes {
        match (request, outcome) {
            (LogCall::Purge(_), Err(LogError::Full { .. })) => {
                request.apply(&mut seen);
                unrecorded_purges.push(request);
            }
            (_, Err(LogError::Full { .. } | LogError::Conflict { .. } | LogError::Purged { .. })) => {}
            (_, Err(other)) => panic!("{other}"),
            (_, Ok(())) => {
                let records_purges = match request {
                    LogCall::Append(entries) => !entries.is_empty(),
                    other => matches!(other, LogCall::Purge(_)),
                };
                if records_purges {
                    unrecorded_purges.drain(..).for_each(|purge| drop(purge.apply(&mut kept)));
                }
                request.apply(&mut seen);
                request.apply(&mut kept);
            }
        }
    }
    (seen.without_committed(), kept.without_committed())
}

/// The ids in the log, without payloads.
fn seen(log: &Log) -> Model {
    let (first, next) = (log.first_index().get(), log.next_index());
    let ids = (first..next).filter_map(|index| log.id_at(at(index)));
    let entries = ids.map(|id| LogEntry::new(id, vec![])).collect();
    Model { entries, purged: log.purged(), last: log.last_id(), ..Model::default() }
}
