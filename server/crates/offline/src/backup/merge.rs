//! Merges the parts of a distributed backup into the content of one group.

use std::collections::BTreeMap;

use bytes::Bytes;
use elastickv_fsm::{
    CommitPosition, GroupState, RequestTable, SnapshotHead, SnapshotReader, SnapshotRows, SnapshotSection,
    SnapshotWriter, request_created_at,
};
use elastickv_mvcc::RowKey;
use elastickv_types::{GroupId, LogIndex, RequestId, Span, Timestamp};

use super::verify::Backup;
use super::{BackupError, unreadable};
use crate::rate_limiter::ReadMeter;

/// Reads all parts side by side. Keeps the request results, and one section of rows per part, in memory.
pub struct MergedParts<'a> {
    backup: &'a Backup,
    read_ts: Timestamp,
    sources: Vec<(Span, GroupId)>,
    parts: BTreeMap<GroupId, PartReader>,
    requests: BTreeMap<RequestId, CommitPosition>,
}

struct PartReader {
    reader: SnapshotReader,
    rows: Option<SnapshotRows>,
    /// A row that was read, but is after the span that was being copied.
    pending: Option<(Bytes, Bytes)>,
}

impl<'a> MergedParts<'a> {
    /// Also changes the timestamps in `state`, so that they are valid for the merged content.
    pub fn open(
        backup: &'a Backup,
        read_ts: Timestamp,
        state: &mut GroupState,
        meter: &mut ReadMeter<'_>,
    ) -> Result<Self, BackupError> {
        let (sources, parts, requests) = (backup.sources()?, BTreeMap::new(), BTreeMap::new());
        let mut merged = Self { backup, read_ts, sources, parts, requests };
        (state.last_commit_ts, state.oldest) = (read_ts, Timestamp::ZERO);
        state.ceiling = state.ceiling.max(read_ts);
        // The locks and outcomes of locking transactions are dropped, so no earlier transaction may continue.
        state.transaction_horizon = Some(read_ts);
        for facts in &backup.manifest.groups {
            let group = facts.group_id;
            let reader = SnapshotReader::open(&*backup.files, &backup.dir.join(&facts.file), group)?;
            let part_state = &reader.head().applied.state;
            state.ceiling = state.ceiling.max(part_state.ceiling);
            state.horizon = state.horizon.max(part_state.horizon);
            if merged.sources.iter().any(|(_, source)| *source == group) {
                state.oldest = state.oldest.max(part_state.oldest);
            }
            let part = merged.read_requests(reader, meter)?;
            merged.parts.insert(group, part);
            while merged.requests.len() > RequestTable::MAX_LEN {
                let evicted = merged.requests.pop_first().and_then(|(id, _)| request_created_at(&id));
                state.horizon = state.horizon.max(evicted);
            }
        }
        Ok(merged)
    }

    /// Reads a part up to its first rows.
    fn read_requests(
        &mut self,
        reader: SnapshotReader,
        meter: &mut ReadMeter<'_>,
    ) -> Result<PartReader, BackupError> {
        let mut part = PartReader { reader, rows: None, pending: None };
        part.rows = loop {
            match meter.next_section(&mut part.reader)? {
                Some(SnapshotSection::Requests(found)) => {
                    let read_ts = self.read_ts;
                    self.requests.extend(found.into_iter().filter(|(_, first)| first.commit_ts <= read_ts));
                }
                Some(SnapshotSection::Transactions(_) | SnapshotSection::Locks(_)) => {}
                Some(SnapshotSection::Rows(rows)) => break Some(rows),
                None => break None,
            }
        };
        Ok(part)
    }

    pub fn write(
        mut self,
        head: &SnapshotHead,
        writer: &mut SnapshotWriter,
        meter: &mut ReadMeter<'_>,
    ) -> Result<(), BackupError> {
        // The indexes are from other logs. A client must not wait for an index that the new log does not have.
        let index = LogIndex::of(head.applied.last);
        for (request, first) in &self.requests {
            writer.request(request, CommitPosition { index, ..*first })?;
        }
        let invalid = |reason| unreadable(&self.backup.dir, format!("a row key is invalid: {reason}"));
        for (span, group) in &self.sources {
            let Some(part) = self.parts.get_mut(group) else { continue };
            while let Some((key, value)) = part.next_row(meter)? {
                let RowKey { user_key, commit_ts } = RowKey::decode(&key).map_err(invalid)?;
                if !span.end.is_empty() && user_key >= span.end {
                    part.pending = Some((key, value));
                    break;
                }
                if user_key >= span.start && commit_ts <= self.read_ts {
                    writer.row(&key, &value)?;
                }
            }
        }
        Ok(())
    }
}

impl PartReader {
    fn next_row(&mut self, meter: &mut ReadMeter<'_>) -> Result<Option<(Bytes, Bytes)>, BackupError> {
        while let Some(rows) = &mut self.rows {
            if let Some(row) = self.pending.take().or_else(|| rows.next()) {
                return Ok(Some(row));
            }
            self.rows = match meter.next_section(&mut self.reader)? {
                Some(SnapshotSection::Rows(rows)) => Some(rows),
                _ => None,
            };
        }
        Ok(None)
    }
}
