//! The exact number and size of the items in a table, and of the entries in each index.
//!
//! Each bucket of the table has one row with counters for the table and all its indexes. Only the sum of all buckets
//! has a meaning, so a write changes a row that its group serves.

use bytes::{Buf, BufMut, Bytes};
use elastickv_store::Row;

use super::layout::{BUCKETS, USAGE_TAG, bucket_of};
use super::{Database, DatasetId};
use crate::error::{Error, Result};
use crate::table::Table;

/// The counters wrap around, because the part of one bucket can be negative.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct DatasetUsage {
    pub items: u64,
    pub bytes: u64,
}

impl DatasetUsage {
    fn add(&mut self, other: Self) {
        (self.items, self.bytes) =
            (self.items.wrapping_add(other.items), self.bytes.wrapping_add(other.bytes));
    }
}

fn parse(row: Option<Row>) -> Result<Vec<(DatasetId, DatasetUsage)>> {
    let mut value = row.map_or_default(|row| row.value);
    let mut counters = Vec::new();
    while !value.is_empty() {
        let mut next = || value.try_get_u64().map_err(|_| Error::damaged("the size of a table"));
        counters.push((DatasetId(next()?.to_be_bytes()), DatasetUsage { items: next()?, bytes: next()? }));
    }
    Ok(counters)
}

impl Database<'_> {
    /// `table` is the dataset of a table or a backup. `part` is the same dataset, or that of an index.
    pub fn usage(&self, table: DatasetId, part: DatasetId) -> Result<DatasetUsage> {
        let mut sum = DatasetUsage::default();
        for bucket in 0..BUCKETS {
            let counters = parse(self.rows.get_unvalidated(&table.key(bucket, &[USAGE_TAG]))?)?;
            counters.into_iter().filter(|(id, _)| *id == part).for_each(|(_, usage)| sum.add(usage));
        }
        Ok(sum)
    }

    /// Records that an item or an entry of the size `old` was replaced with one of the size `new`. `item_row` is the
    /// key of the item.
    pub(super) fn change_usage(
        &self,
        (table, item_row): (&Table, &Bytes),
        part: DatasetId,
        old: Option<usize>,
        new: Option<usize>,
    ) -> Result<()> {
        if old == new {
            return Ok(());
        }
        // If possible, all writes of a batch change the same row. Batches of one group use even buckets, and batches
        // across groups use odd ones, so that they do not conflict.
        let row_of = |bucket| table.dataset.key(bucket, &[USAGE_TAG]);
        let own = bucket_of(item_row);
        let parity = u8::from(!self.rows.is_local());
        let mut preferred = [parity, own & !1 | parity].into_iter().map(row_of);
        let key = preferred.find(|key| self.rows.is_at_home(key)).unwrap_or_else(|| row_of(own));
        let mut changed = DatasetUsage {
            items: u64::from(new.is_some()).wrapping_sub(old.is_some().into()),
            bytes: (new.unwrap_or(0) as u64).wrapping_sub(old.unwrap_or(0) as u64),
        };
        let mut counters = parse(self.rows.get(&key)?)?;
        counters.extract_if(.., |(id, _)| *id == part).for_each(|(_, usage)| changed.add(usage));
        counters
            .retain(|(id, _)| *id == table.dataset || table.indexes.iter().any(|index| index.dataset == *id));
        let mut value = Vec::new();
        for (id, DatasetUsage { items, bytes }) in counters.into_iter().chain([(part, changed)]) {
            value.put_slice(&id.0);
            value.put_u64(items);
            value.put_u64(bytes);
        }
        Ok(self.rows.put(key, Row { value: value.into(), expire_at: None })?)
    }
}
