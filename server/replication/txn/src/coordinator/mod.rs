//! Serves the read and write requests of clients for one group.

mod across_groups;
mod changes;
mod local_transactions;
mod locking;
mod writes;

use std::num::{NonZeroU32, NonZeroUsize};
use std::time::Duration;

use bytes::Bytes;
use elastickv_consensus::{GroupError, GroupHandle};
use elastickv_engine::Direction;
use elastickv_fsm::{KeySet, KeySpan, LockStatistics};
use elastickv_mvcc::{
    Gaps, KeyHistory, PageLimit, ReadPins, ReadValue, RowError, ScanRequest, ScanToken, ScannedPair, expiry,
};
use elastickv_types::{LogIndex, Span, Timestamp};
use serde::{Deserialize, Serialize};

use crate::clock::{HybridClock, TimestampRange};
use crate::digest::{self, DigestPosition, ReplicaDigest};
use crate::gc_scheduler::{GarbageCollector, GcStats};
use crate::holds::{HoldId, HoldStats, Holds};
use crate::limits::{LimitError, Limits};
use crate::lock_cleanup;
use crate::lock_waits::LockWaits;
use crate::memory::{MEMORY_UNIT_BYTES, MemoryBudget, MemoryCharge};
use crate::proposer::{AdmissionCheck, Proposer};
use crate::read_pool::ReadPool;
use crate::reads::{Consistency, ReadAt, ReadCoordinator, ReadFailure, ReadPoint, TimestampedView};
use crate::timestamp_oracle::TimestampOracle;
use crate::write::{AdmissionError, DiskUse, WriteRequest};

pub use across_groups::{RunningTransaction, TransactionStatus, ValidatedPart};
pub use changes::below_prepared;
pub use writes::DeleteRangeResult;

/// The maximum number of rows that one page may visit.
const MAX_VISITED_ROWS: usize = 10 * PageLimit::VISITED;

/// The result of a read, and the applied log index at the time of the read.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ReadOutput<T> {
    pub index: LogIndex,
    /// No later write can change the result at this timestamp. A write can use this timestamp for its read set.
    pub at: Timestamp,
    pub found: T,
}

#[derive(Clone, derive_more::Debug, Serialize, Deserialize)]
#[debug("RangeScan({direction:?} {at:?} limit {limit:?} after {token:?})")]
pub struct RangeScan {
    pub start: Bytes,
    pub end: Bytes,
    pub at: ReadAt,
    pub direction: Direction,
    pub keys_only: bool,
    /// Maximum number of pairs; `None` means as many as a page can contain.
    pub limit: Option<usize>,
    /// The token from the previous page. The scan continues at the timestamp of that page.
    pub token: Option<ScanToken>,
    /// Whether the client supports scan tokens. If `true`, a page may end early and may even be empty. If `false`, the
    /// client cannot recognize a partial result. So the scan fails if the result needs more than one page.
    pub resumes: bool,
    /// The id of a hold: a lease that keeps the timestamp readable for the following pages.
    pub hold: Option<HoldId>,
}

impl RangeScan {
    /// The first page of the newest values, in ascending order.
    pub fn of(Span { start, end }: Span) -> Self {
        Self {
            start,
            end,
            at: ReadAt::Newest,
            direction: Direction::Forward,
            keys_only: false,
            limit: None,
            token: None,
            resumes: true,
            hold: None,
        }
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ScanPage {
    pub pairs: Vec<ScannedPair>,
    /// Whether the page ended before the end of the range and before the requested limit.
    pub truncated: bool,
    /// The token for the next page; `None` at the end of the range.
    pub next: Option<ScanToken>,
    /// The read timestamp of this page and of all following pages.
    pub at: Timestamp,
    /// The hold keeps the timestamp readable until this time.
    pub held_until: Option<Timestamp>,
}

#[derive(Clone, derive_more::Debug)]
#[debug("CoordinatorParts({group:?}, retention {retention:?})")]
pub struct CoordinatorParts {
    pub group: GroupHandle,
    pub clock: HybridClock,
    pub limits: Limits,
    pub admission: AdmissionCheck,
    /// How long old versions stay readable.
    pub retention: Duration,
    /// The rate of garbage collection in rows per second; `None` disables it.
    pub gc_rate: Option<NonZeroU32>,
    pub read_pool: ReadPool,
    pub memory: MemoryBudget,
    pub lock_waits: LockWaits,
}

#[derive(Clone, derive_more::Debug)]
#[debug("Coordinator({group:?}, {proposer:?})")]
pub struct Coordinator {
    group: GroupHandle,
    oracle: TimestampOracle,
    proposer: Proposer,
    reads: ReadCoordinator,
    read_pool: ReadPool,
    memory: MemoryBudget,
    limits: Limits,
    admission: AdmissionCheck,
    pins: ReadPins,
    holds: Holds,
    collector: GarbageCollector,
    running: across_groups::RunningTransactions,
}

impl Coordinator {
    pub fn start(parts: CoordinatorParts) -> Self {
        let CoordinatorParts {
            group,
            clock,
            limits,
            admission,
            retention,
            gc_rate,
            read_pool,
            memory,
            lock_waits,
        } = parts;
        let oracle = TimestampOracle::new(clock);
        let pins = ReadPins::new(group.timestamps().oldest);
        let holds = Holds::new(pins.clone(), oracle.clock().clone(), retention);
        let proposer = Proposer::start(
            group.clone(),
            oracle.clone(),
            admission.clone(),
            retention,
            pins.clone(),
            holds.clone(),
        );
        let reads =
            ReadCoordinator::new(group.clone(), oracle.clone(), proposer.clone(), lock_waits, retention);
        let collector = GarbageCollector::start(group.clone(), pins.clone(), gc_rate, admission.clone());
        group.start_repairs(pins.clone());
        lock_cleanup::start(&group, oracle.clock().clone(), proposer.clone());
        Self {
            group,
            oracle,
            proposer,
            reads,
            read_pool,
            memory,
            limits,
            admission,
            pins,
            holds,
            collector,
            running: Default::default(),
        }
    }

    pub fn handle(&self) -> &GroupHandle {
        &self.group
    }

    pub fn limits(&self) -> &Limits {
        &self.limits
    }

    /// The memory budget of the node.
    pub fn memory(&self) -> &MemoryBudget {
        &self.memory
    }

    pub fn clock(&self) -> &HybridClock {
        self.oracle.clock()
    }

    pub fn pending_writes(&self) -> usize {
        self.proposer.pending_writes()
    }

    pub fn gc_stats(&self) -> GcStats {
        self.collector.stats()
    }

    pub fn locked(&self) -> LockStatistics {
        self.group.locked()
    }

    pub fn hold_stats(&self) -> HoldStats {
        self.holds.stats()
    }

    /// Ends the holds that delay garbage collection. Returns whether there were any.
    pub fn give_up_holds(&self) -> bool {
        self.holds.give_up()
    }

    /// Creates or renews a lease that keeps a timestamp readable, or releases the lease.
    pub fn hold(&self, id: HoldId, at: Option<Timestamp>) -> Option<Timestamp> {
        if at.is_none() {
            self.holds.release(id);
        }
        self.holds.acquire(id, at?)
    }

    /// Checks whether the node currently accepts writes with this effect on disk space.
    pub fn check_admission(&self, disk_use: DiskUse<'_>) -> Result<(), AdmissionError> {
        (self.admission)(disk_use)
    }

    pub fn check_limits(&self, request: &WriteRequest) -> Result<(), LimitError> {
        self.limits.check_request(request)
    }

    /// Waits until this node is the leader and its clock is past all timestamps of earlier leaders.
    pub async fn wait_for_leadership(&self) -> Result<(), ReadFailure> {
        Ok(self.reads.wait_for_leadership().await.map(drop)?)
    }

    /// The expiry time of a value that is written now, based on the leader's clock.
    pub fn expire_at(&self, ttl: Duration) -> u64 {
        let clock = self.oracle.clock();
        expiry::expire_at(clock.now().max(clock.latest_wall_time()), ttl)
    }

    /// Returns a timestamp for repeatable reads. All up-to-date replicas return the same data for this timestamp. The
    /// timestamp stays usable until garbage collection passes it.
    pub async fn begin(&self, at: ReadAt) -> Result<Timestamp, ReadFailure> {
        self.reads.begin(KeySet::NONE, at).await
    }

    /// Like [`Self::begin`], but also above the committed transactions that still hold keys of the span.
    pub async fn begin_for(&self, span: KeySpan<'_>) -> Result<Timestamp, ReadFailure> {
        self.reads.begin(KeySet::Span(span), ReadAt::Newest).await
    }

    /// One page of [`RowReader::live_keys`](elastickv_mvcc::RowReader::live_keys). `at` may be from another leader.
    pub async fn live_keys(
        &self,
        span: KeySpan<'_>,
        at: ReadAt,
        visit: impl FnMut(Bytes, u64),
    ) -> Result<Option<Bytes>, ReadFailure> {
        if let ReadAt::Timestamp(at) = at {
            self.reads.wait_for_leadership().await?;
            self.clock().advance_to(at);
        }
        let read = self.reads.single_read(KeySet::Span(span), at, Consistency::Linearizable).await?;
        Ok(self
            .read_pool
            .read_page(move || read.rows().live_keys(span, read.at, PageLimit::VISITED, visit))
            .await?)
    }

    pub async fn get(
        &self,
        key: Bytes,
        at: ReadAt,
        consistency: Consistency,
    ) -> Result<ReadOutput<Option<ReadValue>>, ReadFailure> {
        self.limits.check_key(&key)?;
        if (at, consistency) == (ReadAt::Newest, Consistency::Linearizable) {
            let ReadOutput { index, at, mut found } = self.get_many(&[key], at, consistency).await?;
            return Ok(ReadOutput { index, at, found: found.pop().flatten() });
        }
        let point = self.reads.single_read_point(KeySet::Key(&key), at, consistency).await?;
        let large_keys = self.read_pool.large_keys().clone();
        let is_large = {
            let (large_keys, key) = (large_keys.clone(), key.clone());
            move || large_keys.contains(&key)
        };
        let lookup = move || {
            let read = point.open_for(KeySet::Key(&key))?;
            let output = read_output(read, |read| Ok(read.rows().get(&key, read.at)?))?;
            large_keys.record(&key, value_bytes(&output.found));
            Ok(output)
        };
        self.look_up_values(lookup, is_large, value_bytes).await
    }

    /// Reads several keys at one timestamp, in the given order. Stops when a page is full, but returns at
    /// least one result. The caller can read the remaining keys at the same timestamp.
    pub async fn get_many(
        &self,
        keys: &[Bytes],
        at: ReadAt,
        consistency: Consistency,
    ) -> Result<ReadOutput<Vec<Option<ReadValue>>>, ReadFailure> {
        self.limits.check_keys(keys)?;
        let (key_set, keys, page_bytes) = (KeySet::Keys(keys), keys.to_vec(), self.limits.page_bytes);
        let large_keys = self.read_pool.large_keys().clone();
        let is_large = {
            let (large_keys, keys) = (large_keys.clone(), keys.clone());
            move || keys.iter().any(|key| large_keys.contains(key))
        };
        let read_page = move |point: ReadPoint| {
            let read = point.open_for(KeySet::Keys(&keys))?;
            let (mut found, mut bytes, mut has_expired) = (Vec::with_capacity(keys.len()), 0, false);
            for key in &keys {
                let value = read.rows().get(key, read.settled)?;
                has_expired |=
                    value.as_ref().is_some_and(|value| expiry::is_expired(value.expire_at, read.at));
                bytes += value_bytes(&value);
                large_keys.record(key, value_bytes(&value));
                if bytes > page_bytes && !found.is_empty() {
                    break;
                }
                found.push(value);
            }
            read_output(read, |_| Ok((found, has_expired)))
        };
        let read_again = read_page.clone();
        let size = |(values, _): &(Vec<_>, bool)| values.iter().map(value_bytes).sum::<usize>();
        let point = self.reads.single_read_point(key_set, at, consistency).await?;
        let mut output = self.look_up_values(move || read_page(point), is_large.clone(), size).await?;
        if output.found.1 {
            // The result contains a value that has just expired. Other readers may already have seen the value as
            // expired. So wait for pending writes and read again at a later timestamp.
            let point = self.reads.repeatable_read_point(key_set, at, consistency).await?;
            output = self.look_up_values(move || read_again(point), is_large, size).await?;
        }
        let ReadOutput { index, at, found: (found, _) } = output;
        Ok(ReadOutput { index, at, found })
    }

    async fn look_up<T: Send + 'static>(
        &self,
        lookup: impl FnOnce() -> Result<T, ReadFailure> + Send + 'static,
    ) -> Result<T, ReadFailure> {
        let output = self.read_pool.run(lookup).await;
        output.ok_or_else(|| GroupError::Stopped("a row lookup panicked".to_owned()))?
    }

    /// The values count against the memory budget until the caller runs again. Large values are read like pages, so
    /// that the lookup threads stay available.
    async fn look_up_values<T: Send + 'static>(
        &self,
        lookup: impl FnOnce() -> Result<ReadOutput<T>, ReadFailure> + Send + 'static,
        is_large: impl FnOnce() -> bool + Send + 'static,
        size: fn(&T) -> usize,
    ) -> Result<ReadOutput<T>, ReadFailure> {
        let memory = self.memory.clone();
        let lookup = move || {
            let output = lookup()?;
            Ok::<_, ReadFailure>((charge_result(&memory, size(&output.found))?, output))
        };
        // The check runs as late as possible, because an earlier lookup in the queue may find the first large value.
        let unless_large = move || Ok(if is_large() { Err(lookup) } else { Ok(lookup()?) });
        match self.look_up(unless_large).await? {
            Ok((_charge, output)) => Ok(output),
            Err(lookup) => {
                let (charge, output) = Box::pin(self.read_pool.read_page(lookup)).await?;
                return_to_runtime(charge).await;
                Ok(output)
            }
        }
    }

    pub async fn scan(
        &self,
        scan: RangeScan,
        consistency: Consistency,
    ) -> Result<ReadOutput<ScanPage>, ReadFailure> {
        self.scan_with(scan, consistency, Gaps::Skip).await
    }

    pub async fn scan_with(
        &self,
        scan: RangeScan,
        consistency: Consistency,
        gaps: Gaps,
    ) -> Result<ReadOutput<ScanPage>, ReadFailure> {
        let at = scan.page_at(consistency);
        let keys = KeySet::Span(scan.remaining());
        let mut read = self.reads.repeatable_read(keys, at, consistency).await?;
        if scan.token.is_some() && read.settled < read.at {
            // This replica has applied fewer entries than the replica that returned the previous pages.
            read = self.reads.repeatable_read(keys, at, Consistency::Linearizable).await?;
        }
        let max_pairs = scan.limit.unwrap_or(usize::MAX);
        let pairs = NonZeroUsize::new(max_pairs.min(self.limits.page_pairs));
        let limit =
            pairs.map(|pairs| PageLimit { pairs, bytes: self.limits.page_bytes, visited: MAX_VISITED_ROWS });
        let read_page = || read_output(read, |read| Ok(scan.page(read, max_pairs, limit, gaps)?));
        let mut output = self.read_pool.read_page(read_page).await?;
        let page = &mut output.found;
        let bytes = page.pairs.iter().map(|pair| pair.key.len() + pair.value.len()).sum();
        let charge = charge_result(&self.memory, bytes)?;
        if page.truncated && !scan.resumes {
            return Err(ReadFailure::ScanTooLarge { pairs: page.pairs.len() });
        }
        if let Some(hold) = scan.hold
            && consistency == Consistency::Linearizable
        {
            match page.next {
                Some(_) => page.held_until = self.holds.acquire(hold, page.at),
                None => self.holds.release(hold),
            }
        }
        return_to_runtime(charge).await;
        Ok(output)
    }

    /// Returns the versions of a key up to a timestamp, newest first.
    pub async fn history(
        &self,
        key: &[u8],
        from: ReadAt,
        limit: Option<usize>,
        consistency: Consistency,
    ) -> Result<ReadOutput<KeyHistory>, ReadFailure> {
        self.limits.check_key(key)?;
        let read = self.reads.single_read(KeySet::Key(key), from, consistency).await?;
        let pairs = limit.unwrap_or(usize::MAX).min(self.limits.page_pairs);
        let pairs = NonZeroUsize::new(pairs).unwrap_or(NonZeroUsize::MIN);
        let limit = PageLimit { pairs, bytes: self.limits.page_bytes, visited: MAX_VISITED_ROWS };
        let read_page = || read_output(read, |read| Ok(read.rows().history(key, read.at, limit)?));
        let output = self.read_pool.read_page(read_page).await?;
        let bytes = output.found.versions.iter().map(|version| version.value.len()).sum();
        return_to_runtime(charge_result(&self.memory, bytes)?).await;
        Ok(output)
    }

    /// Allocates timestamps for clients. The new timestamps are above all previously assigned timestamps and below all
    /// future timestamps. A reader that starts afterwards sees every write up to the new timestamps.
    pub async fn allocate_timestamps(&self, count: NonZeroU32) -> Result<TimestampRange, ReadFailure> {
        self.limits.check_timestamp_count(count)?;
        let count = u64::from(count.get());
        loop {
            let term = self.reads.wait_for_leadership().await?;
            let Ok(allocated) = self.oracle.allocate(term, count) else { continue };
            let Some(allocated) = allocated else {
                let needed = self.oracle.clock().now().checked_add(count).unwrap_or(Timestamp::MAX);
                // A client that asks for more timestamps than the clock produces must not push the clock ahead.
                self.reads.wait_until_readable(needed).await;
                if self.reads.ensure_ceiling_above(needed).await {
                    continue;
                }
                self.group.confirm_leadership().await?;
                return Err(ReadFailure::InFuture { asked: needed, now: self.oracle.ceiling().limit() });
            };
            // Confirm leadership after the allocation. If this node is still the leader, no newer leader can have
            // assigned higher timestamps.
            if self.group.confirm_leadership().await?.term == term {
                self.oracle.wait_until_settled(allocated.last).await;
                return Ok(allocated);
            }
        }
    }

    /// Returns a digest of all commits up to a timestamp. Waits until the given log index is applied.
    pub async fn digest(&self, at: Option<DigestPosition>) -> Result<ReplicaDigest, ReadFailure> {
        digest::compute(&self.group, &self.reads, &self.pins, at).await
    }

    pub async fn digest_position(&self) -> Result<DigestPosition, ReadFailure> {
        digest::position(&self.reads).await
    }
}

impl RangeScan {
    /// The keys that the earlier pages have not covered.
    pub fn remaining(&self) -> KeySpan<'_> {
        let (start, end) = (&self.start[..], &self.end[..]);
        match (self.token.as_ref().map(ScanToken::position), self.direction) {
            (None, _) => KeySpan { start, end },
            (Some(position), Direction::Forward) => KeySpan { start: position, end },
            (Some(position), Direction::Backward) => KeySpan { start, end: position },
        }
    }

    /// Later pages use the timestamp of the first page. For stale reads, that timestamp may be lower than the
    /// requested timestamp.
    pub fn page_at(&self, consistency: Consistency) -> ReadAt {
        let Some(first) = self.token.as_ref().map(ScanToken::at) else { return self.at };
        match self.at {
            ReadAt::Timestamp(at) if consistency == Consistency::Linearizable || at < first => self.at,
            ReadAt::Newest | ReadAt::Timestamp(_) => ReadAt::Timestamp(first),
        }
    }

    fn page(
        &self,
        read: &TimestampedView,
        max_pairs: usize,
        limit: Option<PageLimit>,
        gaps: Gaps,
    ) -> Result<ScanPage, RowError> {
        // This replica may still apply writes above `read.settled`. Later pages must not show these writes.
        let at = read.settled;
        let Some(limit) = limit else {
            let (pairs, next) = (Vec::new(), self.token.clone());
            return Ok(ScanPage { pairs, truncated: false, next, at, held_until: None });
        };
        let (start, end) = (self.start.clone(), self.end.clone());
        let request = ScanRequest { start, end, at, direction: self.direction, keys_only: self.keys_only };
        let page = read.rows().scan_with(&request, self.token.as_ref(), limit, gaps)?;
        let truncated = page.next.is_some() && page.pairs.len() < max_pairs;
        Ok(ScanPage { pairs: page.pairs, truncated, next: page.next, at, held_until: None })
    }
}

fn value_bytes(found: &Option<ReadValue>) -> usize {
    found.as_ref().map_or(0, |found| found.value.len())
}

/// Fails if the memory budget has no room for a result of this size.
fn charge_result(memory: &MemoryBudget, bytes: usize) -> Result<Option<MemoryCharge>, ReadFailure> {
    Ok((bytes >= MEMORY_UNIT_BYTES).then(|| memory.new_account().reserve(bytes)).transpose()?)
}

/// While a thread reads a page, the runtime replaces it with another thread. If the task continued on the old one, any
/// number of threads could encode responses at once, and the memory budget does not count these copies.
async fn return_to_runtime(charge: Option<MemoryCharge>) {
    if charge.is_some() {
        tokio::task::yield_now().await;
    }
}

fn read_output<T>(
    read: TimestampedView,
    lookup: impl FnOnce(&TimestampedView) -> Result<T, ReadFailure>,
) -> Result<ReadOutput<T>, ReadFailure> {
    let found = lookup(&read)?;
    Ok(ReadOutput { index: read.index(), at: read.settled, found })
}
