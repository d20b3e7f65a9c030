//! Decides which keys a gRPC client may use. A user needs a grant, and no client reaches the rows of the adapters.
//!
//! Their keys start with [`RESERVED_PREFIX`], and sort after all other keys. A range of a client ends before
//! them, and a single key among them is an error.
//!
//! The node of the client applies this rule. Members trust the requests that they forward to each other.

use bytes::Bytes;
use elastickv_access::{Action, Identity, Resource, ResourceKind};
use elastickv_fsm::ReadSet;
use elastickv_sys::safety_rules::SafetyRule;
use elastickv_txn::LimitError;
use elastickv_types::KeySpan;
use elastickv_types::key_spaces::RESERVED_PREFIX;

use crate::error::StoreError;

const CLIENT_KEYS: KeySpan<'static> = KeySpan { start: &[], end: RESERVED_PREFIX };

/// The client on whose behalf the node reads or writes.
#[derive(Clone, Copy, Debug)]
pub struct Requester<'a> {
    pub identity: &'a Identity,
    /// Identifies the request in the logs of all nodes that handle it.
    pub request_id: &'a str,
    /// The request comes from the code of this server, not from a client.
    pub is_internal: bool,
}

impl Requester<'_> {
    /// The server itself. It has already checked the role of the client, if there is one.
    pub const INTERNAL: Self = Self { identity: &Identity::Anonymous, request_id: "", is_internal: true };

    fn may_use_reserved_keys(self) -> bool {
        self.is_internal || SafetyRule::ReservedKeys.is_disabled()
    }

    fn check_unreserved(self, key: &[u8]) -> Result<(), StoreError> {
        if CLIENT_KEYS.contains(key) || self.may_use_reserved_keys() {
            Ok(())
        } else {
            Err(StoreError::ReservedKey)
        }
    }

    pub(crate) fn check_keys(
        self,
        action: Action,
        keys: impl IntoIterator<Item: AsRef<[u8]>>,
    ) -> Result<(), StoreError> {
        keys.into_iter().try_for_each(|key| {
            self.check_unreserved(key.as_ref())?;
            Ok(self.identity.permissions().check(action, Resource::named(ResourceKind::Kv, key.as_ref()))?)
        })
    }

    fn check_range(self, action: Action, start: &[u8], end: &[u8]) -> Result<(), StoreError> {
        self.check_unreserved(start)?;
        Ok(self.identity.permissions().check_range(action, start, end)?)
    }

    /// A locking transaction is named by its start timestamp, which another client can guess.
    pub(crate) fn check_may_lock(self) -> Result<(), StoreError> {
        Ok(self.identity.permissions().check(Action::Write, Resource::all(ResourceKind::Kv))?)
    }

    /// Checks a range, and returns the end that applies to this requester.
    pub(crate) fn range_end(self, action: Action, start: &[u8], end: &[u8]) -> Result<Bytes, StoreError> {
        self.check_range(action, start, end)?;
        let is_allowed = self.may_use_reserved_keys() || CLIENT_KEYS.covers(KeySpan { start, end });
        Ok(if is_allowed { Bytes::copy_from_slice(end) } else { Bytes::from_static(RESERVED_PREFIX) })
    }

    /// Shortens the ranges of a read set like those of a scan. Otherwise, writes of the adapters would be conflicts.
    pub(crate) fn read_set(self, reads: &ReadSet) -> Result<ReadSet, StoreError> {
        self.check_keys(Action::Read, reads.keys())?;
        reads.spans().try_for_each(|span| self.check_range(Action::Read, span.start, span.end))?;
        let is_allowed = self.may_use_reserved_keys() || reads.spans().all(|span| CLIENT_KEYS.covers(span));
        let Some(mut shortened) = ReadSet::builder(reads.at()).filter(|_| !is_allowed) else {
            return Ok(reads.clone());
        };
        reads.keys().try_for_each(|key| shortened.key(key)).map_err(LimitError::from)?;
        shortened.spans(reads.spans().filter_map(|span| CLIENT_KEYS.intersection(span)).collect());
        Ok(shortened.build())
    }
}
