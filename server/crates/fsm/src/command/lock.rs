//! Two-phase transactions. The first phase locks keys and stores their new values. The second phase commits
//! or rolls back all these values.
//!
//! ```text
//! PreWrite    fixed64 at = 1 · fixed64 start_ts = 2 · fixed64 expires_at = 3 · repeated Mutation mutations = 6
//! Resolve     fixed64 at = 1 · fixed64 start_ts = 2 · bool commit = 3 · repeated bytes keys = 4 (not empty)
//! ```
//!
//! These commands use a hand-written codec, like write batches ([`write`](super::write)).

use bytes::{Bytes, BytesMut};
use elastickv_types::Timestamp;

use super::{EmptyKey, Mutations, UnixMillis, read_set};
use crate::decode_fields::{DecodeError, FieldReader};
use crate::encode_fields::put_fixed64;

/// Opcode 10: locks keys for the transaction that started at `start_ts`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PreWriteCommand {
    /// Time of the request according to the leader's clock.
    pub at: Timestamp,
    pub start_ts: Timestamp,
    /// Expiry time of the locks. After this time, any conflicting write may roll back the whole transaction.
    pub expires_at: UnixMillis,
    pub mutations: Mutations,
}

impl PreWriteCommand {
    pub(crate) fn put(&self, out: &mut BytesMut) {
        put_fixed64(1, self.at.get(), out);
        put_fixed64(2, self.start_ts.get(), out);
        put_fixed64(3, self.expires_at.get(), out);
        out.extend_from_slice(&self.mutations.0);
    }

    pub(crate) fn read(raw: &Bytes) -> Result<Self, DecodeError> {
        let mut fields = FieldReader::new(raw);
        let (at, start_ts, expires_at) = (fields.fixed64(1)?, fields.fixed64(2)?, fields.fixed64(3)?);
        Mutations::check(fields.rest())?;
        Ok(Self {
            at: Timestamp::from_u64(at),
            start_ts: Timestamp::from_u64(start_ts),
            expires_at: UnixMillis::new(expires_at),
            mutations: Mutations(raw.slice_ref(fields.rest())),
        })
    }
}

/// Opcode 11: commits or rolls back a transaction.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ResolveCommand {
    pub start_ts: Timestamp,
    /// Time of the request according to the leader's clock. For a commit, this is the commit timestamp.
    pub at: Timestamp,
    pub commit: bool,
    /// The transaction must hold a lock on each of these keys. Otherwise the commit is rejected.
    pub keys: KeyList,
}

impl ResolveCommand {
    pub(crate) fn put(&self, out: &mut BytesMut) {
        put_fixed64(1, self.at.get(), out);
        put_fixed64(2, self.start_ts.get(), out);
        if self.commit {
            prost::encoding::bool::encode(3, &true, out);
        }
        out.extend_from_slice(&self.keys.0);
    }

    pub(crate) fn read(raw: &Bytes) -> Result<Self, DecodeError> {
        let mut fields = FieldReader::new(raw);
        let (at, start_ts, commit) = (fields.fixed64(1)?, fields.fixed64(2)?, fields.flag(3)?);
        read_set::check_keys(fields.rest())?;
        Ok(Self {
            start_ts: Timestamp::from_u64(start_ts),
            at: Timestamp::from_u64(at),
            commit,
            keys: KeyList(raw.slice_ref(fields.rest())),
        })
    }
}

/// A list of non-empty keys in encoded form.
#[derive(Clone, PartialEq, Eq, Default, derive_more::Debug)]
// The debug output omits keys, because they are user data.
#[debug("KeyList({})", self.iter().count())]
pub struct KeyList(Bytes);

crate::serialized::encoded_list!(KeyList, read_set::check_keys);

impl KeyList {
    pub fn of<'a>(keys: impl IntoIterator<Item = &'a [u8]>) -> Result<Self, EmptyKey> {
        let mut list = BytesMut::new();
        keys.into_iter().try_for_each(|key| read_set::put_key(key, &mut list))?;
        Ok(Self(list.freeze()))
    }

    /// Returns a slice that shares the list's memory.
    pub(crate) fn part(&self, key: &[u8]) -> Bytes {
        self.0.slice_ref(key)
    }

    pub fn iter(&self) -> impl Iterator<Item = &[u8]> {
        read_set::keys(&self.0)
    }
}
