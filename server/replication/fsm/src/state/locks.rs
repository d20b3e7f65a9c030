//! Locked keys and ended transactions.
//!
//! Every write has to check whether its keys are locked. To make this check fast, all locks are kept in
//! memory. The new values of the locked keys are kept only in the store. The number of locks and the total
//! size of their keys are limited.
//!
//! A request may arrive after its transaction has ended. To reject that request, the table keeps the result of each
//! transaction. If there are too many results, the oldest result is deleted. The start timestamp of that transaction
//! becomes the *horizon*. An unknown transaction that started at or before the horizon may already have ended, so it is
//! rejected.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use elastickv_types::Timestamp;

use super::CommitPosition;
use crate::command::UnixMillis;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct KeyLock {
    pub start_ts: Timestamp,
    pub expires_at: UnixMillis,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, derive_more::Display)]
pub enum TransactionOutcome {
    #[display("rolled back")]
    RolledBack,
    #[display("committed at {}, {}", _0.index, _0.commit_ts)]
    Committed(CommitPosition),
}

impl TransactionOutcome {
    /// The stored form: 00 for a rollback, or 01 followed by the commit position.
    pub(crate) fn to_bytes(self) -> Vec<u8> {
        match self {
            Self::RolledBack => vec![0],
            Self::Committed(position) => [&[1][..], &position.to_bytes()].concat(),
        }
    }

    pub(crate) fn from_bytes(raw: &[u8]) -> Option<Self> {
        match raw {
            [0] => Some(Self::RolledBack),
            [1, position @ ..] => CommitPosition::from_bytes(position).map(Self::Committed),
            _ => None,
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct LockStatistics {
    pub keys: usize,
    /// The lock that expires first.
    pub first: Option<KeyLock>,
}

#[derive(Clone, PartialEq, Eq, Default, derive_more::Debug)]
#[debug("LockTable({} on keys, {} ended transactions)", by_key.len(), outcomes.len())]
pub struct LockTable {
    by_key: BTreeMap<Bytes, KeyLock>,
    by_start: BTreeMap<Timestamp, BTreeSet<Bytes>>,
    /// Number of locks by expiry time and transaction.
    expiries: BTreeMap<(UnixMillis, Timestamp), usize>,
    key_bytes: usize,
    outcomes: BTreeMap<Timestamp, TransactionOutcome>,
}

impl LockTable {
    /// Limits for the number of locks and for the total size of their keys.
    pub const MAX_LOCKS: usize = 65_536;
    pub const MAX_KEY_BYTES: usize = 16 << 20;
    pub const MAX_OUTCOMES: usize = 65_536;

    pub const fn new() -> Self {
        Self {
            by_key: BTreeMap::new(),
            by_start: BTreeMap::new(),
            expiries: BTreeMap::new(),
            key_bytes: 0,
            outcomes: BTreeMap::new(),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.by_key.is_empty()
    }

    pub fn len(&self) -> usize {
        self.by_key.len()
    }

    pub fn key_bytes(&self) -> usize {
        self.key_bytes
    }

    pub fn statistics(&self) -> LockStatistics {
        let first = self.expiries.keys().next();
        let first = first.map(|&(expires_at, start_ts)| KeyLock { start_ts, expires_at });
        LockStatistics { keys: self.by_key.len(), first }
    }

    pub fn get(&self, key: &[u8]) -> Option<KeyLock> {
        self.by_key.get(key).copied()
    }

    pub fn has_locks_of(&self, start_ts: Timestamp) -> bool {
        self.by_start.contains_key(&start_ts)
    }

    pub fn held_by(&self, start_ts: Timestamp) -> impl Iterator<Item = (&Bytes, KeyLock)> + '_ {
        let keys = self.by_start.get(&start_ts).into_iter().flatten();
        keys.filter_map(|key| Some((key, self.get(key)?)))
    }

    pub fn outcome(&self, start_ts: Timestamp) -> Option<TransactionOutcome> {
        self.outcomes.get(&start_ts).copied()
    }

    pub fn outcomes(&self) -> impl Iterator<Item = (Timestamp, TransactionOutcome)> + '_ {
        self.outcomes.iter().map(|(start_ts, outcome)| (*start_ts, *outcome))
    }

    /// Locks a key. Returns the previous lock of the key, if any.
    pub fn put(&mut self, key: Bytes, lock: KeyLock) -> Option<KeyLock> {
        let before = self.by_key.insert(key.clone(), lock);
        match before {
            Some(before) => self.remove_expiry(before),
            None => self.key_bytes += key.len(),
        }
        *self.expiries.entry((lock.expires_at, lock.start_ts)).or_default() += 1;
        self.by_start.entry(lock.start_ts).or_default().insert(key);
        before
    }

    /// Removes all locks of a transaction and returns them.
    pub fn take(&mut self, start_ts: Timestamp) -> Vec<(Bytes, KeyLock)> {
        let keys = self.by_start.remove(&start_ts).unwrap_or_default();
        let locks = keys.into_iter().filter_map(|key| self.by_key.remove_entry(&key));
        let locks: Vec<_> = locks.collect();
        self.key_bytes -= locks.iter().map(|(key, _)| key.len()).sum::<usize>();
        locks.iter().for_each(|(_, lock)| self.remove_expiry(*lock));
        locks
    }

    fn remove_expiry(&mut self, lock: KeyLock) {
        let end = (lock.expires_at, lock.start_ts);
        if let Some(locks) = self.expiries.get_mut(&end) {
            *locks -= 1;
            if *locks == 0 {
                self.expiries.remove(&end);
            }
        }
    }

    /// Stores how a transaction ended. If the table is full, this method deletes the oldest result and returns its
    /// start timestamp.
    pub fn record_outcome(&mut self, start_ts: Timestamp, outcome: TransactionOutcome) -> Option<Timestamp> {
        self.outcomes.insert(start_ts, outcome);
        if self.outcomes.len() <= Self::MAX_OUTCOMES {
            return None;
        }
        self.outcomes.pop_first().map(|(evicted, _)| evicted)
    }
}
