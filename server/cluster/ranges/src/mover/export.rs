//! Copies a span to another group. This code runs on the leader of the source group.
//!
//! The copy consists of *rounds*. The first round sends all readable versions. Each later round sends the versions that
//! were committed during the previous round. Clients use the span until the last round, for which it is frozen.

use std::collections::{BTreeMap, BTreeSet};
use std::slice;
use std::time::Duration;

use elastickv_fsm::{
    EmptyKey, Mutation, Mutations, OwnershipCommand, RangeMove, RangeRejection, UnixMillis, Write, Writes,
};
use elastickv_mvcc::{ChangeFeed, ChangedVersion, FeedLimits, RowError, RowReader, VersionExport};
use elastickv_store::{Call, CallKind, Group, Procedure, ReadAt, Router, StoreError};
use elastickv_sys::pause_point;
use elastickv_txn::below_prepared;
use elastickv_types::{GroupId, MoveId, Span, Term, Timestamp, millis};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::requests::{OldResults, RequestResults};
use super::{MoveError, proposal};
use crate::stored_rows::StoredRows;

/// One page becomes one log entry of the target. The writes of clients wait while the target applies that entry.
const PAGE_BYTES: usize = 1 << 20;
const PAGE_ROWS: usize = 4096;
/// The span is frozen after a round of at most this size, or after `MAX_ROUNDS` rounds.
const SMALL_ROUND_BYTES: u64 = 256 << 10;
const MAX_ROUNDS: usize = 8;
/// How long to wait for unfinished transactions.
const TRANSACTION_TIMEOUT: Duration = Duration::from_secs(2);
const TRANSACTION_CHECK_INTERVAL: Duration = Duration::from_millis(5);

#[derive(Debug, Default)]
pub(super) struct ExportRanges {
    copied_bytes: Mutex<BTreeMap<MoveId, u64>>,
}

impl ExportRanges {
    pub fn progress(&self) -> BTreeMap<MoveId, u64> {
        self.copied_bytes.lock().clone()
    }
}

impl Procedure for ExportRanges {
    const NAME: &'static str = "ranges.export";
    const KIND: CallKind = CallKind::Write;
    type Request = (MoveId, RangeMove);
    type Response = Result<(), MoveError>;

    async fn execute(
        &self,
        Call { router, group, .. }: Call<'_>,
        (id, RangeMove { span, to, .. }): &Self::Request,
    ) -> Result<Self::Response, StoreError> {
        let term = group.handle().leading_term().ok_or(StoreError::NoLeader)?;
        Ok(MoveExport { router, group, term, id: *id, span, to: *to, copied_bytes: &self.copied_bytes }
            .run()
            .await)
    }
}

struct MoveExport<'a> {
    router: &'a Router,
    group: &'a Group,
    term: Term,
    id: MoveId,
    span: &'a Span,
    to: GroupId,
    copied_bytes: &'a Mutex<BTreeMap<MoveId, u64>>,
}

impl Drop for MoveExport<'_> {
    fn drop(&mut self) {
        self.copied_bytes.lock().remove(&self.id);
    }
}

/// The commits that a round covers.
struct Round {
    after: Timestamp,
    up_to: Timestamp,
    results: Option<RequestResults>,
    copied_bytes: u64,
}

impl Round {
    fn new(after: Timestamp, up_to: Timestamp) -> Self {
        Self { after, up_to, results: None, copied_bytes: 0 }
    }
}

fn page_limits() -> FeedLimits {
    FeedLimits { page_bytes: PAGE_BYTES, max_page_bytes: PAGE_BYTES, ..FeedLimits::default() }
}

impl MoveExport<'_> {
    async fn run(&self) -> Result<(), MoveError> {
        let (id, span) = (self.id, self.span);
        let before = self.group.handle().with_state(|state| state.ownership.clone());
        if before.is_restoring(span.keys()) {
            return Err(RangeRejection::Restoring.into());
        }
        self.check_undisputed()?;
        // The target accepts this command only once. So two copies cannot mix, which could bring a deleted key back.
        self.on_target(OwnershipCommand::BeginImport { id, span: span.clone() }).await?;
        let _pin = self.group.pin_oldest()?;
        let up_to = self.close_timestamp().await?;
        let oldest = self.group.handle().timestamps().oldest;
        let horizon = self.copy_old_results(oldest).await?;
        self.copy_versions(oldest, up_to).await?;

        let mut feed = ChangeFeed::new(&span.start, &span.end, up_to, page_limits());
        self.catch_up(&mut feed).await?;
        let frozen = Instant::now();
        let up_to = self.freeze().await?;
        // A restore writes below the timestamps that the rounds have already copied.
        let has_restored =
            self.group.handle().with_state(|state| state.ownership.last_restore != before.last_restore);
        if has_restored {
            return Err(RangeRejection::Restoring.into());
        }
        self.copy_changes(&mut feed, up_to).await?;
        self.check_undisputed()?;

        // The source may have dropped results during the copy, so its horizon is read last.
        let horizon = horizon.max(self.group.handle().applied().state.horizon);
        self.on_target(OwnershipCommand::Adopt { id, up_to, oldest, horizon }).await?;
        tracing::info!(%id, frozen_ms = millis(frozen.elapsed()), "the target group has adopted the ranges");
        Ok(())
    }

    /// The target would get the rows of this replica alone.
    fn check_undisputed(&self) -> Result<(), MoveError> {
        if self.group.handle().replica().is_disputed() {
            return Err(MoveError::Failed("the replicas of the source group have different data".to_owned()));
        }
        Ok(())
    }

    /// Returns a recent timestamp up to which this replica has all commits of the span.
    async fn close_timestamp(&self) -> Result<Timestamp, MoveError> {
        let closed = self.group.begin(ReadAt::Newest).await?;
        Ok(self.group.handle().with_state(|state| below_prepared(state, slice::from_ref(self.span), closed)))
    }

    /// Returns the horizon of the results that were not copied.
    async fn copy_old_results(&self, oldest: Timestamp) -> Result<Option<UnixMillis>, MoveError> {
        let now = self.group.clock().wall_time();
        let old = StoredRows::read(self.group, |stored| OldResults::read(stored, oldest, now))?;
        for page in old.writes.chunks(PAGE_ROWS) {
            self.import(page).await?;
        }
        Ok(old.horizon)
    }

    /// The first round. It pauses for a third of the time, which leaves capacity for clients in both groups.
    async fn copy_versions(&self, oldest: Timestamp, up_to: Timestamp) -> Result<(), MoveError> {
        let limits = FeedLimits { scanned_rows: PAGE_ROWS, ..page_limits() };
        let mut versions = VersionExport::new(self.span.keys(), oldest, up_to, limits);
        let mut round = Round::new(oldest, up_to);
        while !versions.is_done() {
            let began = Instant::now();
            self.copy_page(&mut round, |rows| versions.step(rows)).await?;
            sleep(began.elapsed() / 2).await;
        }
        Ok(())
    }

    /// Runs rounds until little is left for the last round. These rounds must outpace the clients, so they never pause.
    async fn catch_up(&self, feed: &mut ChangeFeed) -> Result<(), MoveError> {
        for _ in 0..MAX_ROUNDS {
            // If a client holds its locks for a long time, the move fails here, before it blocks other clients.
            self.wait_for_current_transactions().await?;
            if self.copy_changes(feed, self.close_timestamp().await?).await? <= SMALL_ROUND_BYTES {
                break;
            }
        }
        Ok(())
    }

    /// Stops all reads and writes of the span. Returns a timestamp that is at or above all of them.
    async fn freeze(&self) -> Result<Timestamp, MoveError> {
        let freeze = OwnershipCommand::Freeze { id: self.id, span: self.span.clone() };
        proposal::propose_here(self.group, freeze).await??;
        pause_point!(RangeFrozen);
        self.wait_for_transactions(BTreeSet::is_empty).await?;
        Ok(self.group.clock().now().max(self.group.handle().timestamps().last_commit_ts))
    }

    /// Waits until the transactions that use the span now have ended. Others may begin meanwhile.
    async fn wait_for_current_transactions(&self) -> Result<(), MoveError> {
        let current = self.transactions()?;
        self.wait_for_transactions(|unfinished| unfinished.is_disjoint(&current)).await
    }

    async fn wait_for_transactions(
        &self,
        is_done: impl Fn(&BTreeSet<Timestamp>) -> bool,
    ) -> Result<(), MoveError> {
        let deadline = Instant::now() + TRANSACTION_TIMEOUT;
        while !is_done(&self.transactions()?) {
            if Instant::now() >= deadline {
                return Err(MoveError::Locked);
            }
            sleep(TRANSACTION_CHECK_INTERVAL).await;
        }
        Ok(())
    }

    fn transactions(&self) -> Result<BTreeSet<Timestamp>, MoveError> {
        Ok(StoredRows::read(self.group, |stored| stored.transactions_in(self.span))?)
    }

    /// Runs a later round, and returns its size in bytes.
    async fn copy_changes(&self, feed: &mut ChangeFeed, up_to: Timestamp) -> Result<u64, MoveError> {
        let (mut round, recent) = (Round::new(feed.resolved(), up_to), self.group.handle().recent_changes());
        while feed.resolved() < up_to {
            self.copy_page(&mut round, |rows| feed.step(rows, recent, up_to)).await?;
        }
        Ok(round.copied_bytes)
    }

    /// Sends the versions that `read` returns, and the results of the requests that wrote them.
    async fn copy_page(
        &self,
        round: &mut Round,
        read: impl FnOnce(&RowReader<'_>) -> Result<Vec<ChangedVersion>, RowError>,
    ) -> Result<(), MoveError> {
        let page = StoredRows::read(self.group, |stored| Ok(read(&stored.rows())?))?;
        if page.is_empty() {
            tokio::task::yield_now().await;
            return Ok(());
        }
        let results = match &mut round.results {
            Some(results) => results,
            unread => unread.insert(StoredRows::read(self.group, |stored| {
                RequestResults::read(stored, round.after, round.up_to)
            })?),
        };
        let bytes: usize = page.iter().map(|change| change.key.len() + change.version.value.len()).sum();
        // The page, its writes, and the call. The keys may be frozen, so the move does not wait for memory.
        let _memory = self.group.memory().record_background(3 * bytes);
        let mut writes = page.iter().map(version_write).collect::<Result<Vec<_>, _>>()?;
        page.iter().for_each(|change| writes.extend(results.take(change.version.commit_ts)));
        self.import(&writes).await?;
        round.copied_bytes += bytes as u64;
        *self.copied_bytes.lock().entry(self.id).or_default() += bytes as u64;
        Ok(())
    }

    async fn import(&self, writes: &[Write]) -> Result<(), MoveError> {
        self.on_target(OwnershipCommand::Import { id: self.id, writes: Writes::of(writes) }).await
    }

    async fn on_target(&self, command: OwnershipCommand) -> Result<(), MoveError> {
        // Another leader does not know the pinned timestamp, and may have served reads at higher timestamps.
        if self.group.handle().leading_term() != Some(self.term) {
            return Err(MoveError::LeaderChanged);
        }
        proposal::propose(self.router, self.to, &command).await
    }
}

fn version_write(ChangedVersion { key, version }: &ChangedVersion) -> Result<Write, EmptyKey> {
    let mutation = match version.tombstone {
        true => Mutation::Delete { key },
        false => Mutation::Put { key, value: &version.value, expire_at: version.expire_at },
    };
    Ok(Write {
        commit_ts: version.commit_ts,
        request_id: None,
        reads: None,
        mutations: Mutations::of([mutation])?,
    })
}
