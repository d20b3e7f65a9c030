//! Why a step of a transaction was rejected. The reason is the same on every replica.

use bytes::Bytes;
use elastickv_types::Timestamp;

use crate::state::WriteRejection;

#[derive(Clone, PartialEq, Eq, thiserror::Error)]
pub enum LockRejection {
    /// A reason that also applies to writes outside of a transaction.
    #[error(transparent)]
    Write(#[from] WriteRejection),
    #[error("the transaction that started at {start_ts} has ended: {}", describe_end(.committed))]
    AlreadyEnded { start_ts: Timestamp, committed: Option<Timestamp> },
    /// The transaction is so old that its result may already have been deleted.
    #[error(
        "results of transactions that started up to {horizon} are no longer stored, and this one started at \
         {start_ts}"
    )]
    Expired { start_ts: Timestamp, horizon: Timestamp },
    #[error("the transaction claims to have started at {start_ts}, but the current timestamp is {at}")]
    StartsAhead { start_ts: Timestamp, at: Timestamp },
    #[error("no key is locked by a transaction that started at {start_ts}")]
    NotUnderWay { start_ts: Timestamp },
    #[error("a key to commit is not locked by its transaction")]
    NotLocked { key: Bytes },
    #[error("too many keys would be locked")]
    TooManyLocks,
}

fn describe_end(committed: &Option<Timestamp>) -> String {
    committed.map_or_else(|| "it was rolled back".to_owned(), |at| format!("it was committed at {at}"))
}

// The debug output omits keys, because they are user data.
impl std::fmt::Debug for LockRejection {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        std::fmt::Display::fmt(self, f)
    }
}
