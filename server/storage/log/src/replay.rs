//! Replays the records of a log in order and keeps the resulting state.

use std::sync::Arc;

use elastickv_types::{LogId, LogIndex};

use crate::format::body::ENTRY_BYTES;
use crate::format::{LogMetadata, LogRecord, OpeningRecord, SegmentId, Seq};
use crate::index::{EntryIndex, EntryLocation, EntrySlot};
use crate::scan::ScannedRecord;
use crate::segment::{Segment, UsedSegment};
use crate::{LogDamage, LogError, Vote};

#[derive(Debug, Default)]
pub(crate) struct LogReplay {
    pub index: EntryIndex,
    pub vote: Option<Vote>,
    pub committed: Option<LogId>,
    /// Every segment whose opening record was read.
    pub segments: Vec<ReplayedSegment>,
}

#[derive(Debug)]
pub(crate) struct ReplayedSegment {
    pub used: UsedSegment,
    /// The id of the next segment, if this segment is closed.
    pub closed: Option<SegmentId>,
}

impl LogReplay {
    pub(crate) fn metadata(&self) -> LogMetadata {
        LogMetadata {
            purged: self.index.purged(),
            last: self.index.last(),
            committed: self.committed,
            vote: self.vote,
        }
    }

    pub(crate) fn apply(&mut self, segment: &Arc<Segment>, found: &ScannedRecord) -> Result<(), LogError> {
        let opened = self.segments.last().is_some_and(|last| last.used.segment.seq == segment.seq);
        let outcome = match found.record {
            LogRecord::Open(opening) if !opened => self.open(segment, &opening),
            LogRecord::Open(_) => Err(LogDamage::Opening),
            _ if !opened => Err(LogDamage::Opening),
            LogRecord::Entry(id) => self.entry(segment, found, id),
            LogRecord::Truncate(kept) => self.truncate(kept),
            LogRecord::Purge(upto) => self.purge(upto),
            LogRecord::Vote(vote) => {
                self.vote = Some(vote);
                Ok(())
            }
            LogRecord::Mark(committed) => {
                self.committed = committed;
                Ok(())
            }
            LogRecord::Close(next) => {
                if let Some(current) = self.segments.last_mut() {
                    current.closed = Some(next);
                }
                Ok(())
            }
        };
        outcome.map_err(|reason| segment.damaged(found.at, reason))
    }

    fn open(&mut self, segment: &Arc<Segment>, opening: &OpeningRecord) -> Result<(), LogDamage> {
        let metadata = opening.metadata;
        // The opening record may contain a newer committed id than the records before it.
        let follows = metadata == LogMetadata { committed: metadata.committed, ..self.metadata() };
        match self.segments.last() {
            Some(before) if opening.previous != Some(before.used.segment.id) => {
                return Err(LogDamage::BrokenChain);
            }
            Some(_) if !follows => return Err(LogDamage::MetadataMismatch),
            None if segment.seq == Seq::FIRST && (opening.previous.is_some() || !follows) => {
                return Err(LogDamage::MetadataMismatch);
            }
            None if segment.seq != Seq::FIRST => {
                if opening.previous.is_none()
                    || LogIndex::after(metadata.purged) > LogIndex::after(metadata.last)
                {
                    return Err(LogDamage::MetadataMismatch);
                }
                self.index = EntryIndex::starting_after(&metadata);
                self.vote = metadata.vote;
            }
            Some(_) | None => {}
        }
        self.committed = metadata.committed;
        self.segments.push(ReplayedSegment { used: UsedSegment::blank(Arc::clone(segment)), closed: None });
        Ok(())
    }

    fn entry(&mut self, segment: &Segment, found: &ScannedRecord, id: LogId) -> Result<(), LogDamage> {
        if id.index != self.index.next_index() {
            return Err(LogDamage::OutOfOrder);
        }
        let location =
            EntryLocation { seq: segment.seq, at: found.at, payload: found.body - ENTRY_BYTES as u32 };
        self.index.push(id, EntrySlot::Written(location));
        if let Some(current) = self.segments.last_mut() {
            current.used.add_entry(id.index);
        }
        Ok(())
    }

    fn truncate(&mut self, kept: Option<LogId>) -> Result<(), LogDamage> {
        let next = LogIndex::after(kept);
        let known = kept.and_then(|kept| self.index.id_at(kept.index));
        if next >= self.index.next_index() || next < self.index.first_index() {
            return Err(LogDamage::OutOfOrder);
        }
        // `known` is `None` if the segment of the entry has been removed.
        if known.is_some() && known != kept {
            return Err(LogDamage::OutOfOrder);
        }
        self.index.truncate(kept);
        self.segments.iter_mut().for_each(|replayed| replayed.used.truncate(kept));
        Ok(())
    }

    fn purge(&mut self, upto: LogId) -> Result<(), LogDamage> {
        if upto.index < self.index.first_index() {
            return Err(LogDamage::OutOfOrder);
        }
        self.index.purge(upto);
        Ok(())
    }
}
