//! A position in the order of changes. Changes are sorted by commit timestamp and then by key.

use bytes::Bytes;
use elastickv_types::Timestamp;
use serde::{Deserialize, Serialize};

use crate::rowkey::RowKey;

/// The point up to which a feed has returned all changes.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct FeedPosition {
    commit_ts: Timestamp,
    returned: ReturnedKeys,
}

/// The changes of one commit timestamp that a feed has returned.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, derive_more::Debug, Serialize, Deserialize)]
enum ReturnedKeys {
    #[debug("UpTo({} bytes)", _0.len())]
    UpTo(Bytes),
    All,
}

impl FeedPosition {
    /// The position after all changes up to a timestamp.
    pub fn after(commit_ts: Timestamp) -> Self {
        Self { commit_ts, returned: ReturnedKeys::All }
    }

    pub(crate) fn after_key(commit_ts: Timestamp, key: Bytes) -> Self {
        Self { commit_ts, returned: ReturnedKeys::UpTo(key) }
    }

    /// The highest timestamp whose changes are all before this position.
    pub fn resolved(&self) -> Timestamp {
        match self.returned {
            ReturnedKeys::UpTo(_) => self.commit_ts.previous(),
            ReturnedKeys::All => self.commit_ts,
        }
    }

    pub(crate) fn has_passed(&self, commit_ts: Timestamp, row_key: &Bytes) -> bool {
        match &self.returned {
            ReturnedKeys::UpTo(key) if commit_ts == self.commit_ts => {
                *row_key <= RowKey::encode(key, commit_ts)
            }
            _ => commit_ts <= self.commit_ts,
        }
    }
}
