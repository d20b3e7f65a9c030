//! Builds a new log from the remains of a damaged one, and from the entries of other members (ADR 107).
//!
//! The new log begins after the entry `covered`, which the store or a snapshot has. The directories are renamed in
//! this order:
//!
//! ```text
//! log.tmp → log.new      the new log is written and synced
//! log     → log.old      if the new log has all records. It is then removed
//! log     → log.aside    otherwise, with its `log.end`. It stays, because it may become readable again (ADR 127)
//! log.new → log
//! ```

mod scan;

use std::collections::BTreeSet;
use std::iter::successors;
use std::path::{Path, PathBuf};
use std::sync::{Arc, mpsc};

use bytes::Bytes;
use elastickv_sys::files::{Files, SharedFiles};
use elastickv_sys::safety_rules::SafetyRule;
use elastickv_types::{GroupId, LogId, LogIndex, Term};

use self::scan::Remains;
pub use self::scan::decrypted_records;
use crate::index::EntryLocation;
use crate::notes::sync_parent;
use crate::read::ReadBatch;
use crate::recovery::LogDir;
use crate::segment::{Segment, remove_if_exists};
use crate::{Log, LogCallback, LogEnd, LogEntry, LogError, LogOptions, LostRecords, Vote};

const UNFINISHED: &str = "tmp";
const NEW: &str = "new";
const ASIDE: &str = "aside";
const OLD: &str = "old";
const BATCH_BYTES: usize = 4 << 20;

#[derive(Debug)]
struct SalvagedEntry {
    /// `None` after a gap.
    previous: Option<LogId>,
    payload: Payload,
}

#[derive(derive_more::Debug)]
enum Payload {
    Stored(Arc<Segment>, EntryLocation),
    #[debug("Copied")]
    Copied(Bytes),
}

#[derive(Debug)]
pub struct DamagedLog {
    log_dir: LogDir,
    covered: Option<LogId>,
    remains: Remains,
    /// From an earlier repair.
    lost_before: Option<LostRecords>,
}

/// If a log has an entry with this id, it comes from the same leader, so it is the predecessor.
fn previous_in_term(id: LogId) -> Option<LogId> {
    Some(LogId::new(id.term, LogIndex::new(id.index.get().checked_sub(1)?)))
}

impl DamagedLog {
    /// Reads all segments, and changes nothing. The directory may be missing.
    pub fn read(
        files: SharedFiles,
        dir: &Path,
        group: GroupId,
        covered: Option<LogId>,
    ) -> Result<Self, LogError> {
        let log_dir = LogDir { files, dir: dir.to_owned(), group };
        let files = &*log_dir.files;
        let end = LogEnd::read(files, dir)?;
        let (mut remains, lost_before) = if exists(files, dir)? {
            (Remains::read(&log_dir, end)?, LostRecords::read(files, dir)?)
        } else {
            (Remains::default(), None)
        };
        if let Some(end) = end.filter(|end| end.is_final) {
            let term = remains.vote.map(|vote| vote.term);
            if term <= Some(end.vote.term) && covered.max(remains.last) <= Some(end.last) {
                remains.set_vote(Some(end.vote));
                remains.set_last(Some(end.last));
            } else if term < Some(end.vote.term) || remains.last < Some(end.last) {
                // Records are missing without a trace.
                remains.is_vote_current = false;
                remains.is_last_current = false;
            }
        }
        Ok(Self { log_dir, covered, remains, lost_before })
    }

    /// The index of the first entry that the store needs.
    pub fn first_needed(&self) -> LogIndex {
        LogIndex::after(self.covered)
    }

    fn previous(&self, id: LogId) -> Option<LogId> {
        let entries = &self.remains.entries;
        entries
            .get(&id)?
            .previous
            .or_else(|| previous_in_term(id).filter(|previous| entries.contains_key(previous)))
    }

    /// An intact entry, and the id of its predecessor if that is known.
    pub fn entry(&self, id: LogId) -> Option<(LogEntry, Option<LogId>)> {
        Some((self.read_entry(id).ok()?, self.previous(id)))
    }

    /// The intact entries that the store lacks, including truncated ones.
    pub fn needed_entries(&self) -> impl Iterator<Item = LogEntry> {
        let ids = self.remains.entries.keys().filter(|id| Some(**id) > self.covered);
        ids.filter_map(|id| self.read_entry(*id).ok())
    }

    /// Reads the next few megabytes of entries.
    pub fn read_batch<'a>(
        &self,
        ids: &mut impl Iterator<Item = &'a LogId>,
    ) -> Result<Vec<LogEntry>, LogError> {
        let mut batch = Vec::new();
        let mut bytes = 0;
        while bytes < BATCH_BYTES
            && let Some(id) = ids.next()
        {
            let entry = self.read_entry(*id)?;
            bytes += entry.payload.len();
            batch.push(entry);
        }
        Ok(batch)
    }

    fn read_entry(&self, id: LogId) -> Result<LogEntry, LogError> {
        let missing = || LogError::MissingLocation { index: id.index };
        match &self.remains.entries.get(&id).ok_or_else(missing)?.payload {
            Payload::Copied(payload) => Ok(LogEntry::new(id, payload.clone())),
            Payload::Stored(segment, location) => {
                let mut read = Vec::new();
                ReadBatch::new(segment.clone(), id, *location).read(&mut read)?;
                read.pop().ok_or_else(missing)
            }
        }
    }

    /// The ids for which to ask the other members, in order to close the last gap. Empty if there is no gap.
    pub fn wanted(&self) -> Vec<LogId> {
        let chain = successors(self.remains.last, |id| self.previous(*id));
        let needed = chain.take_while(|id| Some(*id) > self.covered && id.index >= self.first_needed());
        match needed.last() {
            Some(first) if !self.remains.entries.contains_key(&first) => vec![first],
            Some(first) if first.index > self.first_needed() && self.previous(first).is_none() => {
                previous_in_term(first).into_iter().chain([first]).collect()
            }
            _ => Vec::new(),
        }
    }

    /// Adds the copy of an entry.
    pub fn add(&mut self, entry: LogEntry, previous: Option<LogId>) {
        let previous =
            previous.filter(|previous| previous.index.next() == entry.id.index && *previous < entry.id);
        self.remains.add(entry.id, SalvagedEntry { previous, payload: Payload::Copied(entry.payload) });
    }

    /// The newest sequence of intact entries that begins after `covered`.
    pub fn usable_entries(&self) -> Vec<LogId> {
        let Remains { entries, last, .. } = &self.remains;
        let mut connected = BTreeSet::new();
        for &id in entries.keys().filter(|id| Some(**id) > self.covered && Some(**id) <= *last) {
            let is_connected = match self.previous(id) {
                previous if id.index == self.first_needed() => previous.is_none() || previous == self.covered,
                previous => previous.is_some_and(|previous| connected.contains(&previous)),
            };
            if is_connected {
                connected.insert(id);
            }
        }
        let chain = successors(connected.last().copied(), |id| self.previous(*id));
        let mut usable = Vec::from_iter(chain.take_while(|id| id.index >= self.first_needed()));
        usable.reverse();
        usable
    }

    /// Whether the new log would neither have entries, nor continue a store.
    pub fn is_useless(&self) -> bool {
        self.covered.is_none() && self.usable_entries().is_empty()
    }

    /// The last entry that the node can prove to have had.
    pub fn usable_end(&self) -> Option<LogId> {
        self.usable_entries().last().copied().or(self.covered)
    }

    /// What cannot be read of this log. An earlier repair may have lost more.
    fn missing(&self) -> Option<LostRecords> {
        let Remains { last, is_last_current, is_vote_current, .. } = self.remains;
        let kept = self.usable_end();
        match last.max(kept) {
            _ if !is_last_current => Some(LostRecords::EVERYTHING),
            last if !is_vote_current => Some(LostRecords::Vote { last }),
            Some(last) if Some(last) > kept => Some(LostRecords::Entries { last }),
            _ => None,
        }
    }

    /// Whether a replacement would have all records of this log that the node still needs.
    pub fn is_complete(&self) -> bool {
        self.missing().is_none()
    }

    /// What a replacement would lack.
    pub fn lost(&self) -> Option<LostRecords> {
        self.missing().into_iter().chain(self.lost_before).reduce(LostRecords::and)
    }

    /// The term of the last readable vote.
    pub fn term(&self) -> Term {
        self.remains.vote.map_or_default(|vote| vote.term)
    }

    /// A leader believes that the node still has the entries that it has acknowledged. A higher term ends that.
    fn new_vote(&self, lost: Option<LostRecords>) -> Vote {
        let newest = self.covered.max(self.remains.entries.keys().next_back().copied());
        let term = newest.map(|id| id.term).max(self.remains.vote.map(|vote| vote.term)).unwrap_or_default();
        let without_candidate = |term| Vote { term, voted_for: None, committed: false };
        match lost {
            Some(LostRecords::Entries { .. }) => without_candidate(Term::new(term.get() + 1)),
            _ => self.remains.vote.filter(|vote| vote.term == term).unwrap_or(without_candidate(term)),
        }
    }

    /// Replaces the directory of the log. Returns what the new log lacks. If the replacement is not complete, the old
    /// log is set aside, and the call fails if another one is there already.
    pub fn replace(&self, options: LogOptions) -> Result<Option<LostRecords>, LogError> {
        let LogDir { files, dir, group } = &self.log_dir;
        finish_replacement(&**files, dir)?;
        let must_keep = !self.is_complete()
            && !SafetyRule::KeptLogs.is_disabled()
            && !SafetyRule::LostEntries.is_disabled();
        if must_keep && exists(&**files, &aside_dir(dir))? {
            return Err(LogError::RepairUnfinished { path: dir.clone(), aside: aside_dir(dir) });
        }
        let lost = self.lost();
        let unfinished = dir.with_extension(UNFINISHED);
        let options = LogOptions { wait_when_full: false, reserve_bytes: 0, ..options };
        let log = Log::open(files.clone(), &unfinished, *group, options)?;
        self.fill(log, &self.usable_entries(), self.new_vote(lost))?;
        if let Some(lost) = lost.filter(|_| !SafetyRule::LostEntries.is_disabled()) {
            lost.write(&**files, &unfinished)?;
        }
        rename(&**files, &unfinished, &dir.with_extension(NEW))?;
        if exists(&**files, dir)? {
            rename(&**files, dir, &dir.with_extension(if must_keep { ASIDE } else { OLD }))?;
        }
        finish_replacement(&**files, dir)?;
        Ok(lost)
    }

    fn fill(&self, log: Log, ids: &[LogId], vote: Vote) -> Result<(), LogError> {
        let (sender, results) = mpsc::channel();
        let done = || -> LogCallback {
            let sender = sender.clone();
            Box::new(move |result| drop(sender.send(result)))
        };
        let wait = || results.recv().unwrap_or(Err(LogError::Closed));
        if let Some(covered) = self.covered {
            log.purge(covered, done());
            wait()?;
        }
        let mut ids = ids.iter();
        loop {
            log.append(self.read_batch(&mut ids)?, done())?;
            // In a simulation, this call also writes the entries.
            log.save_vote(vote, done());
            wait().and(wait())?;
            if ids.len() == 0 {
                log.save_committed(self.remains.committed);
                return log.close();
            }
        }
    }
}

fn rename(files: &dyn Files, from: &Path, to: &Path) -> Result<(), LogError> {
    files.rename(from, to).and_then(|()| sync_parent(files, to)).map_err(LogError::io("renaming", from))
}

fn exists(files: &dyn Files, path: &Path) -> Result<bool, LogError> {
    files.exists(path).map_err(LogError::io("looking for", path))
}

/// Where a log stays while its replacement lacks records.
pub fn aside_dir(dir: &Path) -> PathBuf {
    dir.with_extension(ASIDE)
}

/// Removes the log that was set aside, if there is one. The caller must know that its records are no longer needed.
pub fn remove_aside(files: &dyn Files, dir: &Path) -> Result<(), LogError> {
    let (aside, old) = (aside_dir(dir), dir.with_extension(OLD));
    remove_if_exists(files, &LogEnd::path(&aside))?;
    remove_dir(files, &old)?;
    if exists(files, &aside)? {
        // A part of a log must not be mistaken for all of it.
        rename(files, &aside, &old)?;
    }
    remove_dir(files, &old)
}

fn remove_dir(files: &dyn Files, dir: &Path) -> Result<(), LogError> {
    if !exists(files, dir)? {
        return Ok(());
    }
    files.remove_dir_all(dir).and_then(|()| sync_parent(files, dir)).map_err(LogError::io("removing", dir))
}

/// Completes or undoes a replacement of the log that was interrupted.
pub fn finish_replacement(files: &dyn Files, dir: &Path) -> Result<(), LogError> {
    let [unfinished, new, old] = [UNFINISHED, NEW, OLD].map(|extension| dir.with_extension(extension));
    if unfinished == dir {
        return Ok(());
    }
    if exists(files, &new)? && !exists(files, dir)? {
        let (end, aside) = (LogEnd::path(dir), aside_dir(dir));
        if exists(files, &aside)? && !exists(files, &old)? && exists(files, &end)? {
            rename(files, &end, &LogEnd::path(&aside))?;
        }
        rename(files, &new, dir)?;
    }
    [unfinished, new, old].iter().try_for_each(|leftover| remove_dir(files, leftover))
}
