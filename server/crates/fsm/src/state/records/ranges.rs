//! The records of the catalog, the ownership and the transactions across groups. Their values are
//! [serialized](crate::serialized).

use std::sync::Arc;

use bytes::Bytes;
use elastickv_types::{RangeId, TransactionId};
use serde::de::DeserializeOwned;

use crate::codec::fields::FieldResult;
use crate::serialized;
use crate::state::{Catalog, CrossGroupTransactions, GroupState, Ownership, RangeDescriptor};

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum RangeRecordKey {
    Catalog,
    Ownership,
    Prepared(TransactionId),
    Range(RangeId),
    Staged(TransactionId),
    Transaction(TransactionId),
}

impl RangeRecordKey {
    pub(super) fn encode(self) -> Vec<u8> {
        let numbered = |kind: u8, id: u64| [&[kind][..], &id.to_be_bytes()].concat();
        match self {
            Self::Catalog => b"c".to_vec(),
            Self::Ownership => b"o".to_vec(),
            Self::Prepared(id) => numbered(b'p', id.get()),
            Self::Range(id) => numbered(b'r', id.get()),
            Self::Staged(id) => numbered(b's', id.get()),
            Self::Transaction(id) => numbered(b't', id.get()),
        }
    }

    pub(super) fn decode(raw: &[u8]) -> Option<Self> {
        let id = |raw: &[u8]| raw.try_into().ok().map(u64::from_be_bytes);
        match raw {
            b"c" => Some(Self::Catalog),
            b"o" => Some(Self::Ownership),
            [b'p', rest @ ..] => id(rest).map(TransactionId::new).map(Self::Prepared),
            [b'r', rest @ ..] => id(rest).map(RangeId::new).map(Self::Range),
            [b's', rest @ ..] => id(rest).map(TransactionId::new).map(Self::Staged),
            [b't', rest @ ..] => id(rest).map(TransactionId::new).map(Self::Transaction),
            _ => None,
        }
    }
}

impl GroupState {
    /// The keys in ascending order. A cluster that has never used ranges has none of these records.
    pub(super) fn range_record_keys(&self) -> impl Iterator<Item = RangeRecordKey> + '_ {
        let catalog = self.catalog.is_changed().then_some(RangeRecordKey::Catalog);
        let ownership = self.ownership.is_shared().then_some(RangeRecordKey::Ownership);
        (catalog.into_iter().chain(ownership))
            .chain(self.transactions.prepared.keys().copied().map(RangeRecordKey::Prepared))
            .chain(self.catalog.stored_ranges().map(RangeRecordKey::Range))
            .chain(self.transactions.staged.keys().copied().map(RangeRecordKey::Staged))
            .chain(self.transactions.records.keys().copied().map(RangeRecordKey::Transaction))
    }

    pub(super) fn range_record(&self, key: RangeRecordKey) -> Option<Bytes> {
        let catalog = Some(&*self.catalog).filter(|catalog| catalog.is_changed());
        Some(match key {
            RangeRecordKey::Catalog => serialized::encode(catalog?),
            RangeRecordKey::Range(id) => serialized::encode(catalog?.range(id)?),
            RangeRecordKey::Ownership => {
                serialized::encode(Some(&*self.ownership).filter(|own| own.is_shared())?)
            }
            RangeRecordKey::Prepared(id) => serialized::encode(&**self.transactions.prepared.get(&id)?),
            RangeRecordKey::Staged(id) => serialized::encode(&**self.transactions.staged.get(&id)?),
            RangeRecordKey::Transaction(id) => serialized::encode(&**self.transactions.records.get(&id)?),
        })
    }
}

#[derive(Default)]
pub(super) struct RangeLoader {
    catalog: Option<Catalog>,
    ranges: Vec<RangeDescriptor>,
    ownership: Option<Ownership>,
    transactions: CrossGroupTransactions,
}

fn decode<T: DeserializeOwned>(value: &[u8]) -> FieldResult<T> {
    serialized::decode(value).ok_or("cannot be decoded")
}

impl RangeLoader {
    pub fn read_record(&mut self, key: RangeRecordKey, value: &[u8]) -> FieldResult<()> {
        let CrossGroupTransactions { prepared, staged, records } = &mut self.transactions;
        match key {
            RangeRecordKey::Catalog => {
                self.catalog = Some(Some(decode(value)?).filter(Catalog::is_changed).ok_or("has no version")?)
            }
            RangeRecordKey::Ownership => {
                self.ownership =
                    Some(Some(decode(value)?).filter(Ownership::is_shared).ok_or("names no move")?)
            }
            RangeRecordKey::Prepared(id) => drop(prepared.insert(id, Arc::new(decode(value)?))),
            RangeRecordKey::Staged(id) => drop(staged.insert(id, Arc::new(decode(value)?))),
            RangeRecordKey::Transaction(id) => drop(records.insert(id, Arc::new(decode(value)?))),
            RangeRecordKey::Range(id) => {
                let range = Some(decode::<RangeDescriptor>(value)?).filter(|range| range.id == id);
                self.ranges.push(range.ok_or("belongs to another range")?);
            }
        }
        Ok(())
    }

    /// An error concerns the record of the catalog.
    pub fn finish(self, state: &mut GroupState) -> FieldResult<()> {
        match self.catalog {
            None if self.ranges.is_empty() => {}
            None => return Err("is missing, although there are ranges"),
            Some(catalog) => {
                let catalog = catalog.with_ranges(self.ranges);
                state.catalog = Arc::new(catalog.ok_or("has ranges that do not cover each key once")?);
            }
        }
        if let Some(ownership) = self.ownership {
            state.ownership = Arc::new(ownership);
        }
        state.transactions = Arc::new(self.transactions);
        Ok(())
    }
}
