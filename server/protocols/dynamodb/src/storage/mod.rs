//! Maps tables, items, indexes and streams to the rows of one transaction.

mod backups;
mod definitions;
mod items;
mod layout;
pub mod restore;
mod streams;
#[cfg(test)]
pub mod testing;
mod usage;

use std::num::NonZeroUsize;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use elastickv_access::{Action, Permissions, Resource, ResourceKind, UNRESTRICTED};
use elastickv_aws::ACCOUNT;
use elastickv_aws::{Port, Protection};
use elastickv_store::{Direction, Row, Transaction};
use elastickv_sys::random::SharedRandom;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

pub use backups::Backup;
pub use definitions::definition_copy_key;
pub use items::{ItemRange, WrittenBytes, parse_item};
pub use layout::{DatasetId, KeyRange, RecordKind, SortRange, TableSecret, is_bookkeeping, row_key};
pub use streams::{Stream, StreamChange, StreamDescription, StreamViewType};

use crate::error::{Error, Exception, Result};
use crate::table::Table;
use definitions::ParsedTables;
use layout::RowSet;

/// The most rows that a scan gets from the store at once.
const MAX_PAGE_ROWS: usize = 1024;
const DELETED_ROWS_PER_STEP: NonZeroUsize = NonZeroUsize::new(512).unwrap();

/// What all transactions of a node share.
#[derive(derive_more::Debug)]
#[debug("DatabaseContext")]
pub struct DatabaseContext {
    random: SharedRandom,
    pub protection: Protection,
    /// How long the store keeps old versions.
    pub gc_retention: Duration,
    /// The time limit for one operation of a client. Writes run one at a time, so a slow write delays all others.
    pub time_limit: Duration,
    tables: ParsedTables,
}

#[derive(Clone, Debug)]
pub struct Database<'a> {
    pub rows: &'a Transaction,
    pub shared: &'a DatabaseContext,
    /// The region in the signature of the request.
    pub region: &'a str,
    pub permissions: &'a Permissions,
    deadline: Deadline,
    is_background: bool,
    /// The definition in the home of the request.
    copy: Option<Arc<Table>>,
}

/// The record of a dataset whose rows must still be deleted. Its name is the id as text.
#[derive(Serialize, Deserialize)]
pub struct DroppedDataset {
    pub dataset: DatasetId,
}

/// After this time, every read of an item fails.
#[derive(Clone, Copy, Debug)]
struct Deadline(Option<Instant>);

impl DatabaseContext {
    pub fn new(port: &Port, gc_retention: Duration) -> Self {
        Self {
            random: port.random.clone(),
            protection: port.protection.clone(),
            gc_retention,
            time_limit: port.store.request_timeout(),
            tables: ParsedTables::default(),
        }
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
    pub fn for_client(
        rows: &'a Transaction,
        shared: &'a DatabaseContext,
        region: &'a str,
        permissions: &'a Permissions,
    ) -> Self {
        Self {
            rows,
            shared,
            region,
            permissions,
            is_background: false,
            deadline: Deadline(Instant::now().checked_add(shared.time_limit)),
            copy: None,
        }
    }

    /// Background work has no deadline. Its steps are small, and they must succeed on a slow cluster too.
    pub fn for_background(rows: &'a Transaction, shared: &'a DatabaseContext) -> Self {
        Self {
            rows,
            shared,
            region: "",
            permissions: &UNRESTRICTED,
            deadline: Deadline(None),
            is_background: true,
            copy: None,
        }
    }

    /// `name` is the name of a table, or the end of the ARN of one of its backups or streams.
    pub fn check(&self, action: Action, name: &str) -> Result<()> {
        Ok(self.permissions.check(action, table_of(name.as_bytes()))?)
    }

    /// A client may describe a table if it has any grant for it. The result does not reveal whether the table exists.
    pub fn check_visible(&self, name: &str) -> Result<()> {
        if self.permissions.shows(table_of(name.as_bytes())) {
            Ok(())
        } else {
            self.check(Action::Read, name)
        }
    }

    /// A copy only finishes what a client was allowed to begin, so background work passes this check.
    pub fn check_quota(&self, table: &str, bytes: usize) -> Result<()> {
        if self.is_background {
            return Ok(());
        }
        Ok(self.rows.quotas().admit(format_args!("table:{table}"), bytes)?)
    }

    /// Whether background work may add this many bytes to a table. Otherwise, it must wait.
    pub fn fits_quota(&self, table: &str, bytes: usize) -> bool {
        self.rows.quotas().admit(format_args!("table:{table}"), bytes).is_ok()
    }

    /// The size of the writes of the transaction so far.
    pub fn written_bytes(&self) -> usize {
        self.rows.write_size().bytes
    }

    pub fn has_quota(&self, table: &str) -> bool {
        self.rows.quotas().apply_to(&format!("table:{table}"))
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

    /// The rows are deleted in the background.
    pub fn drop_dataset(&self, dataset: DatasetId) -> Result<()> {
        self.delete_record(RecordKind::Copy, &dataset.to_string())?;
        self.save_record(RecordKind::DroppedDataset, &dataset.to_string(), &DroppedDataset { dataset }, None)
    }

    /// Deletes some rows of a dropped dataset, and its record with the last of them. Returns where to continue. The
    /// transaction reads the record, because a restore can bring the dataset back.
    pub fn delete_dropped_rows(&self, dataset: DatasetId, start: &Bytes) -> Result<Option<Bytes>> {
        let name = dataset.to_string();
        if self.record::<DroppedDataset>(RecordKind::DroppedDataset, &name)?.is_none() {
            return Ok(None);
        }
        let page = self.rows.keys_to_delete(start, &dataset.rows().end, DELETED_ROWS_PER_STEP)?;
        page.keys.into_iter().try_for_each(|key| self.rows.delete(key))?;
        if page.next.is_none() {
            self.delete_record(RecordKind::DroppedDataset, &name)?;
        }
        Ok(page.next)
    }

    pub fn record<T: DeserializeOwned>(&self, kind: RecordKind, name: &str) -> Result<Option<T>> {
        self.rows.get(&kind.key(self.rows, name))?.map(|row| parse_record(&row.value)).transpose()
    }

    /// The records that the client may see, and whose names sort after `after`. The rows are not in that order, so this
    /// reads all of them.
    pub fn records<T: DeserializeOwned>(
        &self,
        kind: RecordKind,
        after: Option<&str>,
    ) -> impl Iterator<Item = Result<T>> + use<T> {
        let mut found = Vec::new();
        let after = after.unwrap_or_default().as_bytes();
        for row in self.scan(layout::with_prefix(&kind.prefix()), ScanOptions::forward(100)) {
            let value =
                row.and_then(|(_, value)| Ok(self.rows.meter().charge(value.len()).map(|()| value)?));
            let name = value.as_ref().ok().and_then(|value| Some(value.slice_ref(split_record(value)?.0)));
            found.extend(
                name.as_ref()
                    .is_none_or(|name| *name > after && self.permissions.shows(table_of(name)))
                    .then_some((name, value)),
            );
        }
        found.sort_by(|(left, _), (right, _)| left.cmp(right));
        found.into_iter().map(|(_, value)| parse_record(&value?))
    }

    /// `expire_at` is a Unix time in milliseconds.
    pub fn save_record(
        &self,
        kind: RecordKind,
        name: &str,
        record: &impl Serialize,
        expire_at: Option<u64>,
    ) -> Result<()> {
        Ok(self
            .rows
            .put(kind.key(self.rows, name), Row { value: encode_record(name, record)?, expire_at })?)
    }

    pub fn delete_record(&self, kind: RecordKind, name: &str) -> Result<()> {
        Ok(self.rows.delete(kind.key(self.rows, name))?)
    }

    /// Returns keys and values.
    fn scan(
        &self,
        range: Range<Bytes>,
        ScanOptions { direction, expected, is_validated, only }: ScanOptions,
    ) -> impl Iterator<Item = Result<(Bytes, Bytes)>> + use<'a> {
        let rows = self.rows;
        let mut unread = Some(range);
        let mut wanted = expected.min(MAX_PAGE_ROWS);
        let pages = std::iter::from_fn(move || {
            let Range { start, end } = unread.take()?;
            let limit = NonZeroUsize::new(wanted).unwrap_or(NonZeroUsize::MIN);
            wanted = MAX_PAGE_ROWS.min(4 * limit.get());
            let page = match is_validated {
                true => rows.scan_in(direction, &start, &end, limit),
                false => rows.scan_unvalidated(&start, &end, limit),
            };
            Some(page.map(|mut page| {
                unread = page.next.map(|next| match (direction, &only) {
                    (Direction::Forward, Some(set)) => set.skip_to_next(next)..end,
                    (Direction::Forward, None) => next..end,
                    (Direction::Backward, _) => start..next,
                });
                page.rows.retain(|(key, _)| only.as_ref().is_none_or(|set| set.contains(key)));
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

struct ScanOptions {
    direction: Direction,
    /// The rows of the first page. Later pages are larger.
    expected: usize,
    /// Only a forward scan can be unvalidated.
    is_validated: bool,
    only: Option<RowSet>,
}

impl ScanOptions {
    fn forward(expected: usize) -> Self {
        Self { direction: Direction::Forward, expected, is_validated: true, only: None }
    }
}

fn table_of(name: &[u8]) -> Resource<'_> {
    let in_arn = name.strip_prefix(b"table/").and_then(|rest| rest.split(|byte| *byte == b'/').next());
    Resource::named(ResourceKind::Table, in_arn.unwrap_or(name))
}

/// The name, a line break, and the record as JSON, which has no line break.
fn encode_record(name: &str, record: &impl Serialize) -> Result<Bytes> {
    let json = serde_json::to_vec(record).map_err(|_| Error::damaged("a record"))?;
    Ok([name.as_bytes(), b"\n", &json].concat().into())
}

fn split_record(value: &[u8]) -> Option<(&[u8], &[u8])> {
    Some(value.split_at(memchr::memrchr(b'\n', value)?))
}

pub fn parse_record<T: DeserializeOwned>(value: &[u8]) -> Result<T> {
    let record = split_record(value).and_then(|(_, json)| serde_json::from_slice(json).ok());
    record.ok_or_else(|| Error::damaged("a record"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::testing::assert_format;

    #[test]
    fn a_dropped_dataset_keeps_its_stored_format() {
        assert_format::<DroppedDataset>(r#"{"dataset": "0001020304050607"}"#);
    }
}
