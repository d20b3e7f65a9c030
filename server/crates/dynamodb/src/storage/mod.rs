//! Maps tables, items, indexes and streams to the rows of one transaction.

mod backups;
mod items;
mod layout;
mod streams;

use std::collections::HashMap;
use std::num::NonZeroUsize;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use elastickv_store::{Direction, Row, Transaction};
use elastickv_sys::random::SharedRandom;
use parking_lot::RwLock;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::Instant;

pub use backups::Backup;
pub use items::{ItemRange, WrittenBytes, parse_item};
pub use layout::{DatasetId, KeyRange, RecordKind, SortRange, TableSecret, is_bookkeeping};
pub use streams::{Stream, StreamChange, StreamDescription, StreamViewType};

use crate::error::{Error, Exception, Result};
use crate::table::Table;

/// A cluster has no accounts, so ARNs contain the example account of the AWS documentation.
pub const ACCOUNT: &str = "123456789012";
const MAX_CACHED_TABLES: usize = 4096;
/// The most rows that a scan gets from the store at once.
const MAX_PAGE_ROWS: usize = 1024;

/// What all transactions of a node share.
#[derive(derive_more::Debug)]
#[debug("SharedState")]
pub struct SharedState {
    random: SharedRandom,
    /// How long the store keeps old versions.
    pub gc_retention: Duration,
    /// The time limit for one operation of a client. Writes run one at a time, so a slow write delays all others.
    time_limit: Duration,
    /// Parsed definitions, each with the row that it came from. An entry is used only if that row is unchanged.
    tables: RwLock<HashMap<String, (Bytes, Arc<Table>)>>,
}

#[derive(Clone, Copy, Debug)]
pub struct Database<'a> {
    pub rows: &'a Transaction,
    pub shared: &'a SharedState,
    /// The region in the signature of the request.
    pub region: &'a str,
    deadline: Deadline,
}

/// After this time, every read of an item fails.
#[derive(Clone, Copy, Debug)]
struct Deadline(Option<Instant>);

/// The exact number and size of the items in a dataset.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct Usage {
    pub items: u64,
    pub bytes: u64,
}

impl SharedState {
    pub fn new(random: SharedRandom, gc_retention: Duration, time_limit: Duration) -> Self {
        Self { random, gc_retention, time_limit, tables: RwLock::default() }
    }
}

impl Deadline {
    fn check(self) -> Result<()> {
        if self.0.is_none_or(|deadline| Instant::now() < deadline) {
            return Ok(());
        }
        let message = "The operation took too long and had no effect; use fewer items or simpler expressions";
        Err(Error::new(Exception::ServiceUnavailable, message))
    }
}

impl<'a> Database<'a> {
    pub fn for_client(rows: &'a Transaction, shared: &'a SharedState, region: &'a str) -> Self {
        Self { rows, shared, region, deadline: Deadline(Instant::now().checked_add(shared.time_limit)) }
    }

    /// Background work has no deadline. Its steps are small, and they must succeed on a slow cluster too.
    pub fn for_background(rows: &'a Transaction, shared: &'a SharedState) -> Self {
        Self { rows, shared, region: "", deadline: Deadline(None) }
    }

    pub fn now_ms(&self) -> u64 {
        self.rows.now_ms()
    }

    pub fn random<const N: usize>(&self) -> [u8; N] {
        let mut bytes = [0; N];
        self.shared.random.fill(&mut bytes);
        bytes
    }

    pub fn new_dataset(&self) -> DatasetId {
        DatasetId(self.random())
    }

    pub fn arn(&self, resource: &str) -> String {
        format!("arn:aws:dynamodb:{}:{ACCOUNT}:{resource}", self.region)
    }

    /// Runs `work`. If it fails, its writes are undone.
    pub fn savepoint<T>(&self, work: impl FnOnce() -> Result<T>) -> Result<T> {
        self.rows.savepoint(work)
    }

    /// Returns `None` for a table that is still being restored.
    pub fn table(&self, name: &str) -> Result<Option<Arc<Table>>> {
        Ok(self.definition(name)?.filter(|table| !table.is_restoring()))
    }

    /// The definition is part of the read set. So no write commits with an outdated list of indexes.
    pub fn definition(&self, name: &str) -> Result<Option<Arc<Table>>> {
        let Some(Row { value, .. }) = self.rows.get(&RecordKind::Table.key(name.as_bytes()))? else {
            return Ok(None);
        };
        if let Some((row, table)) = self.shared.tables.read().get(name)
            && *row == value
        {
            return Ok(Some(table.clone()));
        }
        let table = Arc::<Table>::new(parse_record(&value)?);
        let mut tables = self.shared.tables.write();
        if tables.len() >= MAX_CACHED_TABLES {
            tables.clear();
        }
        // Copy the value, because the original keeps a whole block of the store in memory.
        tables.insert(name.to_owned(), (Bytes::copy_from_slice(&value), table.clone()));
        Ok(Some(table))
    }

    /// The first tables whose names sort after `after`.
    pub fn tables(&self, after: Option<&str>, limit: usize) -> Result<Vec<Table>> {
        self.records(RecordKind::Table, after).take(limit).collect()
    }

    pub fn save_table(&self, table: &Table) -> Result<()> {
        self.save_record(RecordKind::Table, &table.name, table, None)
    }

    /// Deletes the definition. The items and the index entries are deleted in the background.
    pub fn delete_table(&self, table: &Table) -> Result<()> {
        table.indexes.iter().try_for_each(|index| self.drop_dataset(index.dataset))?;
        self.drop_dataset(table.dataset)?;
        self.disable_stream(&mut table.clone())?;
        self.delete_record(RecordKind::Table, &table.name)
    }

    /// Adds a record of the kind `DroppedDataset`. Its content is the id, and its name is the id as text.
    pub fn drop_dataset(&self, dataset: DatasetId) -> Result<()> {
        self.rows.delete(RecordKind::Usage.key(&dataset.0))?;
        self.delete_record(RecordKind::Copy, &dataset.to_string())?;
        self.save_record(RecordKind::DroppedDataset, &dataset.to_string(), &dataset, None)
    }

    pub fn usage(&self, dataset: DatasetId) -> Result<Usage> {
        let Some(row) = self.rows.get(&RecordKind::Usage.key(&dataset.0))? else {
            return Ok(Usage::default());
        };
        match row.value.as_chunks() {
            (&[items, bytes], []) => {
                Ok(Usage { items: u64::from_be_bytes(items), bytes: u64::from_be_bytes(bytes) })
            }
            _ => Err(Error::damaged("the size of a table")),
        }
    }

    /// Records that an item of the size `old` was replaced with an item of the size `new`.
    fn change_usage(&self, dataset: DatasetId, old: Option<usize>, new: Option<usize>) -> Result<()> {
        if old == new {
            return Ok(());
        }
        let Usage { items, bytes } = self.usage(dataset)?;
        let items = items.saturating_add(new.is_some().into()).saturating_sub(old.is_some().into());
        let bytes = bytes.saturating_add(new.unwrap_or(0) as u64).saturating_sub(old.unwrap_or(0) as u64);
        let value = [items.to_be_bytes(), bytes.to_be_bytes()].concat().into();
        Ok(self.rows.put(RecordKind::Usage.key(&dataset.0), Row { value, expire_at: None })?)
    }

    pub fn record<T: DeserializeOwned>(&self, kind: RecordKind, name: &str) -> Result<Option<T>> {
        self.rows.get(&kind.key(name.as_bytes()))?.map(|row| parse_record(&row.value)).transpose()
    }

    /// The records whose names sort after `after`.
    pub fn records<T: DeserializeOwned>(
        &self,
        kind: RecordKind,
        after: Option<&str>,
    ) -> impl Iterator<Item = Result<T>> + use<'a, T> {
        let start = layout::successor(&kind.key(after.unwrap_or_default().as_bytes()));
        let rows = self.scan(start..layout::with_prefix(&kind.key(&[])).end, Direction::Forward, 100);
        rows.map(|row| parse_record(&row?.1))
    }

    /// The name is stored in plaintext. `expire_at` is a Unix time in milliseconds.
    pub fn save_record(
        &self,
        kind: RecordKind,
        name: &str,
        record: &impl Serialize,
        expire_at: Option<u64>,
    ) -> Result<()> {
        let value = serde_json::to_vec(record).map_err(|_| Error::damaged("a record"))?.into();
        Ok(self.rows.put(kind.key(name.as_bytes()), Row { value, expire_at })?)
    }

    pub fn delete_record(&self, kind: RecordKind, name: &str) -> Result<()> {
        Ok(self.rows.delete(kind.key(name.as_bytes()))?)
    }

    /// Returns keys and values. The first page has `expected` rows, and later pages are larger.
    fn scan(
        &self,
        range: Range<Bytes>,
        direction: Direction,
        expected: usize,
    ) -> impl Iterator<Item = Result<(Bytes, Bytes)>> + use<'a> {
        let (rows, mut unread, mut wanted) = (self.rows, Some(range), expected.min(MAX_PAGE_ROWS));
        let pages = std::iter::from_fn(move || {
            let Range { start, end } = unread.take()?;
            let limit = NonZeroUsize::new(wanted).unwrap_or(NonZeroUsize::MIN);
            wanted = MAX_PAGE_ROWS.min(4 * limit.get());
            Some(rows.scan_in(direction, &start, &end, limit).map(|page| {
                unread = page
                    .next
                    .map(|next| if direction == Direction::Forward { next..end } else { start..next });
                page.rows
            }))
        });
        let deadline = self.deadline;
        pages.flat_map(move |page| {
            let failure = page.as_ref().err().map(|error| Err(error.clone().into()));
            page.into_iter()
                .flatten()
                .map(move |(key, row)| deadline.check().map(|()| (key, row.value)))
                .chain(failure)
        })
    }
}

fn parse_record<T: DeserializeOwned>(value: &[u8]) -> Result<T> {
    serde_json::from_slice(value).map_err(|_| Error::damaged("a record"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A batch would report a `ValidationException` for single statements, and would commit the others.
    #[test]
    fn a_passed_deadline_is_an_error_of_the_whole_operation() {
        assert_eq!(
            Deadline(Some(Instant::now())).check().unwrap_err().exception,
            Exception::ServiceUnavailable
        );
        assert!(Deadline(None).check().is_ok());
    }
}
