//! Tests with failing file-system calls. The log stops permanently, and every caller gets the error.

use super::*;

/// A log whose file system fails on request and loses unsynced data.
fn failing_log(options: LogOptions) -> (TempDir, Log, FailureRules) {
    failing_log_on(lossy_files(), options)
}

fn is_io(error: &LogError) -> bool {
    matches!(error, LogError::Io { .. })
}

#[test]
fn one_failed_write_or_sync_stops_the_log_permanently() {
    for rule in [
        FailureRule::once(FileCall::Sync, EIO),
        FailureRule::once(FileCall::Write, EIO),
        // The space was preallocated, so the log treats `ENOSPC` here as an I/O fault.
        FailureRule::once(FileCall::Write, ENOSPC),
        FailureRule::once(FileCall::Sync, ENOSPC),
    ] {
        let (dir, log, failures) = failing_log(small());
        log.vote_now(vote(1)).unwrap();
        log.append_now(vec![entry(1, 0, b"kept")]).unwrap();
        let holds = Model::of(&log);
        failures.add(rule.clone());
        let fault = log.append_now(vec![entry(1, 1, b"lost")]).unwrap_err();
        assert!(is_io(&fault), "{fault}");
        assert_eq!((failures.failed_calls(), log.fault()), (1, Some(fault.clone())));
        // The disk works again, but the log stays stopped.
        assert_eq!(log.append_now(vec![entry(1, 2, b"more")]), Err(fault.clone()));
        assert_eq!(log.vote_now(vote(2)), Err(fault.clone()));
        assert_eq!(log.truncate_now(None), Err(fault.clone()));
        assert_eq!(log.purge_now(id(1, 0)), Err(fault.clone()));
        assert_eq!(log.roll_now(), Err(fault.clone()));
        assert_eq!(log.read(at(0), at(1), 100), Err(fault.clone()));
        assert_eq!(log.close(), Err(fault));
        assert_eq!(Model::of(&reopen(&dir)), holds, "{rule:?}");
    }
}

#[test]
fn all_queued_calls_get_the_failure_in_order() {
    let (_dir, log, failures) = failing_log(small());
    let (sender, receiver) = channel();
    let go = block_writer(&log);
    log.append(vec![entry(1, 0, b"a")], Box::new(|_| ())).unwrap();
    let done = |number: u64| -> LogCallback {
        let sender = sender.clone();
        Box::new(move |outcome| sender.send((number, outcome.is_ok())).unwrap())
    };
    log.save_vote(vote(1), done(1));
    log.append(vec![entry(1, 1, b"b")], done(2)).unwrap();
    log.truncate_after(Some(at(0)), done(3));
    log.purge(id(1, 0), done(4));
    failures.add(FailureRule::every(FileCall::Sync, EIO));
    go.send(()).unwrap();
    let results: Vec<_> = (0..4).map(|_| receiver.recv_timeout(TIMEOUT).unwrap()).collect();
    assert_eq!(results, [(1, false), (2, false), (3, false), (4, false)]);
}

#[test]
fn failing_to_remove_purged_files_stops_the_log() {
    for call in [FileCall::Remove, FileCall::SyncDir] {
        let (dir, log, failures) = failing_log(small());
        log.append_now(vec![entry(1, 0, b"a")]).unwrap();
        log.roll_now().unwrap();
        failures.add(FailureRule::once(call, EIO));
        assert!(is_io(&log.purge_now(id(1, 0)).unwrap_err()));
        assert!(log.fault().is_some());
        drop(log);
        // The purge itself is durable. Reopening the log removes the files.
        let log = reopen(&dir);
        assert_eq!(log.purged(), Some(id(1, 0)));
        let left = segment_files(dir.path());
        assert!(!left.contains(&dir.path().join("log").join("0000000001.log")), "{left:?}");
    }
}

#[test]
fn a_failed_preallocation_stops_the_log_unless_the_disk_is_full() {
    let (dir, log, failures) = failing_log(small());
    failures.add(FailureRule::every(FileCall::Rename, EIO));
    let fault = (0..).find_map(|index| log.append_now(vec![entry(1, index, &[1; 100])]).err()).unwrap();
    assert!(is_io(&fault), "{fault}");
    assert_eq!(log.fault(), Some(fault));
    drop(log);
    reopen(&dir);
}

/// After a failed sync, data may exist only in the page cache, although the kernel treats it as written. Reading the
/// data succeeds, but the log must write it again to make it durable.
#[test]
fn opening_the_log_rewrites_records_that_may_not_be_durable() {
    let (dir, log) = new_log(small());
    log.append_now(vec![entry(1, 0, b"synced")]).unwrap();
    log.append_now(vec![entry(1, 1, b"uncertain")]).unwrap();
    let copy = copy_of(dir.path());
    let lossy = lossy_files();
    let (files, failures) = FailingFiles::over(lossy.clone());
    failures.add(FailureRule::every(FileCall::Sync, EIO));
    assert!(open_on(files, copy.path(), small()).is_err());
    let rewritten: Vec<u8> = lossy.unsynced().into_iter().flat_map(|lost| lost.bytes).collect();
    let holds = |text: &[u8]| rewritten.windows(text.len()).any(|window| window == text);
    assert!(holds(b"uncertain") && !holds(b"synced"), "{rewritten:?}");
}

#[test]
fn a_failed_read_returns_an_error_and_can_be_retried() {
    let (_dir, log, failures) = failing_log(LogOptions { cache_bytes: 0, ..small() });
    log.append_now(vec![entry(1, 0, b"a")]).unwrap();
    failures.add(FailureRule::once(FileCall::Read, EIO));
    assert!(log.read(at(0), at(1), 10).unwrap_err().damaged_file().is_some());
    assert_eq!(log.read(at(0), at(1), 10), Ok(vec![entry(1, 0, b"a")]));
}
