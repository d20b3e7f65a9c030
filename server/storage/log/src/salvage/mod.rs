//! Builds a new log from the remains of a damaged one, and from the entries of other members (ADR 107).
//!
//! The new log begins after the entry `covered`, which the store or a snapshot has. It is written to `log.new`. Then
//! `log` is renamed to `log.old`, and `log.new` takes its place.

mod scan;

use std::collections::BTreeSet;
use std::iter::successors;
use std::path::Path;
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
use crate::segment::Segment;
use crate::{Log, LogCallback, LogEnd, LogEntry, LogError, LogOptions, LostRecords, Vote};

const NEW: &str = "new";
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
    /// Reads all segments, and changes nothing. `is_outdated` says that records are missing without a trace.
    pub fn read(
        files: SharedFiles,
        dir: &Path,
        group: GroupId,
        covered: Option<LogId>,
        is_outdated: bool,
    ) -> Result<Self, LogError> {
        let log_dir = LogDir { files, dir: dir.to_owned(), group };
        let end = LogEnd::read(&*log_dir.files, dir)?;
        let mut remains = Remains::read(&log_dir, end)?;
        remains.is_vote_current &= !is_outdated;
        remains.is_last_current &= !is_outdated;
        let is_newest = |end: &LogEnd| {
            remains.vote.is_none_or(|vote| vote.term <= end.vote.term)
                && covered.max(remains.last) <= Some(end.last)
        };
        if let Some(end) = end.filter(|end| end.is_final).filter(is_newest) {
            remains.set_vote(Some(end.vote));
            remains.set_last(Some(end.last));
        }
        let lost_before = LostRecords::read(&*log_dir.files, dir)?;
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
    fn usable_entries(&self) -> Vec<LogId> {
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

    fn lost(&self, kept: Option<LogId>) -> Option<LostRecords> {
        let Remains { last, is_last_current, is_vote_current, .. } = self.remains;
        let lost = match last.max(kept) {
            _ if !is_last_current => Some(LostRecords::EVERYTHING),
            last if !is_vote_current => Some(LostRecords::Vote { last }),
            Some(last) if Some(last) > kept => Some(LostRecords::Entries { last }),
            _ => None,
        };
        lost.into_iter().chain(self.lost_before).reduce(LostRecords::and)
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

    /// Replaces the directory of the log. Returns what the new log lacks.
    pub fn replace(&self, options: LogOptions) -> Result<Option<LostRecords>, LogError> {
        let LogDir { files, dir, group } = &self.log_dir;
        finish_replacement(&**files, dir)?;
        let usable = self.usable_entries();
        let lost = self.lost(usable.last().copied().or(self.covered));
        let new_dir = dir.with_extension(NEW);
        let options = LogOptions { wait_when_full: false, reserve_bytes: 0, ..options };
        self.fill(Log::open(files.clone(), &new_dir, *group, options)?, &usable, self.new_vote(lost))?;
        if let Some(lost) = lost.filter(|_| !SafetyRule::LostEntries.is_disabled()) {
            lost.write(&**files, &new_dir)?;
        }
        rename(&**files, dir, &dir.with_extension(OLD))?;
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
            let mut batch = Vec::new();
            let mut bytes = 0;
            while bytes < BATCH_BYTES
                && let Some(id) = ids.next()
            {
                let entry = self.read_entry(*id)?;
                bytes += entry.payload.len();
                batch.push(entry);
            }
            log.append(batch, done())?;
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

/// Completes or undoes a replacement of the log that was interrupted.
pub(crate) fn finish_replacement(files: &dyn Files, dir: &Path) -> Result<(), LogError> {
    let exists = |path: &Path| files.exists(path).map_err(LogError::io("looking for", path));
    let [new, old] = [NEW, OLD].map(|extension| dir.with_extension(extension));
    if new == dir {
        return Ok(());
    }
    if exists(&new)? && exists(&old)? && !exists(dir)? {
        rename(files, &new, dir)?;
    }
    for leftover in [new, old] {
        if exists(&leftover)? {
            let removed = files.remove_dir_all(&leftover).and_then(|()| sync_parent(files, dir));
            removed.map_err(LogError::io("removing", &leftover))?;
        }
    }
    Ok(())
}
