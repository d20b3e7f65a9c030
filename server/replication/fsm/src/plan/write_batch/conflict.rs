//! Detects write conflicts: a write is rejected if its read set has changed.
//!
//! The check looks only at the commit timestamps of rows. So it decrypts no values and needs no clock. Garbage
//! collection does not affect the check: it never removes a version that is newer than a valid read timestamp.

use bytes::Bytes;
use elastickv_mvcc::RowError;
use elastickv_types::Timestamp;

use super::BatchPlanner;
use crate::command::{KeySpan, Mutations, ReadSet};
use crate::plan::committed_data::{ChangedKey, UnwrittenVersions, smaller_key};
use crate::plan::transaction::check_access;
use crate::state::{PlannedAction, WriteRejection};

impl BatchPlanner<'_> {
    pub(super) fn check_reads_and_predecessors(
        &mut self,
        reads: &ReadSet,
    ) -> Result<Result<(), WriteRejection>, RowError> {
        for predecessor in reads.predecessors() {
            let Some(position) = self.commit_position(&predecessor.request) else {
                return Ok(Err(WriteRejection::Conflict { key: Bytes::new(), commit_ts: reads.at() }));
            };
            let its_reads = predecessor.reads(position.commit_ts);
            let access = check_access(self.state, Some(&its_reads), &Mutations::default());
            if let Err(rejection) = access.and(self.check_reads(&its_reads)?) {
                return Ok(Err(rejection));
            }
        }
        self.check_reads(reads)
    }

    fn check_reads(&mut self, reads: &ReadSet) -> Result<Result<(), WriteRejection>, RowError> {
        let read_ts = reads.at();
        if read_ts < self.oldest {
            return Ok(Err(WriteRejection::ReadTimestampCompacted { asked: read_ts, oldest: self.oldest }));
        }
        if self.last <= read_ts {
            // Nothing was committed after the read.
            return Ok(Ok(()));
        }
        let mut changed: Option<ChangedKey> = None;
        for key in reads.keys() {
            if changed.as_ref().is_none_or(|(smallest, _)| key < &smallest[..])
                && let Some(commit_ts) = self.newer(key, read_ts)?
            {
                changed = Some((Bytes::copy_from_slice(key), commit_ts));
            }
        }
        for span in reads.spans() {
            changed = smaller_key(changed, self.first_newer(span, read_ts)?);
        }
        Ok(changed.map_or(Ok(()), |(key, commit_ts)| Err(WriteRejection::Conflict { key, commit_ts })))
    }

    fn newer(&mut self, key: &[u8], than: Timestamp) -> Result<Option<Timestamp>, RowError> {
        let unwritten = self.unwritten().newer(key, than);
        // Versions from this entry are newer than all stored versions.
        if unwritten.is_some() { Ok(unwritten) } else { self.data.newer(key, than) }
    }

    fn first_newer(&mut self, span: KeySpan<'_>, than: Timestamp) -> Result<Option<ChangedKey>, RowError> {
        let unwritten = self.unwritten().first_newer(span, than);
        Ok(smaller_key(unwritten, self.data.first_newer(span, than)?))
    }

    fn unwritten(&mut self) -> &UnwrittenVersions {
        self.unwritten.get_or_insert_with(|| {
            let mut unwritten = UnwrittenVersions::default();
            for action in &self.actions {
                if let PlannedAction::PutRows { commit_ts, mutations } = action {
                    unwritten.add_all(mutations, *commit_ts);
                }
            }
            unwritten
        })
    }
}
