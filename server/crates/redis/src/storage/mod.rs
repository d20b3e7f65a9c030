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

use std::cell::{Cell, OnceCell, RefCell};
use std::num::NonZeroUsize;
use std::ops::RangeInclusive;
use std::time::Duration;

use bytes::Bytes;
use elastickv_store::{StoreError, Transaction};
use tokio::time::Instant;

pub use btree::Entry;
pub use collection::{Collection, Tree};
pub use database::{Database, KeyPage};
pub use elastickv_types::redis_layout::KeyType;
pub use layout::{DATABASES, InternalTable, TREES, is_bookkeeping, root_key};
pub use orphans::collect_orphans;

use crate::error::{CommandError, Result};

/// The largest string. Elements of collections must be slightly smaller.
pub const MAX_VALUE_BYTES: usize = 16 << 20;
/// The approximate memory of an element in a reply, without its data.
const ELEMENT_OVERHEAD_BYTES: usize = 96;
/// Only every nth check of the time limit reads the clock. So a small command never fails, even if the process stalls.
const CHECKS_PER_CLOCK_READ: u64 = 32;

/// The type of the key with this root row.
pub fn root_type(rows: &Transaction, root_key: &Bytes) -> Result<Option<KeyType>, StoreError> {
    Ok(rows.get(root_key)?.map(|row| layout::key_type(&row.value)))
}

/// Gives one command, transaction or script access to the rows.
#[derive(derive_more::Debug)]
#[debug("Storage({rows:?})")]
pub struct Storage<'t> {
    pub rows: &'t Transaction,
    /// When the time limit began, and its length.
    time_limit: OnceCell<(Instant, Duration)>,
    time_checks: Cell<u64>,
    /// Root rows of collections that may have no elements.
    maybe_empty: RefCell<Vec<Bytes>>,
}

impl<'t> Storage<'t> {
    pub fn new(rows: &'t Transaction) -> Self {
        let (time_limit, time_checks, maybe_empty) = Default::default();
        Self { rows, time_limit, time_checks, maybe_empty }
    }

    pub fn database(&'t self, index: u8) -> Database<'t> {
        Database::new(self, index)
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

    /// Deletes a batch of keys from these databases, starting at `from`. Returns where to continue. The keys are not in
    /// the read set, so the commit succeeds even if keys change or expire all the time.
    pub fn delete_some_keys(
        &self,
        databases: RangeInclusive<u8>,
        from: Option<&Bytes>,
    ) -> Result<Option<Bytes>> {
        const LIMIT: NonZeroUsize = NonZeroUsize::new(10_000).unwrap();
        // With data groups, the keys of one commit may total 2 MiB.
        const MAX_KEY_BYTES: usize = 512 << 10;
        let (start, _) = layout::root_range(*databases.start(), &Bytes::new());
        let (_, end) = layout::root_range(*databases.end(), &Bytes::new());
        let page = self.rows.scan_unvalidated(from.map_or(&start, |from| from.max(&start)), &end, LIMIT)?;
        let mut key_bytes = 0;
        for (key, _) in page.rows {
            if key_bytes >= MAX_KEY_BYTES {
                return Ok(Some(key));
            }
            key_bytes += key.len();
            self.rows.delete(key)?;
        }
        Ok(page.next)
    }

    /// Deletes the collections that a command has left empty. Until then, they keep their expiry time, because the
    /// command may add elements again.
    pub fn delete_empty_collections(&self) -> Result<()> {
        self.maybe_empty.take().iter().try_for_each(|root_key| collection::delete_if_empty(self, root_key))
    }
}
