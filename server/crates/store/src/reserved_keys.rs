//! Keeps clients away from the rows of the adapters, whose keys start with [`RESERVED_PREFIX`].
//!
//! These keys sort after all other keys. So a range of a client ends before them, and a key among them is an error.
//! The node of the client applies this rule. Members trust the requests that they forward to each other.

use bytes::Bytes;
use elastickv_fsm::{KeySpan, ReadSet};
use elastickv_sys::safety_rules::SafetyRule;
use elastickv_txn::LimitError;
use elastickv_types::key_spaces::RESERVED_PREFIX;

use crate::{Requester, StoreError};

const CLIENT_KEYS: KeySpan<'static> = KeySpan { start: &[], end: RESERVED_PREFIX };

impl Requester<'_> {
    fn may_use_reserved_keys(self) -> bool {
        self.is_internal || SafetyRule::ReservedKeys.is_disabled()
    }

    pub(crate) fn check_keys(self, keys: impl IntoIterator<Item: AsRef<[u8]>>) -> Result<(), StoreError> {
        if self.may_use_reserved_keys() || keys.into_iter().all(|key| CLIENT_KEYS.contains(key.as_ref())) {
            return Ok(());
        }
        Err(StoreError::ReservedKey)
    }

    /// Checks the start of a range, and returns the end that applies to this requester.
    pub(crate) fn range_end(self, start: &[u8], end: &[u8]) -> Result<Bytes, StoreError> {
        self.check_keys([start])?;
        let is_allowed = self.may_use_reserved_keys() || CLIENT_KEYS.covers(KeySpan { start, end });
        Ok(if is_allowed { Bytes::copy_from_slice(end) } else { Bytes::from_static(RESERVED_PREFIX) })
    }

    /// Shortens the ranges of a read set like those of a scan. Otherwise, writes of the adapters would be conflicts.
    pub(crate) fn read_set(self, reads: &ReadSet) -> Result<ReadSet, StoreError> {
        self.check_keys(reads.keys().chain(reads.spans().map(|span| span.start)))?;
        let is_allowed = self.may_use_reserved_keys() || reads.spans().all(|span| CLIENT_KEYS.covers(span));
        let Some(mut shortened) = ReadSet::builder(reads.at()).filter(|_| !is_allowed) else {
            return Ok(reads.clone());
        };
        reads.keys().try_for_each(|key| shortened.key(key)).map_err(LimitError::from)?;
        shortened.spans(reads.spans().filter_map(|span| CLIENT_KEYS.intersection(span)).collect());
        Ok(shortened.build())
    }
}
