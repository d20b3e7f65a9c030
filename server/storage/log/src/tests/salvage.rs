//! A repaired log has its vote and its entries, or says what it has lost.

use elastickv_sys::clock::SystemClock;
use elastickv_sys::files::Files;
use elastickv_sys::safety_rules::SafetyRule;
use elastickv_sys::watched_files::WatchedFiles;
use elastickv_test_support::failing_files::{EIO, FailingFiles, Failure, FailureRule, FileCall};

use super::*;
use crate::format::SegmentId;
use crate::{DamagedLog, LogEnd, LostRecords, aside_dir, finish_replacement};

const DIR: &str = "/group/log";
const COVERED: u64 = 9;
const PAGE: usize = 512;

struct Original {
    files: Arc<MemoryFiles>,
    entries: Vec<LogEntry>,
    vote: Vote,
    last: LogId,
}

fn open_in(files: &Arc<MemoryFiles>) -> Result<Log, LogError> {
    Log::open(files.clone(), Path::new(DIR), group(), small())
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stop {
    Shutdown,
    Crash,
    CrashWithoutEndFile,
}

/// Several segments with votes, a truncation and a purge. The last vote is in no entry.
fn original(stop: Stop) -> Original {
    let files = MemoryFiles::shared();
    let log = open_in(&files).unwrap();
    log.end_file().start().unwrap();
    for (term, indexes) in [(1, 0..14), (2, 12..24), (3, 24..30)] {
        log.vote_now(vote(term)).unwrap();
        log.truncate_now(u64::checked_sub(indexes.start, 1).map(at)).unwrap();
        indexes.for_each(|index| log.append_now(vec![written(term, index)]).unwrap());
    }
    log.vote_now(vote(5)).unwrap();
    log.append_now(vec![written(3, 30)]).unwrap();
    log.purge_now(id(1, 2)).unwrap();
    let entries = log.everything().into_iter().filter(|entry| entry.id.index > at(COVERED)).collect();
    let last = log.last_id().unwrap();
    log.clone().close().unwrap();
    match stop {
        Stop::Shutdown => log.end_file().finish().unwrap(),
        Stop::Crash => {}
        Stop::CrashWithoutEndFile => files.remove_file(&log.end_file().path()).unwrap(),
    }
    Original { files, entries, vote: vote(5), last }
}

impl Original {
    fn has_end_file(&self) -> bool {
        self.files.exists(&LogEnd::path(Path::new(DIR))).unwrap()
    }

    fn repair(&self, files: &Arc<MemoryFiles>, has_members: bool) -> Result<Option<LostRecords>, String> {
        let dir = Path::new(DIR);
        match open_in(files) {
            Ok(log) if log.vote() == Some(self.vote) && log.last_id() == Some(self.last) => return Ok(None),
            // Without the end file, damage in the last write looks like a torn write.
            Ok(_) if !self.has_end_file() => return Ok(None),
            Ok(_) => return Err("the log opens without its last records".to_owned()),
            Err(_) => {}
        }
        let mut damaged = DamagedLog::read(files.clone(), dir, group(), Some(id(1, COVERED))).unwrap();

        while has_members
            && let Some(position) =
                self.entries.iter().rposition(|entry| damaged.wanted().contains(&entry.id))
        {
            let previous = position.checked_sub(1).map(|before| self.entries[before].id);
            damaged.add(self.entries[position].clone(), previous);
        }
        // The new segments need new ids.
        let lost = damaged.replace(LogOptions { random: SeededRandom::shared(2), ..small() }).unwrap();
        assert_eq!(LostRecords::read(&**files, dir).unwrap(), lost);
        assert_eq!(files.exists(&aside_dir(dir)).unwrap(), lost.is_some());
        let log = open_in(files).unwrap();
        // An entry that was truncated can return, if the truncation is lost. That is an earlier state of the log.
        let is_real = |entry: &LogEntry| *entry == written(entry.id.term.get(), entry.id.index.get());
        assert!(log.everything().iter().all(is_real));
        let is_honest = match lost {
            None => log.everything() == self.entries && log.vote() == Some(self.vote),
            Some(LostRecords::Entries { last }) => {
                last >= self.last && log.vote().unwrap().term > self.vote.term
            }
            Some(LostRecords::Vote { last }) => last.is_none_or(|last| last >= self.last),
        };
        if is_honest { Ok(lost) } else { Err(format!("{lost:?} with {:?}", (log.vote(), log.last_id()))) }
    }

    /// Repairs a copy of the log for each position in each file. Returns what the repairs have lost.
    fn repair_all(&self, step: usize, has_members: bool, damage: Damage) -> Result<Vec<LostRecords>, String> {
        let mut losses = Vec::new();
        for path in self.files.paths().into_iter().filter(|path| path.starts_with(DIR)) {
            let Some(intact) = self.files.get(&path) else { continue };
            for offset in (0..intact.len()).step_by(step) {
                let files = self.files.copy();
                let mut bytes = intact.clone();
                damage(&mut bytes, offset);
                if bytes.is_empty() {
                    files.remove_file(&path).unwrap()
                } else {
                    files.put(&path, bytes)
                }
                losses.extend(
                    self.repair(&files, has_members)
                        .map_err(|problem| format!("{path:?} at {offset}: {problem}"))?,
                );
            }
        }
        Ok(losses)
    }
}

type Damage = fn(&mut Vec<u8>, usize);

const FLIP: Damage = |bytes, offset| bytes[offset] ^= 0x10;
const ZERO_PAGE: Damage = |bytes, offset| bytes.iter_mut().skip(offset).take(PAGE).for_each(|byte| *byte = 0);
/// Spares the header of a segment.
const ZERO_RECORDS: Damage = |bytes, offset| bytes.iter_mut().skip(offset.max(64)).for_each(|byte| *byte = 0);

#[test]
fn after_a_clean_shutdown_the_members_make_up_for_any_damage() {
    let original = original(Stop::Shutdown);
    for (step, damage) in [(29, FLIP), (PAGE, ZERO_PAGE), (PAGE, Vec::truncate)] {
        assert_eq!(original.repair_all(step, true, damage), Ok(Vec::new()));
        assert!(!original.repair_all(step, false, damage).unwrap().is_empty());
    }
}

#[test]
fn after_a_crash_a_repair_says_what_it_may_have_lost() {
    for original in [Stop::Crash, Stop::CrashWithoutEndFile].map(original) {
        let losses = original.repair_all(13, true, FLIP).unwrap();
        assert!(
            original.has_end_file() || losses.iter().any(|lost| matches!(lost, LostRecords::Vote { .. }))
        );
        for damage in [ZERO_PAGE, Vec::truncate] {
            original.repair_all(PAGE, false, damage).unwrap();
        }
    }
}

#[test]
fn after_a_crash_the_members_make_up_for_zeroes_from_any_byte_to_the_end() {
    let original = original(Stop::Crash);
    assert_eq!(original.repair_all(7, true, ZERO_RECORDS), Ok(Vec::new()));
    assert!(!original.repair_all(7, false, ZERO_RECORDS).unwrap().is_empty());
}

#[test]
fn control_without_the_end_file_zeroes_look_like_the_end() {
    SafetyRule::SyncedEnd.set_disabled_in_thread(true);
    let problem = original(Stop::Crash).repair_all(7, true, ZERO_RECORDS).unwrap_err();
    assert!(problem.contains("the log opens"), "{problem}");
}

#[test]
fn an_unreadable_log_survives_a_crash_at_each_step_of_its_replacement() {
    let original = original(Stop::Shutdown);
    let dir = Path::new(DIR);
    for calls in 0.. {
        let files = original.files.copy();
        let (failing, failures) = FailingFiles::over(files.clone());
        failures.add(FailureRule::every(FileCall::Read, EIO).on("/log/0"));
        let damaged = DamagedLog::read(failing, dir, group(), Some(id(1, COVERED))).unwrap();
        failures.add(FailureRule::crash_after(calls));
        let replaced = damaged.replace(LogOptions { random: SeededRandom::shared(2), ..small() });

        finish_replacement(&*files, dir).unwrap();
        let is_replaced = LostRecords::read(&*files, dir).unwrap().is_some();
        let place = if is_replaced { aside_dir(dir) } else { dir.to_owned() };
        assert!(files.exists(&LogEnd::path(&place)).unwrap(), "after {calls} calls");
        let old = DamagedLog::read(files, &place, group(), Some(id(1, COVERED))).unwrap();
        assert_eq!((old.lost(), old.usable_end()), (None, Some(original.last)), "after {calls} calls");
        if replaced.is_ok() {
            return assert!(is_replaced);
        }
    }
}

/// Returns whether any wrong read makes the log lose or change a record.
fn loses_records_to_a_wrong_read(confirms_reads: bool) -> bool {
    let original = MemoryFiles::shared();
    let log = open_in(&original).unwrap();
    log.append_now(vec![written(1, 0)]).unwrap();
    (0..40).any(|read| {
        (1..=3).any(|times| {
            let files = original.copy();
            let (failing, failures) = FailingFiles::over(files.clone());
            let wrong = FailureRule {
                failure: Failure::WrongBytes,
                times: Some(times),
                ..FailureRule::every(FileCall::Read, EIO)
            };
            failures.add(wrong.after(read));
            let watched = WatchedFiles::new(failing, SystemClock::shared());
            let _confirmed = confirms_reads.then(|| watched.confirm_reads(Path::new(DIR)));
            drop(Log::open(Arc::new(watched), Path::new(DIR), group(), small()));
            !open_in(&files).is_ok_and(|log| log.last_id() == Some(id(1, 0)))
        })
    })
}

#[test]
fn opening_a_log_does_not_act_on_one_wrong_read() {
    assert!(!loses_records_to_a_wrong_read(true));
    assert!(loses_records_to_a_wrong_read(false));
}

#[test]
fn an_open_log_restores_its_end_file() {
    let original = original(Stop::Shutdown);
    let log = open_in(&original.files).unwrap();
    let read = || LogEnd::read(&*original.files, Path::new(DIR)).unwrap().map(|end| (end.last, end.is_final));
    assert_eq!(read(), Some((original.last, true)));
    log.end_file().start().unwrap();
    assert_eq!(read(), Some((original.last, false)));
    assert_eq!(log.end_file().repair(), Ok(false));
    original.files.remove_file(&log.end_file().path()).unwrap();
    assert_eq!(log.end_file().repair(), Ok(true));
    log.append_now(vec![written(3, 31)]).unwrap();
    assert_eq!(read(), Some((id(3, 31), false)));
}

#[test]
fn control_a_vote_is_forgotten_if_gaps_are_ignored() {
    SafetyRule::LostVotes.set_disabled_in_thread(true);
    assert!(original(Stop::CrashWithoutEndFile).repair_all(13, true, FLIP).is_err());
}

#[test]
fn the_notes_keep_their_format() {
    let files = MemoryFiles::shared();
    let dir = Path::new(DIR);
    files.create_dir(dir).unwrap();
    let segment = SegmentId::from_random(0x5e5e_5e5e_5e5e_5e5e);
    let end = LogEnd { vote: vote(3), last: id(3, 1), segment, offset: 344, is_final: false };
    let lost = LostRecords::Entries { last: id(3, 1) };
    files.put(&LogEnd::path(dir), end.encode().to_vec());
    lost.write(&*files, dir).unwrap();
    assert_eq!(files.get(&LogEnd::path(dir)).unwrap(), format::documented_bytes("end"));
    assert_eq!(files.get(&LostRecords::path(dir)).unwrap(), format::documented_bytes("lost"));
    assert_eq!(LogEnd::read(&*files, dir).unwrap(), Some(end));
    assert_eq!(LostRecords::read(&*files, dir).unwrap(), Some(lost));
}
