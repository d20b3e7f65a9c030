//! Redis keys and collections, stored as rows of a transaction.
//!
//! The types in this module are handles without state. Each call reads from the transaction and writes to it. So a
//! command can safely have two handles for the same key.

mod btree;
mod collection;
mod database;
mod layout;
mod orphans;
mod page;
pub mod restore;

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::HashSet;
use std::num::NonZeroUsize;
use std::ops::RangeInclusive;
use std::time::Duration;

use bytes::Bytes;
use elastickv_access::{Action, Permissions};
use elastickv_store::{Row, StoreError, Transaction};
use elastickv_types::Span;
use elastickv_types::key_spaces::tag_of;
use tokio::time::Instant;

pub use btree::Entry;
pub use collection::{Collection, Tree};
pub use database::{Database, KeyPage, ScanMode};
pub use layout::{
    CodeTable, Cursor, DATABASES, EVENTS_KEY, TREES, UNBLOCK_TAG, database_of_root, database_span, partition,
    partition_at, root_key, skip_to_roots, split_name,
};
pub use orphans::collect_orphans;

use crate::error::{CommandError, Result};
use crate::grants;
pub use crate::key_type::KeyType;

/// The largest argument. A string or an element must be slightly smaller, because its row has further data.
pub const MAX_VALUE_BYTES: usize = 16 << 20;
const MAX_NAME_BYTES: usize = 64 << 10;
/// The approximate memory of an element in a reply, without its data.
const ELEMENT_OVERHEAD_BYTES: usize = 96;
/// Only every nth check of the time limit reads the clock. So a small command never fails, even if the process stalls.
const CHECKS_PER_CLOCK_READ: u64 = 32;

/// The type of the key with this root row.
pub fn root_type(rows: &Transaction, root_key: &Bytes) -> Result<Option<KeyType>, StoreError> {
    Ok(rows.get(root_key)?.map(|row| layout::key_type(&row.value)))
}

/// A Redis key, and the key of its root row.
#[derive(Clone, derive_more::Debug)]
#[debug("RootKey")]
struct RootKey {
    database: u8,
    name: Bytes,
    row: Bytes,
}

/// `None` if the key does not exist, and otherwise its expiry time.
type KeyPresence = Option<Option<u64>>;

/// What a command has done to a key.
#[derive(derive_more::Debug)]
#[debug("KeyChange")]
pub struct KeyChange {
    pub database: u8,
    pub name: Bytes,
    pub before: KeyPresence,
    pub after: KeyPresence,
}

/// Gives one command, transaction or script access to the rows.
#[derive(derive_more::Debug)]
#[debug("Storage({rows:?})")]
pub struct Storage<'t> {
    pub rows: &'t Transaction,
    /// Each access to a key is checked here, so a script or an option such as `SORT BY` cannot avoid the check.
    pub permissions: &'t Permissions,
    /// When the time limit began, and its length.
    time_limit: OnceCell<(Instant, Duration)>,
    time_checks: Cell<u64>,
    /// Root rows of collections that may have no elements.
    maybe_empty: RefCell<Vec<Bytes>>,
    /// Most commands use their key several times.
    last_key: Cell<Option<RootKey>>,
    /// The written keys with their earlier states, if someone wants to know them.
    written: RefCell<Option<Vec<(RootKey, KeyPresence)>>>,
}

impl<'t> Storage<'t> {
    pub fn new(rows: &'t Transaction, permissions: &'t Permissions) -> Self {
        let (time_limit, time_checks, maybe_empty, last_key, written) = Default::default();
        Self { rows, permissions, time_limit, time_checks, maybe_empty, last_key, written }
    }

    pub fn database(&'t self, index: u8) -> Database<'t> {
        Database::new(self, index)
    }

    fn root_key(&self, database: u8, name: &Bytes) -> RootKey {
        let last = self.last_key.take().filter(|key| key.database == database && key.name == name);
        let new = || RootKey { database, name: name.clone(), row: root_key(self.rows, database, name) };
        let key = last.unwrap_or_else(new);
        self.last_key.set(Some(key.clone()));
        key
    }

    fn put_root(&self, key: &RootKey, value: Bytes, expire_at: Option<u64>) -> Result<()> {
        if key.name.len() > MAX_NAME_BYTES {
            return Err(CommandError::fixed("ERR the key is longer than 64 KiB"));
        }
        self.note_write(key)?;
        Ok(self.rows.put(key.row.clone(), Row { value, expire_at })?)
    }

    fn delete_root(&self, key: RootKey) -> Result<()> {
        self.note_write(&key)?;
        Ok(self.rows.delete(key.row)?)
    }

    fn state(&self, key: &RootKey) -> Result<KeyPresence> {
        Ok(self.rows.get_unvalidated(&key.row)?.map(|row| row.expire_at))
    }

    fn note_write(&self, key: &RootKey) -> Result<()> {
        self.permissions.check(Action::Write, grants::key(key.database, &key.name))?;
        let mut written = self.written.borrow_mut();
        if let Some(written) =
            written.as_mut().filter(|it| it.last().is_none_or(|(last, _)| last.row != key.row))
        {
            written.push((key.clone(), self.state(key)?));
        }
        Ok(())
    }

    /// Starts or stops the recording for [`Self::take_changes`].
    pub fn record_changes(&self, is_wanted: bool) {
        self.written.replace(is_wanted.then(Vec::new));
    }

    pub fn take_changes(&self) -> Result<Vec<KeyChange>> {
        let mut seen = HashSet::new();
        let written =
            self.written.take().into_iter().flatten().filter(|(key, _)| seen.insert(key.row.clone()));
        let change = |(key, before): (RootKey, _)| {
            let after = self.state(&key)?;
            Ok(KeyChange { database: key.database, name: key.name, before, after })
        };
        written.map(change).collect()
    }

    /// Makes reads and writes fail after this time. Only the first call has an effect.
    pub fn limit_time(&self, limit: Duration) {
        self.time_limit.get_or_init(|| (Instant::now(), limit));
    }

    pub fn check_time(&self) -> Result<()> {
        self.rows.meter().check(0)?;
        self.time_checks.update(|count| count + 1);
        let is_late = self.time_checks.get().is_multiple_of(CHECKS_PER_CLOCK_READ)
            && self.time_limit.get().is_some_and(|(began, limit)| began.elapsed() >= *limit);
        let text = "ERR the request exceeded its time limit; its writes were undone. Split it into smaller \
                    requests, or raise busy-reply-threshold";
        if is_late { Err(CommandError::Abort(text.into())) } else { Ok(()) }
    }

    /// Counts one element of this size against the memory budget until the command ends, and checks the time limit.
    pub fn charge(&self, bytes: usize) -> Result<()> {
        self.check_time()?;
        Ok(self.rows.meter().charge(bytes + ELEMENT_OVERHEAD_BYTES)?)
    }

    /// Deletes some keys of one group from these databases, starting at `from`. Returns where to continue. The keys are not in
    /// the read set, so the commit succeeds even if keys change or expire all the time.
    pub fn delete_some_keys(
        &self,
        databases: RangeInclusive<u8>,
        from: Option<&Bytes>,
    ) -> Result<Option<Bytes>> {
        const LIMIT: NonZeroUsize = NonZeroUsize::new(10_000).unwrap();
        let Span { start, end } = layout::database_span(databases);
        let page = self.rows.keys_to_delete(from.map_or(&start, |from| from.max(&start)), &end, LIMIT)?;
        let mut roots = page.keys.into_iter().filter(|key| tag_of(key) == Some(layout::ROOT_TAG));
        roots.try_for_each(|key| self.rows.delete(key))?;
        Ok(page.next.map(|next| layout::skip_to(layout::ROOT_TAG, next)))
    }

    /// Deletes the collections that a command has left empty. Until then, they keep their expiry time, because the
    /// command may add elements again.
    pub fn delete_empty_collections(&self) -> Result<()> {
        self.maybe_empty.take().iter().try_for_each(|root_key| collection::delete_if_empty(self, root_key))
    }
}
