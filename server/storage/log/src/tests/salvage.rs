//! A repaired log has its vote and its entries, or says what it has lost.

use elastickv_sys::files::Files;
use elastickv_sys::safety_rules::SafetyRule;

use super::*;
use crate::{DamagedLog, LogEnd, LostRecords};

const DIR: &str = "/group/log";
const COVERED: u64 = 9;
const PAGE: usize = 512;

struct Original {
    files: Arc<MemoryFiles>,
    entries: Vec<LogEntry>,
    end: LogEnd,
}

fn open_in(files: &Arc<MemoryFiles>) -> Result<Log, LogError> {
    Log::open(files.clone(), Path::new(DIR), group(), small())
}

/// Several segments with votes, a truncation and a purge. The last vote is in no entry.
fn original() -> Original {
    let files = MemoryFiles::shared();
    let log = open_in(&files).unwrap();
    for (term, indexes) in [(1, 0..14), (2, 12..24), (3, 24..30)] {
        log.vote_now(vote(term)).unwrap();
        log.truncate_now(u64::checked_sub(indexes.start, 1).map(at)).unwrap();
        indexes.for_each(|index| log.append_now(vec![written(term, index)]).unwrap());
    }
    log.vote_now(vote(5)).unwrap();
    log.append_now(vec![written(3, 30)]).unwrap();
    log.purge_now(id(1, 2)).unwrap();
    let entries = log.everything().into_iter().filter(|entry| entry.id.index > at(COVERED)).collect();
    let end = LogEnd::of(&log).unwrap();
    log.close().unwrap();
    Original { files, entries, end }
}

impl Original {
    fn repair(&self, files: &Arc<MemoryFiles>, has_members: bool) -> Result<Option<LostRecords>, String> {
        let dir = Path::new(DIR);
        let is_outdated = match open_in(files) {
            Ok(log) if LogEnd::of(&log) == Some(self.end) => return Ok(None),
            opened => opened.is_ok(),
        };
        let mut damaged =
            DamagedLog::read(files.clone(), dir, group(), Some(id(1, COVERED)), is_outdated).unwrap();
        while has_members
            && let Some(position) =
                self.entries.iter().rposition(|entry| damaged.wanted().contains(&entry.id))
        {
            let previous = position.checked_sub(1).map(|before| self.entries[before].id);
            damaged.add(self.entries[position].clone(), previous);
        }
        let lost = damaged.replace(small()).unwrap();
        assert_eq!(LostRecords::read(&**files, dir).unwrap(), lost);
        let log = open_in(files).unwrap();
        // An entry that was truncated can return, if the truncation is lost. That is an earlier state of the log.
        let is_real = |entry: &LogEntry| *entry == written(entry.id.term.get(), entry.id.index.get());
        assert!(log.everything().iter().all(is_real));
        let is_honest = match lost {
            None => log.everything() == self.entries && log.vote() == Some(self.end.vote),
            Some(LostRecords::Entries { last }) => {
                last >= self.end.last && log.vote().unwrap().term > self.end.vote.term
            }
            Some(LostRecords::Vote { last }) => last.is_none_or(|last| last >= self.end.last),
        };
        if is_honest { Ok(lost) } else { Err(format!("{lost:?} with {:?}", LogEnd::of(&log))) }
    }

    /// Repairs a copy of the log for each position in each file. Returns what the repairs have lost.
    fn repair_all(&self, step: usize, has_members: bool, damage: Damage) -> Result<Vec<LostRecords>, String> {
        let mut losses = Vec::new();
        for path in self.files.paths().into_iter().filter(|path| path.starts_with(DIR)) {
            let Some(intact) = self.files.get(&path) else { continue };
            for offset in (0..intact.len()).step_by(step) {
                let (files, mut bytes) = (self.files.copy(), intact.clone());
                damage(&mut bytes, offset);
                if bytes.is_empty() {
                    files.remove(&path).unwrap()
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

#[test]
fn after_a_clean_shutdown_the_members_make_up_for_any_damage() {
    let original = original();
    original.end.write(&*original.files, Path::new(DIR)).unwrap();
    for (step, damage) in [(29, FLIP), (PAGE, ZERO_PAGE), (PAGE, Vec::truncate)] {
        assert_eq!(original.repair_all(step, true, damage), Ok(Vec::new()));
        assert!(!original.repair_all(step, false, damage).unwrap().is_empty());
    }
}

#[test]
fn after_a_crash_a_repair_says_what_it_may_have_lost() {
    let original = original();
    let losses = original.repair_all(13, true, FLIP).unwrap();
    assert!(losses.iter().any(|lost| matches!(lost, LostRecords::Vote { .. })));
    for damage in [ZERO_PAGE, Vec::truncate] {
        original.repair_all(PAGE, false, damage).unwrap();
    }
}

#[test]
fn control_a_vote_is_forgotten_if_gaps_are_ignored() {
    SafetyRule::LostVotes.set_disabled_in_thread(true);
    assert!(original().repair_all(13, true, FLIP).is_err());
}

#[test]
fn the_notes_keep_their_format() {
    let (files, dir) = (MemoryFiles::shared(), Path::new(DIR));
    files.create_dir_all(dir).unwrap();
    let (end, lost) = (LogEnd { vote: vote(3), last: id(3, 1) }, LostRecords::Entries { last: id(3, 1) });
    end.write(&*files, dir).unwrap();
    lost.write(&*files, dir).unwrap();
    assert_eq!(files.get(&LogEnd::path(dir)).unwrap(), format::documented_bytes("end"));
    assert_eq!(files.get(&LostRecords::path(dir)).unwrap(), format::documented_bytes("lost"));
    assert_eq!(LogEnd::read(&*files, dir).unwrap(), Some(end));
    assert_eq!(LostRecords::read(&*files, dir).unwrap(), Some(lost));
}
