//! A hash over the data that users can see, to compare replicas.
//!
//! The digest must be equal on all replicas, so it ignores three differences:
//!
//! - Each replica encrypts its own rows. So the digest covers the decrypted rows.
//! - Writes may continue during a comparison. So the digest covers only commits up to a given timestamp.
//! - Replicas collect garbage at different times. So the digest covers only the versions that are visible at
//!   or after the oldest readable timestamp. Garbage collection never removes these versions.

use bytes::Bytes;
use elastickv_engine::Direction;
use elastickv_types::{Span, SpanSet, Timestamp};
use sha2::{Digest as _, Sha256};

use crate::key_iter::RawRow;
use crate::row_reader::{RowReader, hides};
use crate::{Result, RowKey};

/// The hash, and the numbers of rows and distinct keys that it covers.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RowsDigest {
    pub hash: [u8; 32],
    pub rows: u64,
    pub keys: u64,
}

impl RowReader<'_> {
    pub fn digest(&self, up_to: Timestamp) -> Result<RowsDigest> {
        self.digest_of(&SpanSet::all(), up_to)
    }

    pub fn digest_of(&self, spans: &SpanSet, up_to: Timestamp) -> Result<RowsDigest> {
        Ok(self.digest_of_first(spans, up_to, usize::MAX)?.0)
    }

    /// Stops after about `bytes` of hashed data, and then also returns the next key. So replicas with equal data stop
    /// at the same key, whatever garbage they have.
    pub fn digest_of_first(
        &self,
        spans: &SpanSet,
        up_to: Timestamp,
        bytes: usize,
    ) -> Result<(RowsDigest, Option<Bytes>)> {
        self.check_retained(up_to)?;
        let mut hashed_bytes = 0;
        let mut next_key = None;
        let (mut hash, mut rows, mut keys) = (Sha256::new(), 0, 0);
        let mut last_key: Option<Bytes> = None;
        // After a version at or below `oldest`, the remaining versions of the same key are garbage. This variable holds
        // that key.
        let mut resolved_key: Option<Bytes> = None;
        let rows_of = |span: &Span| {
            self.view.range(self.keyspace, RowKey::range(&span.start, &span.end), Direction::Forward)
        };
        for pair in spans.iter().map(rows_of).collect::<Result<Vec<_>, _>>()?.into_iter().flatten() {
            let (raw_key, value) = pair?;
            let row = RawRow::new(self, raw_key, value)?;
            if row.commit_ts > up_to || resolved_key.as_ref() == Some(&row.head) {
                continue;
            }
            let decrypted = self.cipher.decrypt(&row.raw_key, row.value.clone())?;
            if row.commit_ts <= self.oldest {
                resolved_key = Some(row.head.clone());
                if hides(&decrypted, self.oldest) {
                    continue;
                }
            }
            let user_key = self.decode(&row.raw_key)?.user_key;
            let is_new_key = last_key.as_ref() != Some(&row.head);
            if is_new_key && hashed_bytes >= bytes {
                next_key = Some(user_key);
                break;
            }
            hashed_bytes += row.raw_key.len() + decrypted.body.len();
            for part in [&user_key, &decrypted.body] {
                hash.update((part.len() as u64).to_be_bytes());
                hash.update(part);
            }
            hash.update(row.commit_ts.get().to_be_bytes());
            hash.update([u8::from(decrypted.tombstone)]);
            hash.update(decrypted.expire_at.to_be_bytes());
            rows += 1;
            keys += u64::from(is_new_key);
            last_key = Some(row.head);
        }
        Ok((RowsDigest { hash: hash.finalize().into(), rows, keys }, next_key))
    }
}
