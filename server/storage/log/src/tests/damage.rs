//! Tests that modify the files of a log directly. The log must detect every change to its data and report the location.
//! A change must never cause wrong entries or a panic.

use elastickv_sys::files::{Files, OpenMode};

use super::*;
use crate::format::LogRecord;
use crate::scan::{ScanResult, ScannedRecord, SegmentScanner};
use crate::segment::{LogFileKind, Segment};

const DIR: &str = "/example/log";

struct Example {
    files: Arc<MemoryFiles>,
    holds: Model,
}

fn open_in_memory(files: &Arc<MemoryFiles>, options: LogOptions) -> Log {
    Log::open(files.clone(), Path::new(DIR), group(), options).unwrap()
}

fn read(files: Arc<MemoryFiles>) -> Result<Model, LogError> {
    Model::read(files, Path::new(DIR), group())
}

impl Example {
    /// Fills several segments with votes, terms, a truncation, a purge and a committed id.
    fn new(options: LogOptions) -> (Self, Log) {
        let files = MemoryFiles::shared();
        let log = open_in_memory(&files, options);
        log.vote_now(vote(1)).unwrap();
        for index in 0..20 {
            log.append_now(vec![entry(1, index, &[index as u8; 201])]).unwrap();
        }
        log.truncate_now(Some(at(17))).unwrap();
        log.vote_now(vote(2)).unwrap();
        log.append_now(vec![entry(2, 18, b"eighteen"), entry(2, 19, b"")]).unwrap();
        log.purge_now(id(1, 3)).unwrap();
        log.save_committed(Some(id(1, 10)));
        log.append_now(vec![entry(2, 20, &[20; 33])]).unwrap();
        (Self { files, holds: Model::of(&log) }, log)
    }

    /// Copies the files, so that the running log no longer changes them.
    fn frozen(self) -> Self {
        Self { files: self.files.copy(), ..self }
    }

    fn segments(&self) -> Vec<PathBuf> {
        let paths = self.files.paths().into_iter();
        paths.filter(|path| path.extension().is_some_and(|end| end == "log")).collect()
    }

    fn bytes(&self, path: &Path) -> Vec<u8> {
        self.files.get(path).unwrap()
    }

    fn records(&self, path: &Path) -> Vec<ScannedRecord> {
        let LogFileKind::Segment(seq) = LogFileKind::read(path.file_name().unwrap().to_str().unwrap()) else {
            panic!("{path:?}")
        };
        let segment = Segment::open(self.files.as_ref(), Path::new(DIR), seq, group()).unwrap();
        let mut scan = SegmentScanner::of(&segment);
        let mut records = Vec::new();
        while let Ok(ScanResult::Record(found)) = scan.next_record() {
            records.push(found);
        }
        records
    }

    /// Opens a copy of the log in which one file has other content.
    fn opened_with(&self, path: &Path, bytes: &[u8]) -> Result<Model, LogError> {
        let copy = self.files.copy();
        copy.put(path, bytes.to_vec());
        read(copy)
    }
}

fn closed() -> Example {
    let (example, log) = Example::new(small());
    log.close().unwrap();
    example
}

fn is_mark(found: &ScannedRecord) -> bool {
    matches!(found.record, LogRecord::Mark(_)) && found.synced == found.at
}

fn end_of(records: &[ScannedRecord]) -> usize {
    records.last().map_or(64, |last| (last.at + 32 + last.body).next_multiple_of(8) as usize)
}

/// Whether the error names the damaged file and a plausible offset.
fn names_file(error: &LogError, path: &Path) -> bool {
    let expected = path.file_name();
    match error {
        LogError::Damaged { path, offset, .. } => path.file_name() == expected && *offset < 1 << 20,
        LogError::UnknownRecord { path, .. }
        | LogError::UnknownFormat { path, .. }
        | LogError::ForeignGroup { path, .. } => path.file_name() == expected,
        _ => false,
    }
}

/// Changes every byte of every file in several ways. After a change to a used byte, opening must fail and name the
/// file. After a change to an unused byte, the log may open. Its content must then be the same, except for the
/// committed id.
fn flip_everything(example: &Example) {
    let may_pass = is_unused_byte(example);
    let mut files = example.segments();
    files.push(Path::new(DIR).join("identity"));
    let (mut refused, mut passed) = (0, 0);
    for path in files {
        let good = example.bytes(&path);
        for at in 0..good.len() {
            for change in [0x01, 0x80, 0xff, good[at]].into_iter().filter(|change| *change != 0) {
                let mut bad = good.clone();
                bad[at] ^= change;
                match example.opened_with(&path, &bad) {
                    Err(error) => {
                        assert!(names_file(&error, &path), "{path:?} byte {at} ^ {change:#x}: {error}");
                        refused += 1;
                    }
                    Ok(found) => {
                        assert!(may_pass(&path, at), "{path:?} byte {at} ^ {change:#x} went unnoticed");
                        let same = Model { committed: example.holds.committed, ..found };
                        assert_eq!(same, example.holds, "{path:?} byte {at} ^ {change:#x}");
                        passed += 1;
                    }
                }
            }
        }
    }
    assert!(refused > 10_000 && passed > 100, "{refused} refused, {passed} passed");
}

/// Tells which bytes carry no information: the zeroes after the records, and a mark record at the very end of the log.
fn is_unused_byte(example: &Example) -> impl Fn(&Path, usize) -> bool {
    let records: Vec<_> = example.segments().into_iter().map(|path| (example.records(&path), path)).collect();
    let last_used = records.iter().rposition(|(records, _)| !records.is_empty()).unwrap();
    let ends = records.into_iter().enumerate().map(move |(position, (mut records, path))| {
        if position == last_used && records.last().is_some_and(is_mark) {
            records.pop();
        }
        (path, end_of(&records))
    });
    let ends: Vec<_> = ends.collect();
    move |path, at| ends.iter().any(|(known, end)| known == path && at >= *end)
}

#[test]
fn every_changed_byte_of_a_closed_log_is_detected() {
    let example = closed();
    assert!(example.segments().len() >= 3);
    flip_everything(&example);
}

#[test]
fn every_changed_byte_of_an_idle_log_is_detected() {
    let (example, _log) = Example::new(LogOptions { mark_after_idle: Duration::from_millis(1), ..small() });
    let ends_with_mark = |path: &PathBuf| example.records(path).last().is_some_and(is_mark);
    wait_until(|| example.segments().iter().any(ends_with_mark));
    let example = example.frozen();
    flip_everything(&example);
}

/// A changed byte in the last batch looks like a torn write. The log may lose entries of that batch, but nothing else.
/// A changed byte before the last batch is detected.
#[test]
fn a_changed_byte_in_the_last_batch_looks_like_a_torn_write() {
    let (example, _log) = Example::new(small());
    let example = example.frozen();
    let path = example.segments().into_iter().rfind(|path| !example.records(path).is_empty()).unwrap();
    let records = example.records(&path);
    let batch = records.iter().map(|found| found.synced as usize).max().unwrap()..end_of(&records);
    let good = example.bytes(&path);
    for at in 0..good.len() {
        let mut bad = good.clone();
        bad[at] ^= 0x10;
        match example.opened_with(&path, &bad) {
            Err(error) => assert!(names_file(&error, &path) && !batch.contains(&at), "byte {at}: {error}"),
            Ok(found) if at < batch.start => panic!("byte {at} went unnoticed: {found:?}"),
            Ok(found) if at >= batch.end => assert_eq!(found, example.holds, "byte {at}"),
            Ok(found) => {
                let held = &example.holds;
                assert!(held.entries.starts_with(&found.entries), "byte {at}");
                assert!(found.entries.len() + 1 >= held.entries.len(), "byte {at}");
                assert_eq!((found.vote, found.purged), (held.vote, held.purged), "byte {at}");
            }
        }
    }
}

/// Two entries are written together, and the first entry is torn. After recovery, a new entry of the same length
/// replaces the torn entry. Recovery must have erased the old second entry. Otherwise that entry would look valid
/// again.
#[test]
fn an_entry_after_a_torn_one_does_not_reappear() {
    let files = MemoryFiles::shared();
    let log = open_in_memory(&files, small());
    log.append_now(vec![entry(1, 0, &[1; 40]), entry(1, 1, &[1; 40])]).unwrap();
    let killed = files.copy();
    let path = Path::new(DIR).join("0000000001.log");
    let mut bytes = killed.get(&path).unwrap();
    bytes[64 + 112 + 60] ^= 1;
    killed.put(&path, bytes);
    let log = open_in_memory(&killed, small());
    assert_eq!(log.everything(), []);
    log.append_now(vec![entry(1, 0, &[2; 40])]).unwrap();
    assert_eq!(read(killed.copy()).unwrap().entries, [entry(1, 0, &[2; 40])]);
}

#[test]
fn a_truncated_segment_is_detected() {
    let example = closed();
    for path in example.segments() {
        let good = example.bytes(&path);
        for len in 0..good.len() {
            let error = example.opened_with(&path, &good[..len]).unwrap_err();
            let at_the_cut = matches!(&error, LogError::Damaged { offset, .. } if *offset == len as u64);
            assert!(at_the_cut && names_file(&error, &path), "{path:?} cut to {len}: {error}");
        }
        let longer = [good.as_slice(), &[0; 8]].concat();
        assert!(names_file(&example.opened_with(&path, &longer).unwrap_err(), &path));
    }
}

/// A disk that loses a block returns zeroes. The log detects the loss, with one exception. If the zeroes also cover the
/// last record, the file looks like a valid shorter log.
#[test]
fn zeroed_blocks_are_detected() {
    let example = closed();
    let passes = is_unused_byte(&example);
    let mut found = 0;
    for path in example.segments() {
        let good = example.bytes(&path);
        let final_mark =
            example.records(&path).last().filter(|last| is_mark(last)).map(|last| last.at as usize);
        for (from, len) in (0..good.len()).step_by(8).flat_map(|from| [8, 64, 512].map(|len| (from, len))) {
            let mut bad = good.clone();
            bad.iter_mut().skip(from).take(len).for_each(|byte| *byte = 0);
            let reaches_the_end = final_mark.is_some_and(|final_mark| from + len > final_mark);
            if bad == good || passes(&path, from) || reaches_the_end {
                continue;
            }
            let error = example.opened_with(&path, &bad).expect_err("a hole");
            assert!(names_file(&error, &path), "{path:?} {from}+{len}: {error}");
            found += 1;
        }
    }
    assert!(found > 500, "only {found} holes");
}

#[test]
fn missing_and_swapped_segments_are_detected() {
    let example = closed();
    let files = example.segments();
    let in_use = files.iter().filter(|path| !example.records(path).is_empty()).count();
    for (position, path) in files.iter().enumerate() {
        let copy = example.files.copy();
        copy.remove_file(path).unwrap();
        match read(copy) {
            Ok(found) => assert!(position >= in_use && found == example.holds, "{path:?}"),
            Err(LogError::SegmentMissing { path: missing }) => assert_eq!(&missing, path),
            Err(other) => panic!("{path:?}: {other}"),
        }
        let next = &files[(position + 1) % files.len()];
        let exchanged = example.opened_with(path, &example.bytes(next)).unwrap_err();
        assert!(names_file(&exchanged, path), "{exchanged}");
    }
    let copy = example.files.copy();
    files.iter().for_each(|path| copy.remove_file(path).unwrap());
    assert!(matches!(read(copy), Err(LogError::SegmentMissing { .. })));
}

#[test]
fn a_restored_old_segment_is_detected() {
    let files = MemoryFiles::shared();
    let log = open_in_memory(&files, small());
    log.append_now(vec![entry(1, 0, b"old")]).unwrap();
    let first = Path::new(DIR).join("0000000001.log");
    let old = files.get(&first).unwrap();
    for index in 1..30 {
        log.append_now(vec![entry(1, index, &[1; 100])]).unwrap();
    }
    let holds = Model::of(&log);
    log.close().unwrap();
    let error = Example { files, holds }.opened_with(&first, &old).unwrap_err();
    assert!(matches!(error, LogError::Damaged { reason: crate::LogDamage::NotClosed, .. }), "{error}");
}

#[test]
fn swapped_records_are_detected() {
    let example = closed();
    let path = example.segments().remove(0);
    let good = example.bytes(&path);
    let records = example.records(&path);
    let same_len: Vec<_> = records.iter().filter(|found| found.body == 16 + 201).collect();
    let (one, two) = (same_len[0].at as usize, same_len[1].at as usize);
    let len = two - one;
    let mut bad = good.clone();
    bad[one..one + len].copy_from_slice(&good[two..two + len]);
    bad[two..two + len].copy_from_slice(&good[one..one + len]);
    let error = example.opened_with(&path, &bad).unwrap_err();
    assert!(names_file(&error, &path), "{error}");
}

#[test]
fn reads_detect_damage_in_an_open_log() {
    let files = MemoryFiles::shared();
    let log = open_in_memory(&files, LogOptions { cache_bytes: 0, ..small() });
    log.append_now(vec![entry(1, 0, &[7; 300]), entry(1, 1, &[8; 300])]).unwrap();
    let path = Path::new(DIR).join("0000000001.log");
    let example = Example { files, holds: Model::of(&log) };
    let second = example.records(&path)[2].at;
    let file = example.files.open(&path, OpenMode::Write).unwrap();
    for (location, what) in [(second + 5, "frame"), (second + 40, "log id"), (second + 200, "payload")] {
        let good = example.bytes(&path)[location as usize];
        file.write_all_at(&[good ^ 4], u64::from(location)).unwrap();
        let error = log.read(at(0), at(2), 1000).unwrap_err();
        assert!(names_file(&error, &path), "{what}: {error}");
        file.write_all_at(&[good], u64::from(location)).unwrap();
    }
    assert_eq!(log.everything().len(), 2);
}

#[test]
fn a_malformed_segment_name_is_an_error() {
    let path = Path::new(DIR).join("1.log");
    assert_eq!(closed().opened_with(&path, &[]), Err(LogError::UnknownFile { path }));
}
