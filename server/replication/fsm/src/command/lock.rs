//! Locking transactions. A first command locks keys and stores their new values. A second one commits or rolls back
//! all these values.

use bytes::{Bytes, BytesMut};
use elastickv_types::Timestamp;
use serde::{Deserialize, Serialize};

use super::{EmptyKey, Mutations, UnixMillis, read_set};
use crate::encoding::list::{self, ListReader, encoded_list};

/// Locks keys for the transaction that started at `start_ts`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PreWriteCommand {
    /// Time of the request according to the leader's clock.
    pub at: Timestamp,
    pub start_ts: Timestamp,
    /// Expiry time of the locks. After this time, any conflicting write may roll back the whole transaction.
    pub expires_at: UnixMillis,
    pub mutations: Mutations,
}

/// Commits or rolls back a transaction.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ResolveCommand {
    pub start_ts: Timestamp,
    /// Time of the request according to the leader's clock. For a commit, this is the commit timestamp.
    pub at: Timestamp,
    pub commit: bool,
    /// The transaction must hold a lock on each of these keys. Otherwise the commit is rejected.
    pub keys: KeyList,
}

/// A list of non-empty keys in encoded form.
#[derive(Clone, PartialEq, Eq, Default, derive_more::Debug)]
// The debug output omits keys, because they are user data.
#[debug("KeyList({})", self.iter().count())]
pub struct KeyList(Bytes);

encoded_list!(KeyList, ListReader::key);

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
        list::items(&self.0, ListReader::key)
    }
}
