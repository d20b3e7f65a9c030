//! Storage of locks and ended transactions.
//!
//! ```text
//! locks        lock key → row value          stored in a separate keyspace for each generation
//! ended        "t/" ‖ generation u64 ‖ start_ts u64 → kind u8 ‖ commit_ts u64 ‖ index u64
//!              kind 00 rolled back (without numbers) · 01 committed      stored in the keyspace gN.meta
//! ```

use bytes::Bytes;
use elastickv_engine::{Batch, Direction, KeyRange, View};
use elastickv_mvcc::{LockKey, RowError};
use elastickv_types::Timestamp;

use super::PerformError;
use super::generations::Prefix;
use crate::command::UnixMillis;
use crate::keyspaces::{Generation, GroupKeyspaces};
use crate::state::{KeyLock, LockTable, TransactionOutcome};

pub const TRANSACTIONS: Prefix = Prefix(*b"t/");

/// Locks and ended transactions of one generation.
#[derive(Clone, Copy, Debug)]
pub struct StoredTransactions<'a> {
    pub keyspaces: &'a GroupKeyspaces,
    pub generation: Generation,
}

impl StoredTransactions<'_> {
    pub fn put(self, batch: &mut Batch, start_ts: Timestamp, outcome: TransactionOutcome) {
        batch.put(self.keyspaces.meta(), self.key(start_ts), outcome.to_bytes());
    }

    pub fn delete(self, batch: &mut Batch, start_ts: Timestamp) {
        batch.delete(self.keyspaces.meta(), self.key(start_ts));
    }

    /// How a transaction has ended, if that is still stored.
    pub fn get(
        self,
        view: &dyn View,
        start_ts: Timestamp,
    ) -> Result<Option<TransactionOutcome>, PerformError> {
        Ok(view
            .get(self.keyspaces.meta(), &self.key(start_ts))?
            .and_then(|raw| TransactionOutcome::from_bytes(&raw)))
    }

    fn key(self, start_ts: Timestamp) -> Bytes {
        TRANSACTIONS.key(self.generation, &start_ts.get().to_be_bytes())
    }

    /// All ended transactions, ordered by start timestamp.
    pub fn read<'v>(
        self,
        view: &'v dyn View,
    ) -> Result<impl Iterator<Item = Result<(Timestamp, TransactionOutcome), PerformError>> + 'v, PerformError>
    {
        let pairs =
            view.range(self.keyspaces.meta(), TRANSACTIONS.range(self.generation), Direction::Forward)?;
        Ok(pairs.map(|pair| {
            let (key, value) = pair?;
            decode(&key, &value)
                .map_err(|reason| PerformError::Record { record: "t/", reason: reason.to_owned() })
        }))
    }

    pub fn load(self, view: &dyn View) -> Result<LockTable, PerformError> {
        let mut locks = LockTable::new();
        for pair in self.read(view)? {
            let (start_ts, outcome) = pair?;
            locks.record_outcome(start_ts, outcome);
        }
        let keyspace = self.keyspaces.locks(self.generation);
        for pair in view.range(&keyspace, KeyRange::ALL, Direction::Forward)? {
            let (key, lock) = read_lock(&pair?.0)
                .map_err(|reason| RowError::RowKey { keyspace: keyspace.to_string(), reason })?;
            locks.put(key, lock);
        }
        Ok(locks)
    }
}

/// Decodes a lock key into the user key and the lock.
pub fn read_lock(raw: &[u8]) -> Result<(Bytes, KeyLock), &'static str> {
    let LockKey { user_key, start_ts, expires_at } = LockKey::decode(raw)?;
    Ok((user_key, KeyLock { start_ts, expires_at: UnixMillis::new(expires_at) }))
}

fn decode(key: &[u8], value: &[u8]) -> Result<(Timestamp, TransactionOutcome), &'static str> {
    let start_ts = TRANSACTIONS.rest(key).and_then(|rest| rest.try_into().ok());
    let start_ts = start_ts.map(u64::from_be_bytes).ok_or("a key does not belong to a transaction")?;
    let outcome = TransactionOutcome::from_bytes(value).ok_or("a transaction has an unknown outcome")?;
    Ok((Timestamp::from_u64(start_ts), outcome))
}

#[cfg(test)]
mod tests {
    use elastickv_engine::BatchOp;
    use elastickv_types::GroupId;

    use super::*;
    use crate::tests::fixtures::{documented, position};

    #[test]
    fn locks_and_transactions_have_the_documented_encoding() {
        let start_ts = Timestamp::from_u64(0x4142_4344_4546_4748);
        let expires_at = UnixMillis::new(0x3132_3334_3536_3738);
        let raw = LockKey::encode(b"k", start_ts, expires_at.get());
        assert_eq!(hex::encode(&raw), hex::encode(documented("lock key")));
        assert_eq!(read_lock(&raw).unwrap(), (Bytes::from_static(b"k"), KeyLock { start_ts, expires_at }));

        let keyspaces = GroupKeyspaces::new(GroupId::CONTROL);
        let transactions = StoredTransactions { keyspaces: &keyspaces, generation: Generation::from_u64(3) };
        let first = position(start_ts.get() + 1, 9);
        let cases =
            [(TransactionOutcome::Committed(first), ""), (TransactionOutcome::RolledBack, " rolled back")];
        for (outcome, name) in cases {
            let mut batch = Batch::default();
            transactions.put(&mut batch, start_ts, outcome);
            let [BatchOp::Put { key, value, .. }] = batch.ops() else { panic!("{batch:?}") };
            assert_eq!(hex::encode(key), hex::encode(documented("transaction key")));
            assert_eq!(hex::encode(value), hex::encode(documented(&format!("transaction value{name}"))));
            assert_eq!(decode(key, value), Ok((start_ts, outcome)));
            assert!(decode(key, &[&value[..], &[0]].concat()).is_err() && decode(key, &[2]).is_err());
        }
    }
}
