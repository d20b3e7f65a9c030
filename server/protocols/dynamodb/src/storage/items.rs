//! Items and their index entries. An entry contains the projected attributes of its item.

use std::borrow::Cow;

use bytes::Bytes;
use elastickv_store::{Direction, Row, Transaction};

use super::layout::{KeyRange, row_key, successor};
use super::streams::Actor;
use super::{Database, DatasetId, ScanOptions};
use crate::error::{Error, Result};
use crate::table::{Index, IndexProjection, Table};
use crate::value::{Item, decode_item, encode_item, item_overhead, item_size};

#[derive(Clone, derive_more::Debug)]
#[debug("ItemRange({direction:?})")]
pub struct ItemRange<'a> {
    pub keys: KeyRange<'a>,
    pub direction: Direction,
    /// The read starts after this key. See [`Table::key_of`].
    pub after: Option<&'a Item>,
    /// How many items the caller will probably take.
    pub expected: usize,
    /// The transaction fails if the items change. If false, the direction must be forward.
    pub is_validated: bool,
}

/// The sizes from which the consumed capacity of a write is computed.
#[derive(Clone, Default, Debug)]
pub struct WrittenBytes {
    /// The size of the old or the new item, whichever is larger.
    pub table: usize,
    /// For each changed index: its position in the table, and the size of each row that was written or deleted.
    pub indexes: Vec<(usize, Vec<usize>)>,
}

/// An item or an index entry, with the key of its row.
#[derive(PartialEq)]
struct ItemRow<'a> {
    key: Bytes,
    item: Cow<'a, Item>,
}

impl<'a> ItemRow<'a> {
    fn of_table(table: &Table, item: &'a Item) -> Result<Self> {
        Ok(Self { key: row_key(table, None, item).ok_or_else(invalid_key)?, item: Cow::Borrowed(item) })
    }

    /// `None` if the item does not belong to the index.
    fn of_index(table: &Table, index: &Index, item: &'a Item) -> Option<Self> {
        let key = row_key(table, Some(index), item)?;
        if index.projection == IndexProjection::All {
            return Some(Self { key, item: Cow::Borrowed(item) });
        }
        let projected = item.iter().filter(|(name, _)| table.projects(index, name));
        Some(Self {
            key,
            item: Cow::Owned(projected.map(|(name, value)| (name.clone(), value.clone())).collect()),
        })
    }
}

impl<'a> Database<'a> {
    /// `key` may have further attributes.
    pub fn get_item(&self, table: &Table, key: &Item) -> Result<Option<Item>> {
        self.deadline.check()?;
        self.rows
            .get(&ItemRow::of_table(table, key)?.key)?
            .map(|row| parse_charged(self.rows, &row.value))
            .transpose()
    }

    /// Deletes an item of which no replica has a copy. Returns false if the item is not lost, or if an index or a stream
    /// would need its attributes.
    pub fn delete_if_lost(&self, table: &Table, key: &Item) -> Result<bool> {
        let row = ItemRow::of_table(table, key)?.key;
        if !table.indexes.is_empty()
            || table.stream.as_ref().is_some_and(|stream| stream.is_enabled())
            || !self.rows.is_lost(&row)
        {
            return Ok(false);
        }
        // Its size is unknown, so it stays in the size of the table.
        self.change_usage((table, &row), table.dataset, Some(0), None)?;
        self.rows.delete(row)?;
        Ok(true)
    }

    /// Replaces, creates or deletes an item, and updates the indexes and the stream. `old` must be the stored item.
    pub fn write_item(&self, table: &Table, old: Option<&Item>, new: Option<&Item>) -> Result<WrittenBytes> {
        if let Some(new) = new.filter(|new| self.rows.quotas().are_in_use() && old != Some(*new)) {
            self.check_quota(&table.name, item_size(new) * (1 + table.indexes.len()))?;
        }
        self.write_item_as(Actor::Client, table, old, new)
    }

    /// Deletes an item whose time to live has ended.
    pub fn expire_item(&self, table: &Table, item: &Item) -> Result<()> {
        self.write_item_as(Actor::TimeToLive, table, Some(item), None).map(drop)
    }

    fn write_item_as(
        &self,
        actor: Actor,
        table: &Table,
        old: Option<&Item>,
        new: Option<&Item>,
    ) -> Result<WrittenBytes> {
        if old == new {
            return Ok(WrittenBytes { table: old.map_or(0, item_size), indexes: Vec::new() });
        }
        let [old_row, new_row] =
            [old, new].map(|item| item.map(|item| ItemRow::of_table(table, item)).transpose());
        let old_row = old_row?;
        let new_row = new_row?;
        let item_row = old_row.as_ref().or(new_row.as_ref()).map_or_default(|entry| entry.key.clone());
        let sizes = self.replace((table, &item_row), table.dataset, old_row, new_row)?;
        let mut written = WrittenBytes { table: sizes.into_iter().sum(), indexes: Vec::new() };
        for (position, index) in table.indexes.iter().enumerate() {
            let [mut old, new] = [old, new].map(|item| ItemRow::of_index(table, index, item?));
            if let (Some(entry), Some(_)) = (&old, &index.backfill)
                && self.rows.get(&entry.key)?.is_none()
            {
                old = None;
            }
            if old != new {
                written.indexes.push((position, self.replace((table, &item_row), index.dataset, old, new)?));
            }
        }
        self.append_to_stream(actor, table, old, new)?;
        Ok(written)
    }

    /// Adds the entry of a stored item to an index, unless the index has it already.
    pub fn index_item(&self, table: &Table, index: &Index, item: &Item) -> Result<()> {
        match ItemRow::of_index(table, index, item) {
            Some(entry) if self.rows.get(&entry.key)?.is_none() => self
                .replace((table, &ItemRow::of_table(table, item)?.key), index.dataset, None, Some(entry))
                .map(drop),
            _ => Ok(()),
        }
    }

    /// Returns the size of each row that was written or deleted.
    fn replace(
        &self,
        item: (&Table, &Bytes),
        dataset: DatasetId,
        old: Option<ItemRow<'_>>,
        new: Option<ItemRow<'_>>,
    ) -> Result<Vec<usize>> {
        let [old_size, new_size] =
            [&old, &new].map(|entry| entry.as_ref().map(|entry| item_size(&entry.item)));
        self.change_usage(item, dataset, old_size, new_size)?;
        let deleted = old.filter(|old| new.as_ref().is_none_or(|new| new.key != old.key));
        let sizes = if deleted.is_some() { [old_size, new_size] } else { [old_size.max(new_size), None] };
        if let Some(entry) = deleted {
            self.rows.delete(entry.key)?;
        }
        if let Some(entry) = new {
            self.rows.put(entry.key, Row { value: encode_item(&entry.item).into(), expire_at: None })?;
        }
        Ok(sizes.into_iter().flatten().collect())
    }

    /// Reads the items of a table, or the entries of an index.
    pub fn items(
        &self,
        table: &Table,
        index: Option<&Index>,
        range: ItemRange<'_>,
    ) -> Result<impl Iterator<Item = Result<Item>> + use<'a>> {
        let set = table.row_set(index);
        let mut rows = range.keys.rows(&table.secret, &set).ok_or_else(invalid_key)?;
        if let Some(after) = range.after {
            let key = row_key(table, index, after).ok_or_else(invalid_key)?;
            match range.direction {
                Direction::Forward => rows.start = rows.start.max(successor(&key)),
                Direction::Backward => rows.end = rows.end.min(key),
            }
        }
        let transaction = self.rows;
        let ItemRange { direction, expected, is_validated, .. } = range;
        Ok(self
            .scan(rows, ScanOptions { direction, expected, is_validated, only: Some(set) })
            .map(move |row| parse_charged(transaction, &row?.1)))
    }
}

impl KeyRange<'_> {
    /// Whether the range contains the item or index entry with this key.
    pub fn contains(&self, table: &Table, index: Option<&Index>, key: &Item) -> bool {
        let rows = self.rows(&table.secret, &table.row_set(index));
        rows.zip(row_key(table, index, key)).is_some_and(|(rows, key)| rows.contains(&key))
    }
}

/// Charges the decoded item, and the copies of its JSON text, to the memory budget.
fn parse_charged(rows: &Transaction, value: &[u8]) -> Result<Item> {
    let item = parse_item(value)?;
    rows.meter().charge(item_overhead(&item) + 3 * value.len())?;
    Ok(item)
}

pub fn parse_item(value: &[u8]) -> Result<Item> {
    decode_item(value).ok_or_else(|| Error::damaged("an item"))
}

fn invalid_key() -> Error {
    Error::validation("The provided key element does not match the schema")
}
