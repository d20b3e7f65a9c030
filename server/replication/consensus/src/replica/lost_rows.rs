//! Rows whose values this replica has lost to damage (ADR 93). A row key has the same value on all replicas.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use elastickv_engine::{Batch, LOST_VALUE};
use elastickv_fsm::AppliedState;
use elastickv_mvcc::expiry::NEVER;
use elastickv_mvcc::{
    DecryptedRow, ReadPins, RowCipher, RowDraft, RowError, RowKey, RowReplacement, SharedRowCipher,
};
use elastickv_sys::task;
use elastickv_types::key_spaces::container_of;
use elastickv_types::{LogIndex, Timestamp};
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;

use super::Replica;

/// How long a read waits for the copy of a row.
const COPY_TIMEOUT: Duration = Duration::from_secs(2);
const RESPONSE_BYTES: usize = 1 << 20;
const MAX_SAMPLE_KEYS: usize = 10;
const MAX_SAMPLE_CONTAINERS: usize = 200;

/// What another replica knows about a row.
#[derive(Clone, derive_more::Debug, Serialize, Deserialize)]
pub enum CopiedRow {
    #[debug("Intact")]
    Intact(Bytes),
    /// Garbage collection has removed the row. No reader from this timestamp on can see it.
    Collected(Timestamp),
    /// The replica has lost the row too, or lags behind.
    Unknown,
}

/// The result of the last round of repairs.
#[derive(Clone, Default, derive_more::Debug)]
#[debug("LostRows({unrepaired})")]
pub struct LostRows {
    /// Since the start of the process.
    pub repaired: u64,
    /// The current versions for which no replica has sent a copy.
    pub unrepaired: u64,
    /// Whether rows have no copy, but newer versions have replaced all of them.
    pub has_only_old_versions: bool,
    /// The first gRPC keys of the unrepaired rows, and one user key for each table, queue, bucket or Redis database.
    pub keys: Vec<Bytes>,
    /// Whether `keys` omits a gRPC key or one of these resources.
    pub has_more_keys: bool,
}

impl LostRows {
    /// The keys must ascend, so that those of gRPC clients come first.
    pub(crate) fn add_sample(&mut self, key: Bytes) {
        let container = container_of(&key);
        if container.is_some() && container == self.keys.last().and_then(|last| container_of(last)) {
            return;
        }
        let limit = if container.is_some() { MAX_SAMPLE_CONTAINERS } else { MAX_SAMPLE_KEYS };
        if self.keys.len() < limit {
            self.keys.push(key);
        } else {
            self.has_more_keys = true;
        }
    }
}

/// A row key, and the channel for its value.
type WaitingRead = (Bytes, std::sync::mpsc::Sender<Bytes>);
/// Set when the group has started.
pub(crate) type CopyRequests = OnceLock<mpsc::Sender<WaitingRead>>;

/// Uses the copy of another replica in place of a lost value. All readers of rows have a cipher, so none of them needs
/// to know about damage.
#[derive(Debug)]
pub(super) struct CipherWithCopies {
    pub local: SharedRowCipher,
    pub requests: Arc<CopyRequests>,
}

impl CipherWithCopies {
    fn intact(&self, row_key: &[u8], value: Bytes) -> Bytes {
        let Some(requests) = self.requests.get().filter(|_| value == LOST_VALUE) else { return value };
        let (sender, copy) = std::sync::mpsc::channel();
        // If the queue is full, the sender is dropped, and the wait ends at once.
        drop(requests.try_send((Bytes::copy_from_slice(row_key), sender)));
        task::in_place(|| copy.recv_timeout(COPY_TIMEOUT)).unwrap_or(value)
    }
}

impl RowCipher for CipherWithCopies {
    fn encrypt_into(&self, row_key: &[u8], draft: RowDraft<'_>, out: &mut BytesMut) -> Result<(), RowError> {
        self.local.encrypt_into(row_key, draft, out)
    }

    fn decrypt(&self, row_key: &[u8], value: Bytes) -> Result<DecryptedRow, RowError> {
        self.local.decrypt(row_key, self.intact(row_key, value))
    }

    /// A row without any copy travels as a lost row. It must not stop the transfer of the others.
    fn prepare_outgoing(&self, row_key: &[u8], value: Bytes) -> Result<Bytes, RowError> {
        let value = self.intact(row_key, value);
        if value == LOST_VALUE { Ok(value) } else { self.local.prepare_outgoing(row_key, value) }
    }

    fn prepare_incoming(&self, row_key: &[u8], value: Bytes) -> Result<Bytes, RowError> {
        if value == LOST_VALUE { Ok(value) } else { self.local.prepare_incoming(row_key, value) }
    }

    /// The damaged file may still have plaintext.
    fn needs_encryption(&self, value: &Bytes) -> Result<bool, RowError> {
        Ok(value == LOST_VALUE || self.local.needs_encryption(value)?)
    }
}

impl Replica {
    pub fn lost_rows(&self) -> LostRows {
        self.lost_rows.lock().clone()
    }

    /// For a row of a snapshot: the outdated rows of this replica may have the last intact copy.
    pub(crate) fn own_value_if_lost(&self, key: &Bytes, received: Bytes) -> Bytes {
        let own = || {
            let read = self.read_view().ok().filter(|read| read.applied.state.ownership.restore.is_none())?;
            let value = read.view.get(&read.rows, key).ok()?.filter(|value| value != LOST_VALUE)?;
            self.cipher.reencrypt(key, value).ok()
        };
        if received == LOST_VALUE { own().unwrap_or(received) } else { received }
    }

    /// Answers for the first keys. The caller has applied `applied`, and its last move or restore was at `changed`.
    pub(crate) fn copy_rows(
        &self,
        keys: &[Bytes],
        applied: LogIndex,
        changed: LogIndex,
    ) -> Result<Vec<CopiedRow>, RowError> {
        let read = self.read_view()?;
        let state = &read.applied.state;
        // Only moves and restores replace or remove rows that garbage collection would keep.
        let has_same_rows = state.ownership.changed == changed;
        let mut rows = Vec::new();
        let mut bytes = 0;
        for key in keys {
            let is_served = || {
                RowKey::decode(key).is_ok_and(|row| {
                    state.ownership.owned.contains(&row.user_key) && row.commit_ts <= state.oldest
                })
            };
            rows.push(match read.view.get(&read.rows, key)? {
                Some(value) if has_same_rows && value != LOST_VALUE => {
                    bytes += value.len();
                    read.cipher.prepare_outgoing(key, value).map_or(CopiedRow::Unknown, CopiedRow::Intact)
                }
                None if has_same_rows && LogIndex::of(read.applied.last) >= applied && is_served() => {
                    CopiedRow::Collected(state.oldest)
                }
                _ => CopiedRow::Unknown,
            });
            if bytes >= RESPONSE_BYTES {
                break;
            }
        }
        Ok(rows)
    }

    /// Replaces a lost row, and returns whether that was possible. `asked_at` is the state before the copy was requested.
    ///
    /// The row is encrypted again, under the latch. So it obeys the current keys, and a count of rows cannot miss it.
    pub(crate) fn repair_row(
        &self,
        key: &Bytes,
        copy: CopiedRow,
        asked_at: &AppliedState,
        pins: &ReadPins,
    ) -> Result<bool, RowError> {
        let latch = self.latch.hold();
        let applied = self.applied();
        let is_unchanged = applied.generation == asked_at.generation
            && applied.state.ownership.changed == asked_at.state.ownership.changed;
        if !is_unchanged || self.uses_replaced_key() || self.can_write_rows(None).is_err() {
            return Ok(false);
        }
        let repaired = match copy {
            CopiedRow::Intact(value) if value != LOST_VALUE => self.cipher.reencrypt(key, value),
            // The row may hide older versions that this replica still has.
            CopiedRow::Collected(watermark) if pins.raise(applied.state.oldest).get() >= watermark => {
                self.cipher.encrypt(key, RowDraft { tombstone: true, expire_at: NEVER, body: &[] })
            }
            _ => return Ok(false),
        };
        // Another replica may have a copy that is authentic.
        let Ok(new_value) = repaired else { return Ok(false) };
        let replacement =
            RowReplacement { raw_key: key.clone(), old_value: Bytes::from_static(LOST_VALUE), new_value };
        latch.replace(
            &*self.engine,
            &self.keyspaces.rows(applied.generation),
            vec![replacement],
            Batch::default(),
        )?;
        self.lost_rows.lock().repaired += 1;
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use elastickv_types::key_spaces::{DYNAMODB_DATASETS, S3_SHARDS, SQS_SHARDS};

    use super::*;

    #[test]
    fn many_lost_rows_of_one_resource_hide_no_other_resource() {
        for (plain_keys, has_more_keys) in [(MAX_SAMPLE_KEYS, false), (MAX_SAMPLE_KEYS + 1, true)] {
            let mut lost = LostRows::default();
            (0..plain_keys).for_each(|number| lost.add_sample(vec![number as u8].into()));
            for space in [DYNAMODB_DATASETS, S3_SHARDS, SQS_SHARDS] {
                (0..=u8::MAX).for_each(|row| lost.add_sample([space, b"RESOURCE", &[row]].concat().into()));
            }
            assert_eq!((lost.keys.len(), lost.has_more_keys), (MAX_SAMPLE_KEYS + 3, has_more_keys));
        }
    }
}
