//! The definitions of tables.
//!
//! Every operation has the definition in its read set, so no write commits with an outdated list of indexes. But an
//! operation should use only one group. So each bucket has a copy of the definition's essential parts, and one
//! transaction changes the definition and all copies.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use bytes::Bytes;
use elastickv_access::Action;
use elastickv_store::Row;
use elastickv_types::key_spaces::partition_of;
use parking_lot::RwLock;

use super::layout::{BUCKETS, DEFINITION_TAG};
use super::{Database, RecordKind, encode_record, parse_record};
use crate::error::Result;
use crate::table::Table;

const MAX_CACHED_BYTES: usize = 8 << 20;

/// Definitions by the value of their row, and the size of these values.
#[derive(Default)]
pub struct ParsedTables(RwLock<(HashMap<Bytes, Arc<Table>>, usize)>);

impl ParsedTables {
    fn parse(&self, value: &[u8]) -> Result<Arc<Table>> {
        if let Some(table) = self.0.read().0.get(value) {
            return Ok(table.clone());
        }
        let table = Arc::<Table>::new(parse_record(value)?);
        let (tables, bytes) = &mut *self.0.write();
        if *bytes >= MAX_CACHED_BYTES {
            (*tables, *bytes) = Default::default();
        }
        *bytes += value.len();
        // Copy the value, because the original keeps a whole block of the store in memory.
        tables.insert(Bytes::copy_from_slice(value), table.clone());
        Ok(table)
    }
}

impl Database<'_> {
    fn read_table(&self, key: &Bytes) -> Result<Option<Arc<Table>>> {
        self.rows.get(key)?.map(|row| self.shared.tables.parse(&row.value)).transpose()
    }

    /// For an operation on items: uses the copy in a bucket in place of its original. Returns its revision.
    pub fn use_copy_in(&mut self, bucket: &[u8]) -> Result<Option<u32>> {
        self.copy = self.read_table(&definition_copy_key(bucket))?;
        Ok(self.copy.as_ref().map(|copy| copy.revision))
    }

    /// For an operation on items. Returns `None` for a table that is still being restored.
    pub fn table(&self, name: &str) -> Result<Option<Arc<Table>>> {
        self.check(Action::Read, name)?;
        Ok(self.definition(name)?.filter(|table| !table.is_restoring()))
    }

    pub fn definition(&self, name: &str) -> Result<Option<Arc<Table>>> {
        self.check_visible(name)?;
        match self.copy.as_ref().filter(|copy| copy.name == name) {
            Some(copy) => Ok(Some(copy.clone())),
            None => self.read_table(&RecordKind::Table.key(self.rows, name)),
        }
    }

    /// The first tables whose names sort after `after`.
    pub fn tables(&self, after: Option<&str>, limit: usize) -> Result<Vec<Table>> {
        self.records(RecordKind::Table, after).take(limit).collect()
    }

    pub fn save_table(&self, table: &Table) -> Result<()> {
        self.check(Action::Manage, &table.name)?;
        self.replace_copies(self.definition(&table.name)?.as_deref(), Some(table))?;
        self.save_record(RecordKind::Table, &table.name, table, None)
    }

    /// Deletes the definition. The items and the index entries are deleted in the background.
    pub fn delete_table(&self, table: &Table) -> Result<()> {
        self.check(Action::Drop, &table.name)?;
        let mut global_indexes = table.indexes.iter().filter(|index| index.is_global);
        global_indexes.try_for_each(|index| self.drop_dataset(index.dataset))?;
        self.drop_dataset(table.dataset)?;
        self.replace_copies(Some(table), None)?;
        self.disable_stream(&mut table.clone())?;
        self.delete_record(RecordKind::Table, &table.name)
    }

    fn replace_copies(&self, old: Option<&Table>, new: Option<&Table>) -> Result<()> {
        let [old, new] = [old, new].map(|table| table.map(|table| copies(table.essentials())).transpose());
        let old = old?.unwrap_or_default();
        let new = new?.unwrap_or_default();
        old.keys().filter(|key| !new.contains_key(*key)).try_for_each(|key| self.rows.delete(key.clone()))?;
        let mut changed = new.into_iter().filter(|(key, value)| old.get(key) != Some(value));
        Ok(changed.try_for_each(|(key, value)| self.rows.put(key, Row { value, expire_at: None }))?)
    }
}

/// The key of the copy in the bucket that contains a row.
pub fn definition_copy_key(row: &[u8]) -> Bytes {
    [partition_of(row), &[DEFINITION_TAG]].concat().into()
}

/// The rows of all copies. The bucket of a global index is the home only for reads of that index.
pub(super) fn copies(table: Table) -> Result<BTreeMap<Bytes, Bytes>> {
    let mut rows = BTreeMap::new();
    let whole = encode_record(&table.name, &table)?;
    let mut add = |dataset: super::DatasetId, buckets, value: &Bytes| {
        rows.extend((0..buckets).map(|bucket| (dataset.key(bucket, &[DEFINITION_TAG]), value.clone())));
    };
    add(table.dataset, BUCKETS, &whole);
    table
        .stream
        .iter()
        .filter(|stream| stream.is_enabled())
        .for_each(|stream| add(stream.dataset, 1, &whole));
    for index in table.indexes.iter().filter(|index| index.is_global) {
        let with_index = Table { indexes: vec![index.clone()], ..table.clone() };
        add(index.dataset, BUCKETS, &encode_record(&table.name, &with_index)?);
    }
    Ok(rows)
}
