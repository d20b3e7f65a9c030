//! The optimistic transactions of the [`Executor`](crate::Executor).
//!
//! A transaction reads from a snapshot and buffers its writes. It records which keys it has read. The commit fails with
//! a conflict if one of these keys has changed since the snapshot.
//!
//! Time stands still during a transaction, so a key may expire between its read and the commit. This is a conflict only
//! if the commit would bring the expired key back. Otherwise, a transaction that reads many short-lived keys could
//! never commit.

mod lost_rows;
mod meter;
mod predecessors;
mod recorded_reads;
mod snapshot;
mod write_buffer;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroUsize;
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use elastickv_access::{Author, Payer, Permissions, Quotas, UNRESTRICTED};
use elastickv_engine::Direction;
use elastickv_fsm::{Catalog, KeySet, Mutation, Mutations, ReadSet};
use elastickv_mvcc::{Gaps, ValueExpiry, expiry};
use elastickv_sys::safety_rules::SafetyRule;
use elastickv_txn::{LimitError, Limits, ReadPoint, WriteError, WriteRequest};
use elastickv_types::key_spaces::DYNAMODB_DATASETS;
use elastickv_types::{GroupId, KeySpan, Span, Timestamp};

use crate::calls::Router;
use crate::entries::entry_of;
use crate::error::StoreError;
use crate::groups::{Group, KeyAccess, is_sampled};
use crate::names::{NameHash, NameSecret};
use predecessors::Predecessors;
use recorded_reads::{CACHE_ENTRY_BYTES, MAX_RECORDED_BYTES, RecordedReads};
use snapshot::{Snapshot, StoredPage};
use write_buffer::{WriteBuffer, size_of_row};

pub use meter::Meter;
pub(super) use predecessors::UncommittedBatch;
pub(super) use snapshot::{MAX_PREFETCHED_KEYS, Obstacles, RemoteReads, register};
pub use write_buffer::{Row, WriteSize};

/// The maximum number of rows that the open savepoints may change together.
const MAX_SAVEPOINT_ROWS: usize = 250_000;
/// The sample of a request has at most this many entries.
const MAX_SAMPLED_ENTRIES: usize = 128;

/// Which writes a new transaction sees.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Freshness {
    /// Recent writes may be missing. In the home group, such a read never needs a log entry.
    Stale,
    /// All acknowledged writes.
    Acknowledged,
    /// All acknowledged writes, and all writes that are being replicated.
    Settled,
    /// Like `Acknowledged`, for a transaction whose reads are all validated. It neither asks other groups for their time
    /// nor waits for pending writes, because the validation also finds a write above its timestamp.
    Validated,
    /// For one part of a read whose parts share a timestamp. Nothing is validated.
    At(Timestamp),
}

/// The result of one step of a scan.
#[derive(derive_more::Debug)]
#[debug("RowPage({} rows)", rows.len())]
pub struct RowPage {
    pub rows: Vec<(Bytes, Row)>,
    /// The start of the next step, or `None` at the end of the range. More rows may follow an empty page.
    pub next: Option<Bytes>,
}

/// All methods may wait for the disk, so they must not run on the threads of the async runtime.
#[derive(derive_more::Debug)]
#[debug("Transaction(at {})", snapshot.timestamp())]
pub struct Transaction {
    snapshot: Snapshot,
    now_ms: u64,
    wall_ms: u64,
    ttl_start_ms: u64,
    limits: Limits,
    quotas: Arc<Quotas>,
    records_reads: bool,
    predecessors: Predecessors,
    writes: RefCell<WriteBuffer>,
    reads: RefCell<RecordedReads>,
    /// Set while a sampled request runs.
    accesses: RefCell<Option<Vec<KeyAccess>>>,
    meter: Meter,
}

/// A transaction whose timestamp is chosen, but whose snapshot is not open yet.
#[derive(Debug)]
pub(crate) struct PendingTransaction {
    router: Router,
    names: Arc<NameSecret>,
    quotas: Arc<Quotas>,
    group: Arc<Group>,
    others: BTreeSet<GroupId>,
    point: ReadPoint,

    wall_times: WallTimes,
    pub meter: Meter,
    /// Set in a shared lane. It limits the wait for another group.
    pub stall_timeout: Option<Duration>,
}

/// If the ceiling of the clock cannot be raised, a snapshot is older than these times. A TTL must not start in the
/// past then.
#[derive(Debug)]
pub(crate) struct WallTimes {
    pub current: Timestamp,
    /// The latest time that may be correct.
    pub latest: Timestamp,
}

/// What remains of a transaction after its snapshot is closed.
pub(crate) struct FinishedTransaction {
    pub group: Arc<Group>,
    /// Set if the transaction may have used other groups.
    pub catalog: Option<Arc<Catalog>>,
    pub write: WriteRequest,
    /// The commit must happen before this expiry.
    pub first_expiry: Option<ValueExpiry>,
    /// The same writes as in `write`, in the form that a later transaction can read.
    pub rows: BTreeMap<Bytes, Option<Row>>,
    /// Whether a job has waited for a call that no other job has shared.
    pub has_single_calls: bool,
}

impl PendingTransaction {
    pub fn new(
        router: Router,
        names: Arc<NameSecret>,
        quotas: Arc<Quotas>,
        group: Arc<Group>,
        others: BTreeSet<GroupId>,
        point: ReadPoint,
        wall_times: WallTimes,
    ) -> Self {
        Self {
            meter: Meter::new(&router.groups().control().memory().new_account()),
            router,
            names,
            quotas,
            group,
            others,
            point,
            wall_times,
            stall_timeout: None,
        }
    }

    /// Opens the snapshot. May block the thread.
    pub fn open(self, records_reads: bool) -> Result<Transaction, StoreError> {
        let Self { router, names, quotas, group, others, point, wall_times, meter, stall_timeout } = self;
        let limits = *group.limits();
        let snapshot = Snapshot::new(router, names, group, point.open()?, others, stall_timeout);
        let now_ms = snapshot.now().max(wall_times.current).unix_ms();
        Ok(Transaction {
            snapshot,
            now_ms,
            wall_ms: wall_times.current.unix_ms(),
            ttl_start_ms: now_ms.max(wall_times.latest.unix_ms()),
            limits,
            records_reads,
            quotas,
            predecessors: Predecessors::default(),
            writes: RefCell::default(),
            reads: RefCell::default(),
            accesses: RefCell::default(),
            meter,
        })
    }

    pub fn is_local(&self) -> bool {
        self.others.is_empty()
    }
}

impl Transaction {
    /// Makes the writes of these batches visible. Returns `None` if one of them cannot commit.
    pub(crate) fn after(self, batches: Vec<Arc<UncommittedBatch>>) -> Result<Option<Self>, StoreError> {
        let predecessors = Predecessors::missing_in(self.snapshot.view(), &self.snapshot.group, batches)?;
        Ok(predecessors.map(|predecessors| Self { predecessors, ..self }))
    }

    pub(crate) fn has_seen_predecessors(&self) -> bool {
        self.predecessors.were_seen()
    }

    pub(crate) fn set_remote_reads(&self, mode: RemoteReads) {
        self.snapshot.remote_reads.set(mode);
    }

    /// The leader's time at the start of the transaction, in Unix milliseconds.
    pub fn now_ms(&self) -> u64 {
        self.now_ms
    }

    /// The wall time. After a leader change, [`Self::now_ms`] can be up to 500 ms ahead of it (ADR 64).
    pub fn wall_ms(&self) -> u64 {
        self.wall_ms
    }

    /// The time from which a time to live counts. It is after [`Self::now_ms`] if the clock of this node may lag.
    pub fn ttl_start_ms(&self) -> u64 {
        self.ttl_start_ms
    }

    /// The timestamp of the snapshot.
    pub fn timestamp(&self) -> Timestamp {
        self.snapshot.timestamp()
    }

    /// When the last restore began that has changed keys of the home group.
    pub fn last_restore(&self) -> Timestamp {
        self.snapshot.last_restore()
    }

    /// Makes [`Self::timestamp`] cover the acknowledged writes of these keys, without reading them.
    pub fn cover(&self, start: &[u8], end: &[u8]) {
        self.snapshot.require_group_times();
        self.snapshot.check_span(KeySpan { start, end });
    }

    pub fn quotas(&self) -> &Quotas {
        &self.quotas
    }

    /// What the author of a stored setting may do now. `None` while this node cannot know that. A setting without an
    /// author is not restricted.
    pub fn permissions_of(&self, author: Option<&Author>) -> Option<Permissions> {
        let authenticator = self.quotas.authenticator();
        match author {
            Some(author) if authenticator.is_required() && !SafetyRule::DeliveryGrants.is_disabled() => {
                authenticator.users().table().permissions_of(author)
            }
            _ => Some(UNRESTRICTED.clone()),
        }
    }

    pub fn meter(&self) -> &Meter {
        &self.meter
    }

    /// A keyed hash of a name, for the key of a row. It never changes during the life of a cluster.
    pub fn hash_name(&self, name: &[u8]) -> NameHash {
        self.snapshot.hash_name(name)
    }

    /// Whether the home group serves a key. Any other key makes the request slower.
    pub fn is_at_home(&self, key: &[u8]) -> bool {
        self.snapshot.serves(KeySet::Key(key))
    }

    /// Whether the current run will be discarded, because some rows only seemed to be missing.
    pub fn is_incomplete(&self) -> bool {
        self.snapshot.has_obstacles()
    }

    /// Whether the transaction may use only its home group.
    pub fn is_local(&self) -> bool {
        self.snapshot.is_local()
    }

    pub(crate) fn take_obstacles(&self) -> Option<Obstacles> {
        self.snapshot.take_obstacles()
    }

    pub(crate) fn check_reads(&self) -> Result<(), StoreError> {
        self.snapshot.check_reads()
    }

    /// Runs one request of a client. Some requests are sampled, to find the hot keys.
    pub fn request<T>(&self, work: impl FnOnce() -> T) -> T {
        self.accesses.replace(is_sampled().then(Vec::new));
        let result = work();
        if let Some(accesses) = self.accesses.take()
            && !self.is_incomplete()
        {
            for access in accesses {
                self.snapshot.group.record_access(&access.key, access.is_write);
            }
        }
        result
    }

    /// A request counts once for each entry. If it reads and writes an entry, it counts as a write.
    fn note_access(&self, key: &Bytes, is_write: bool) {
        let Some(accesses) = &mut *self.accesses.borrow_mut() else { return };
        let Some(entry) = entry_of(key) else { return };
        if let Some(known) = accesses.iter_mut().find(|access| entry_of(&access.key) == Some(entry)) {
            known.is_write |= is_write;
        } else if accesses.len() < MAX_SAMPLED_ENTRIES {
            accesses.push(KeyAccess { key: key.clone(), is_write });
        }
    }

    fn is_recording(&self) -> bool {
        self.records_reads && !self.is_incomplete()
    }

    /// Reads a row. If it changes before the commit, the transaction has a conflict.
    pub fn get(&self, key: &Bytes) -> Result<Option<Row>, StoreError> {
        let row = self.get_unvalidated(key)?;
        if self.is_recording() && self.written(key).is_none() {
            let mut reads = self.reads.borrow_mut();
            if reads.keys.contains_key(key) || reads.has_room_for(key.len()) {
                reads.keys.insert(key.clone(), row.as_ref().and_then(|row| row.expire_at));
            }
        }
        Ok(row)
    }

    /// Makes the commit fail if this key expires before the commit. The transaction must have read the key.
    pub fn require_unexpired(&self, key: &Bytes) {
        self.reads.borrow_mut().require_unexpired(key);
    }

    /// Whether the caller must repeat the transaction with [`Freshness::Settled`] to get linearizable results. This is
    /// needed if a read-only transaction saw a value as expired, but a pending write may extend the life of that value.
    /// If the transaction writes, its commit detects the pending write instead.
    pub(crate) fn needs_settled_snapshot(&self) -> bool {
        self.reads.borrow().saw_recent_expiry && self.write_size().rows == 0
    }

    /// Reads a row without adding it to the read set. This is safe if every change of this row also changes another
    /// row, and that row is in the read set.
    pub fn get_unvalidated(&self, key: &Bytes) -> Result<Option<Row>, StoreError> {
        self.note_access(key, false);
        if let Some(row) = self.written(key).or_else(|| self.predecessors.get(key)) {
            return Ok(row.filter(|row| self.is_alive(row)));
        }
        if let Some(row) = self.reads.borrow().cache.get(key) {
            return Ok(row.clone());
        }
        self.limits.check_key(key)?;
        let mut is_in_reach = true;
        let stored = self.meter.load(key, || {
            let stored = self.snapshot.get(key)?;
            is_in_reach = stored.is_some();
            Ok(stored.flatten())
        })?;
        if !is_in_reach {
            return Ok(None);
        }
        let row = stored.and_then(|stored| self.visible(stored.value, stored.expire_at));
        self.reads.borrow_mut().cache_row(key, row.clone());
        self.meter.record_rows(size_of_row(key, row.as_ref()), self.reads.borrow().cached_bytes)?;
        Ok(row)
    }

    /// Fills the cache with the rows of other groups. Otherwise, each of them would need a call.
    pub(crate) fn prefetch<'a>(&self, keys: impl IntoIterator<Item = &'a Bytes>) -> Result<(), StoreError> {
        let missing =
            keys.into_iter().filter(|key| !self.reads.borrow().cache.contains_key(*key)).cloned().collect();
        for (key, stored) in self.snapshot.get_from_others(missing)? {
            let row = stored.and_then(|stored| self.visible(stored.value, stored.expire_at));
            self.reads.borrow_mut().cache_row(&key, row);
        }
        Ok(())
    }

    /// Whether the key was written or deleted after a timestamp. Includes the writes of this transaction.
    pub fn changed_after(&self, key: &Bytes, timestamp: Timestamp) -> Result<bool, StoreError> {
        self.limits.check_key(key)?;
        self.meter.check(key.len())?;
        let has_changed = self.snapshot.changed_after(key, timestamp)?;
        if self.is_recording() {
            self.reads.borrow_mut().keys.entry(key.clone()).or_default();
        }
        Ok(has_changed == Some(true) || self.written(key).is_some() || self.predecessors.get(key).is_some())
    }

    /// Reads the first rows of `start..end`, in the order of their keys. `limit` does not apply to buffered writes.
    pub fn scan(&self, start: &Bytes, end: &Bytes, limit: NonZeroUsize) -> Result<RowPage, StoreError> {
        self.scan_in(Direction::Forward, start, end, limit)
    }

    /// Like [`Transaction::scan`]. A backward scan reads the last rows, and [`RowPage::next`] is the next `end`.
    pub fn scan_in(
        &self,
        direction: Direction,
        start: &Bytes,
        end: &Bytes,
        limit: NonZeroUsize,
    ) -> Result<RowPage, StoreError> {
        let gaps = if self.records_reads { Gaps::Visit } else { Gaps::Skip };
        self.scan_page(direction, start, end, limit, gaps, |start, end, rows| {
            if !self.is_recording() {
                return;
            }
            let mut reads = self.reads.borrow_mut();
            if reads.has_room_for(start.len() + end.len()) {
                reads.ranges.push((start.clone(), end.clone()));
            }
            reads.scanned_rows += rows;
        })
    }

    /// Like [`Transaction::scan`], but the transaction succeeds even if the rows have changed meanwhile.
    pub fn scan_unvalidated(
        &self,
        start: &Bytes,
        end: &Bytes,
        limit: NonZeroUsize,
    ) -> Result<RowPage, StoreError> {
        self.snapshot.require_group_times();
        self.scan_page(Direction::Forward, start, end, limit, Gaps::Skip, |_, _, _| {})
    }

    /// `record` gets the range of the page and the number of its stored rows.
    fn scan_page(
        &self,
        direction: Direction,
        start: &Bytes,
        end: &Bytes,
        limit: NonZeroUsize,
        gaps: Gaps,
        record: impl FnOnce(&Bytes, &Bytes, usize),
    ) -> Result<RowPage, StoreError> {
        if start >= end {
            return Ok(RowPage { rows: Vec::new(), next: None });
        }
        if start.starts_with(DYNAMODB_DATASETS) {
            // A query begins at its partition key. The start of other scans is no key of a client.
            self.note_access(start, false);
        }
        let span = Span { start: start.clone(), end: end.clone() };
        let StoredPage { pairs, next } =
            self.snapshot.scan(span, direction, limit, self.limits.page_bytes, gaps)?;
        let bytes = pairs.iter().map(|pair| CACHE_ENTRY_BYTES + pair.key.len() + pair.value.len()).sum();
        self.meter.record_rows(bytes, bytes + self.reads.borrow().cached_bytes)?;
        let (start, end) = match direction {
            Direction::Forward => (start, next.as_ref().unwrap_or(end)),
            Direction::Backward => (next.as_ref().unwrap_or(start), end),
        };
        let stored = pairs.into_iter().map(|pair| (pair.key, self.visible(pair.value, pair.expire_at)));
        let mut rows: BTreeMap<_, _> = stored.collect();
        record(start, end, rows.len());
        rows.extend(
            self.predecessors.rows_in(KeySpan { start, end }).map(|(key, row)| (key.clone(), row.clone())),
        );
        for layer in self.writes.borrow().layers() {
            let written = layer.range::<Bytes, _>((Bound::Included(start), Bound::Excluded(end)));
            rows.extend(written.map(|(key, row)| (key.clone(), row.clone())));
        }
        let rows =
            rows.into_iter().filter_map(|(key, row)| Some((key, row.filter(|row| self.is_alive(row))?)));
        let rows = if direction == Direction::Forward { rows.collect() } else { rows.rev().collect() };
        Ok(RowPage { rows, next })
    }

    /// Buffers a write. A row that has already expired deletes the key.
    pub fn put(&self, key: Bytes, row: Row) -> Result<(), StoreError> {
        let found = row.value.len();
        let limit = self.limits.value_bytes;
        if found > limit {
            return Err(LimitError::ValueTooLarge { found, limit }.into());
        }
        let row = Some(row).filter(|row| self.is_alive(row));
        self.write(key, row)
    }

    pub fn delete(&self, key: Bytes) -> Result<(), StoreError> {
        self.write(key, None)
    }

    /// Runs `work`. If it fails, its writes are undone. The size limits of a write apply to the outermost savepoint.
    pub fn savepoint<T, E>(&self, work: impl FnOnce() -> Result<T, E>) -> Result<T, E> {
        self.writes.borrow_mut().open_savepoint();
        let result = work();
        self.writes.borrow_mut().close_savepoint(result.is_ok());
        result
    }

    /// Calls `visit` for each key that was written since the innermost savepoint.
    pub fn for_each_written_key(&self, visit: impl FnMut(&Bytes)) {
        self.writes.borrow().keys_since_savepoint().for_each(visit);
    }

    /// Charges the writes since the innermost savepoint to their write budgets. Returns how long the client must wait.
    pub(super) fn spend_write_budgets(&self, payer: Option<Payer>) -> Result<Duration, StoreError> {
        Ok(self.quotas.spend_for_rows(self.writes.borrow().sizes_since_savepoint(), payer)?)
    }

    pub(crate) fn has_written_since_savepoint(&self) -> bool {
        self.writes.borrow().keys_since_savepoint().next().is_some()
    }

    /// No savepoint may be open.
    pub(crate) fn discard_writes(&self) {
        self.writes.take();
    }

    pub fn write_size(&self) -> WriteSize {
        self.writes.borrow().size()
    }

    fn write(&self, key: Bytes, row: Option<Row>) -> Result<(), StoreError> {
        self.limits.check_key(&key)?;
        self.snapshot.check_write(&key);
        self.note_access(&key, true);
        let mut writes = self.writes.borrow_mut();
        writes.insert(key, row);
        let WriteSize { rows, bytes } = writes.size_of_savepoints();
        if rows > MAX_SAVEPOINT_ROWS {
            return Err(LimitError::TooManyMutations { found: rows, limit: MAX_SAVEPOINT_ROWS }.into());
        }
        if bytes > self.limits.write_bytes {
            Err(LimitError::WriteTooLarge { found: bytes, limit: self.limits.write_bytes }.into())
        } else {
            Ok(())
        }
    }

    /// The buffered state of a key, or `None` if this transaction has not written the key.
    fn written(&self, key: &Bytes) -> Option<Option<Row>> {
        self.writes.borrow().layers().rev().find_map(|layer| layer.get(key).cloned())
    }

    fn is_alive(&self, row: &Row) -> bool {
        row.expire_at.is_none_or(|at| at > self.now_ms())
    }

    /// Converts a row that was visible at the timestamp of the snapshot. The row may have expired since then.
    fn visible(&self, value: Bytes, expire_at: u64) -> Option<Row> {
        let row = Row { value, expire_at: (expire_at != expiry::NEVER).then_some(expire_at) };
        let is_alive = self.is_alive(&row);
        self.reads.borrow_mut().saw_recent_expiry |= !is_alive;
        is_alive.then_some(row)
    }

    /// Closes the snapshot. Fails if the reads are too large to validate.
    pub(crate) fn finish(self) -> Result<FinishedTransaction, StoreError> {
        self.check_reads()?;
        assert!(!self.snapshot.has_obstacles(), "a run that has missed rows must not commit");
        let rows = self.writes.take().into_rows();
        let mutations = Mutations::of(rows.iter().map(|(key, row)| match row {
            Some(Row { value, expire_at }) => {
                Mutation::Put { key, value, expire_at: expire_at.unwrap_or(expiry::NEVER) }
            }
            None => Mutation::Delete { key },
        }));
        let mutations = mutations.map_err(LimitError::from)?;
        let mut recorded = self.reads.take();
        let needs_validation = if rows.is_empty() {
            self.predecessors.were_seen() || !(self.is_local() || recorded.is_empty())
        } else {
            !self.predecessors.is_empty() || !recorded.is_empty()
        };
        let mut reads = None;
        if needs_validation && !SafetyRule::LocalReadSets.is_disabled() {
            recorded.require_unexpired_for(&rows);
            reads = Some(self.read_set(&recorded)?);
        }
        Ok(FinishedTransaction {
            group: self.snapshot.group.clone(),
            catalog: (!self.is_local()).then(|| self.snapshot.catalog().clone()),
            first_expiry: recorded.first_expiry.filter(|_| reads.is_some()),
            write: WriteRequest { reads, mutations, ..WriteRequest::default() },
            rows,
            has_single_calls: self.snapshot.has_single_calls.get(),
        })
    }

    fn read_set(&self, recorded: &RecordedReads) -> Result<ReadSet, StoreError> {
        let zero = || WriteError::Damaged("timestamp zero cannot be read".to_owned());
        let mut reads = ReadSet::builder(self.snapshot.timestamp()).ok_or_else(zero)?;
        let spans = recorded.ranges.iter().map(|(start, end)| KeySpan { start, end }).collect();
        self.predecessors.record(recorded.keys.keys(), spans, &mut reads).map_err(LimitError::from)?;
        let reads = reads.build();
        let Limits { validated_rows, page_bytes, .. } = self.limits;
        if recorded.scanned_rows > validated_rows
            || recorded.bytes > MAX_RECORDED_BYTES
            || reads.encoded_len() > 4 * page_bytes
        {
            return Err(WriteError::TooMuchRead { limit: validated_rows }.into());
        }
        Ok(reads)
    }
}
