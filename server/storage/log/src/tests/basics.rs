use elastickv_test_support::recording_files::RecordingFiles;
use elastickv_test_support::simulated_disk::{DiskImage, FileOperation};

use super::*;

#[test]
fn a_purge_removes_segments() {
    let (dir, log) = new_log(small());
    log.vote_now(vote(2)).unwrap();
    let entries: Vec<_> = (0..200).map(|index| entry(1, index, &[index as u8; 100])).collect();
    for some in entries.chunks(7) {
        log.append_now(some.to_vec()).unwrap();
    }
    assert_eq!(log.everything(), entries);
    assert_eq!(log.read(at(10), at(20), 350).unwrap(), entries[10..13]);
    assert_eq!(log.read(at(10), at(20), 0).unwrap(), entries[10..11]);
    let before = segment_files(dir.path()).len();
    assert!(before > 8, "{before} segments");
    log.purge_now(id(1, 150)).unwrap();
    let after = segment_files(dir.path()).len();
    assert!(after <= before / 2, "{after} of {before} segments are left");
    log.roll_now().unwrap();
    log.purge_now(id(1, 199)).unwrap();
    assert!(segment_files(dir.path()).len() <= 2);
    drop(log);

    let log = reopen(&dir);
    assert_eq!((log.last_id(), log.vote()), (Some(id(1, 199)), Some(vote(2))));
    log.append_now(vec![entry(1, 200, b"x")]).unwrap();
    assert_eq!(log.everything(), [entry(1, 200, b"x")]);
}

/// A purge never removes the current segment. The segment is removed after the log has started the next segment.
#[test]
fn a_fully_purged_segment_is_removed_after_a_roll() {
    let (_dir, log) = new_log(small());
    log.append_now(vec![entry(1, 0, b"a")]).unwrap();
    log.purge_now(id(1, 0)).unwrap();
    assert_eq!(log.first_index_on_disk(), Some(at(0)));
    log.roll_now().unwrap();
    assert_eq!(log.first_index_on_disk(), None);
}

#[test]
fn the_vote_survives_the_removal_of_its_segment() {
    let (dir, log) = new_log(small());
    log.vote_now(vote(8)).unwrap();
    log.append_now(vec![entry(1, 0, b"a")]).unwrap();
    log.purge(id(2, 5), Box::new(drop));
    log.roll_now().unwrap();
    log.purge_now(id(2, 6)).unwrap();
    assert_eq!(segment_files(dir.path()).first().unwrap().file_name().unwrap(), "0000000002.log");
    let copy = copy_of(dir.path());
    drop(log);
    for dir in [dir, copy] {
        let log = reopen(&dir);
        assert_eq!(log.vote(), Some(vote(8)));
        assert_eq!((log.last_id(), log.purged()), (Some(id(2, 6)), Some(id(2, 6))));
    }
}

#[test]
fn invalid_calls_are_refused_without_effect() {
    let (_dir, log) = new_log(small());
    log.append_now(vec![entry(1, 0, b"a"), entry(1, 1, b"b")]).unwrap();
    let gap = LogError::Gap { expected: at(2), found: at(3) };
    assert_eq!(log.append_now(vec![entry(1, 3, b"c")]), Err(gap));
    let large = entry(1, 2, &[0; 16 * 1024 + 1]);
    let refused = LogError::TooLarge { id: id(1, 2), bytes: 16 * 1024 + 1, limit: 16 * 1024 };
    assert_eq!(log.append_now(vec![large]), Err(refused));
    assert_eq!(log.purge_now(id(2, 1)), Err(LogError::Conflict { requested: id(2, 1), held: id(1, 1) }));
    log.purge_now(id(1, 0)).unwrap();
    let purged = LogError::Purged { requested: at(0), purged: id(1, 0) };
    assert_eq!(log.read(at(0), at(2), 9), Err(purged.clone()));
    assert_eq!(log.truncate_now(None), Err(purged));
    log.truncate_now(Some(at(5))).unwrap();
    log.purge_now(id(1, 0)).unwrap();
    assert_eq!(log.everything(), [entry(1, 1, b"b")]);
    let other = log.clone();
    log.close().unwrap();
    assert_eq!(other.append_now(vec![entry(1, 2, b"c")]), Err(LogError::Closed));
    assert_eq!(other.vote_now(vote(1)), Err(LogError::Closed));
}

#[test]
fn the_committed_id_is_returned_only_if_the_log_holds_it() {
    let (dir, log) = new_log(small());
    log.append_now(vec![entry(1, 0, b"a"), entry(1, 1, b"b")]).unwrap();
    log.save_committed(Some(id(1, 1)));
    assert_eq!(log.committed(), Some(id(1, 1)));
    log.truncate_now(Some(at(0))).unwrap();
    assert_eq!(log.committed(), None);
    log.append_now(vec![entry(2, 1, b"c")]).unwrap();
    assert_eq!(log.committed(), None);
    log.save_committed(Some(id(2, 7)));
    drop(log);
    let log = reopen(&dir);
    assert_eq!(log.committed(), None);
    log.append_now((2..8).map(|index| entry(2, index, b"d")).collect()).unwrap();
    assert_eq!(log.committed(), Some(id(2, 7)));
}

#[test]
fn an_oversized_entry_gets_its_own_segment() {
    let (dir, log) = new_log(LogOptions { max_payload_bytes: 1 << 20, ..small() });
    let lens = [10, 5000, 300_000, 20, 70_000];
    let entries: Vec<_> = (0..).zip(lens).map(|(at, len)| entry(1, at, &vec![at as u8; len])).collect();
    log.append_now(entries.clone()).unwrap();
    assert_eq!(log.everything(), entries);
    drop(log);
    assert_eq!(reopen(&dir).everything(), entries);
}

#[test]
fn the_last_handle_may_be_dropped_in_a_callback() {
    let (_dir, log) = new_log(small());
    let (sender, receiver) = channel();
    let held = log.clone();
    let done = move |outcome: Result<(), LogError>| {
        drop(held);
        sender.send(outcome).unwrap();
    };
    log.append(vec![entry(1, 0, b"a")], Box::new(done)).unwrap();
    drop(log);
    assert_eq!(receiver.recv_timeout(TIMEOUT).unwrap(), Ok(()));
}

#[test]
fn a_callback_that_panics_does_not_stop_the_log() {
    let (_dir, log) = new_log(small());
    log.append(vec![entry(1, 0, b"a")], Box::new(|_| panic!("on purpose"))).unwrap();
    log.append_now(vec![entry(1, 1, b"b")]).unwrap();
    assert_eq!(log.fault(), None);
}

#[test]
fn another_groups_log_is_refused() {
    let dir = temp_dir();
    drop(reopen(&dir));
    let path = dir.path().join("log");
    let refused = Log::open(SystemFiles::shared(), &path, GroupId::CONTROL, small()).unwrap_err();
    assert!(matches!(refused, LogError::ForeignGroup { found: 7, .. }), "{refused}");
    std::fs::remove_file(path.join("identity")).unwrap();
    let refused = Log::open(SystemFiles::shared(), &path, GroupId::CONTROL, small()).unwrap_err();
    assert!(matches!(refused, LogError::ForeignGroup { found: 7, .. }), "{refused}");
}

#[test]
fn debug_output_shows_no_payload() {
    let text = format!("{:?}", entry(1, 2, b"secret"));
    assert_eq!(text, "LogEntry(1.2, 6 bytes)");
}

#[test]
fn a_new_segment_is_filled_with_zeroes_only_if_syncs_are_small() {
    const SEGMENT_BYTES: usize = 256 * 1024;
    for (entry_bytes, is_filled) in [(1_000, true), (40_000, false)] {
        let (files, calls) = RecordingFiles::over(MemoryFiles::shared(), DiskImage::empty("/data")).unwrap();
        let (size, max_payload_bytes) = (SEGMENT_BYTES as u64, entry_bytes as u64);
        let options =
            LogOptions { first_segment_bytes: size, max_segment_bytes: size, max_payload_bytes, ..small() };
        let log = open_on(files.clone(), Path::new("/data"), options.clone()).unwrap();
        let before = calls.len();
        let entries: Vec<_> = (0..2 * SEGMENT_BYTES / entry_bytes)
            .map(|index| entry(1, index as u64, &vec![7; entry_bytes]))
            .collect();
        entries.iter().for_each(|entry| log.append_now(vec![entry.clone()]).unwrap());
        drop(log);
        let fills = |call: &FileOperation| matches!(call, FileOperation::Write { bytes, .. } if bytes.len() == SEGMENT_BYTES);
        assert_eq!(calls.operations().iter().skip(before).any(fills), is_filled);
        assert_eq!(open_on(files, Path::new("/data"), options).unwrap().everything(), entries);
    }
}
