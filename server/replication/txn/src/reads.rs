//! Chooses the timestamp and the view for a read.
//!
//! A linearizable read at the leader has three steps:
//!
//! 1. Choose a timestamp at or below the *ceiling*, the replicated upper limit for timestamps.
//! 2. Wait for all pending writes up to that timestamp.
//! 3. Confirm leadership.
//!
//! If the term has changed since step 1, another leader may have acknowledged writes above the timestamp. So
//! all steps are repeated.
//!
//! A single read of the newest versions does not need to be repeatable, so it skips step 2. It also accepts a ceiling
//! that is a few seconds old, so that it rarely waits for a log entry. It reports a timestamp at or below that ceiling.
//! If it finds a value that has expired since that timestamp, the caller repeats it as a repeatable read.
//!
//! A prepared transaction may already be committed in another group. So a read of the newest versions first waits for
//! the prepared transactions that write its keys. After step 3, every read waits for those that were prepared up to its
//! timestamp. If a transaction is prepared after this wait, the read reports a timestamp below its commit.

use std::time::Duration;

use elastickv_consensus::{GroupError, GroupHandle, ReadView};
use elastickv_fsm::{AppliedState, CommitPosition, KeySet};
use elastickv_mvcc::{RowError, RowReader};
use elastickv_sys::safety_rules::SafetyRule;
use elastickv_types::{LogIndex, RequestId, Term, Timestamp, TransactionId, millis};
use serde::{Deserialize, Serialize};

use crate::ceiling::latest_readable;
use crate::limits::LimitError;
use crate::lock_waits::LockWaits;
use crate::memory::MemoryExhausted;
use crate::proposer::Proposer;
use crate::timestamp_oracle::TimestampOracle;
use crate::write::WriteError;

/// How far the timestamp that a single read reports may be behind the clock.
const MAX_LAG: Duration = Duration::from_secs(5);
const MAX_CEILING_WAIT: Duration = Duration::from_secs(1);
const MAX_CLOCK_WAIT: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Consistency {
    Linearizable,
    Stale,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ReadAt {
    Newest,
    Timestamp(Timestamp),
}

#[derive(Clone, Debug, thiserror::Error, Serialize, Deserialize)]
pub enum ReadFailure {
    #[error(transparent)]
    Limit(#[from] LimitError),
    #[error(transparent)]
    Group(#[from] GroupError),
    #[error("{}", RowError::ReadTimestampCompacted { asked: *.asked, oldest: *.oldest })]
    Compacted { asked: Timestamp, oldest: Timestamp },
    #[error("{0}")]
    BadToken(String),
    /// The row is intact, but its key is not unwrapped yet.
    #[error("{0}")]
    NoKey(String),
    #[error("{}", RowError::PlaintextRow)]
    PlaintextRow,
    #[error("{0}")]
    Damaged(String),
    /// A read in the future would not be repeatable, because new writes could still change its result.
    #[error("timestamp {asked} is in the future; the current one is {now}")]
    InFuture { asked: Timestamp, now: Timestamp },
    /// The client does not support scan tokens and would mistake the first page for the whole result.
    #[error("the result does not fit into one response, which would end after {pairs} pairs")]
    ScanTooLarge { pairs: usize },
    #[error(transparent)]
    Memory(#[from] MemoryExhausted),
    #[error("a range of the request is moving to another group; try again")]
    NotOwner,
}

impl From<RowError> for ReadFailure {
    fn from(error: RowError) -> Self {
        match error {
            RowError::ReadTimestampCompacted { asked, oldest } => Self::Compacted { asked, oldest },
            RowError::MalformedToken { .. } | RowError::ForeignToken { .. } => {
                Self::BadToken(error.to_string())
            }
            RowError::PlaintextRow => Self::PlaintextRow,
            _ if error.waits_for().is_some() => Self::NoKey(error.to_string()),
            _ => Self::Damaged(error.to_string()),
        }
    }
}

impl From<ReadFailure> for WriteError {
    fn from(failure: ReadFailure) -> Self {
        match failure {
            ReadFailure::Group(error) => error.into(),
            ReadFailure::NotOwner => WriteError::NotOwner,
            ReadFailure::Memory(_) => WriteError::Busy,
            ReadFailure::Compacted { asked, oldest } => WriteError::ReadTimestampCompacted { asked, oldest },
            ReadFailure::InFuture { asked, now } => WriteError::ReadInFuture { asked, now },
            ReadFailure::NoKey(text) => WriteError::NoKey(text),
            error => WriteError::Damaged(error.to_string()),
        }
    }
}

fn effective_consistency(consistency: Consistency) -> Consistency {
    if SafetyRule::FreshReads.is_disabled() { Consistency::Stale } else { consistency }
}

/// A chosen read timestamp. The view of the store is not open yet.
#[derive(Debug)]
pub struct ReadPoint {
    group: GroupHandle,
    at: ReadTimestamp,
}

#[derive(Clone, Copy, Debug)]
enum ReadTimestamp {
    /// No write at or below `settled` is pending, and every new write gets a higher timestamp.
    Settled {
        at: Timestamp,
        settled: Timestamp,
    },
    Exact(Timestamp),
    /// The current time, limited by the group's ceiling.
    WithinCeiling(Timestamp),
}

impl ReadPoint {
    /// Opens a view of the store. Waits while a batch is being written.
    pub fn open(self) -> Result<TimestampedView, ReadFailure> {
        let view = self.group.view()?;
        let state = &view.applied.state;
        let at = match self.at {
            ReadTimestamp::Settled { at, .. } | ReadTimestamp::Exact(at) => at,
            ReadTimestamp::WithinCeiling(now) => {
                state.last_commit_ts.max(now.min(state.ceiling)).max(state.oldest)
            }
        };
        let settled = match self.at {
            // The reader has waited for the prepared transactions that write its keys. Other prepared transactions
            // must not hide an applied commit from it.
            ReadTimestamp::Settled { settled, .. } => {
                at.min(state.last_commit_ts.max(state.oldest)).max(settled)
            }
            ReadTimestamp::Exact(_) | ReadTimestamp::WithinCeiling(_) => at.min(state.applied_up_to()),
        };
        Ok(TimestampedView { at, settled, view })
    }

    /// Opens a view for a read of these keys. Fails unless the group serves them.
    pub fn open_for(self, keys: KeySet<'_>) -> Result<TimestampedView, ReadFailure> {
        let mut read = self.open()?;
        read.check_owner(keys)?;
        if !SafetyRule::ReadsBelowPrepared.is_disabled() {
            // These transactions were prepared after the reader had stopped waiting. They can commit below its
            // timestamp, so the reader must report a timestamp below their commits.
            let prepared = read.applied().state.transactions.prepared.values();
            let writers = prepared.filter(|other| other.writes_any(keys));
            read.settled = writers.map(|writer| writer.at).fold(read.settled, Timestamp::min);
        }
        Ok(read)
    }

    fn open_in_place(self, keys: KeySet<'_>) -> Result<TimestampedView, ReadFailure> {
        elastickv_sys::task::in_place(|| self.open_for(keys))
    }
}

/// A view of the store and the timestamp of the read.
#[derive(Debug)]
pub struct TimestampedView {
    pub at: Timestamp,
    /// No later write can change the result at this timestamp. A write that depends on the result uses this timestamp
    /// for its read set. The following pages of a scan also use this timestamp.
    pub settled: Timestamp,
    view: ReadView,
}

impl TimestampedView {
    pub fn rows(&self) -> RowReader<'_> {
        let ReadView { view, rows, cipher, applied, .. } = &self.view;
        RowReader { view: &**view, keyspace: rows, cipher: &**cipher, oldest: applied.state.oldest }
    }

    /// Fails unless the group serves the keys in this view. Every read must check this.
    pub fn check_owner(&self, keys: KeySet<'_>) -> Result<(), ReadFailure> {
        self.applied().state.ownership.serves(keys).ok_or(ReadFailure::NotOwner)
    }

    pub fn index(&self) -> LogIndex {
        LogIndex::of(self.view.applied.last)
    }

    pub fn applied(&self) -> &AppliedState {
        &self.view.applied
    }

    pub fn oldest(&self) -> Timestamp {
        self.view.applied.state.oldest
    }
}

#[derive(Clone, Debug)]
pub struct ReadCoordinator {
    group: GroupHandle,
    oracle: TimestampOracle,
    proposer: Proposer,
    max_lag_ms: u64,
    pub lock_waits: LockWaits,
}

impl ReadCoordinator {
    pub fn new(
        group: GroupHandle,
        oracle: TimestampOracle,
        proposer: Proposer,
        lock_waits: LockWaits,
        retention: Duration,
    ) -> Self {
        // The reported timestamp must stay readable long enough for a write that depends on the read.
        let max_lag_ms = millis(MAX_LAG.min(retention / 10));
        Self { group, oracle, proposer, max_lag_ms, lock_waits }
    }

    /// Prepares a single read. A read of the newest versions is not repeatable.
    pub async fn single_read(
        &self,
        keys: KeySet<'_>,
        at: ReadAt,
        consistency: Consistency,
    ) -> Result<TimestampedView, ReadFailure> {
        self.single_read_point(keys, at, consistency).await?.open_in_place(keys)
    }

    pub async fn single_read_point(
        &self,
        keys: KeySet<'_>,
        at: ReadAt,
        consistency: Consistency,
    ) -> Result<ReadPoint, ReadFailure> {
        match (effective_consistency(consistency), at) {
            (Consistency::Linearizable, ReadAt::Newest) => Ok(self.read_point(self.newest(keys).await?)),
            _ => self.repeatable_read_point(keys, at, consistency).await,
        }
    }

    /// Prepares a repeatable read: reading again at the same timestamp returns the same data.
    pub async fn repeatable_read(
        &self,
        keys: KeySet<'_>,
        at: ReadAt,
        consistency: Consistency,
    ) -> Result<TimestampedView, ReadFailure> {
        self.repeatable_read_point(keys, at, consistency).await?.open_in_place(keys)
    }

    pub async fn repeatable_read_point(
        &self,
        keys: KeySet<'_>,
        at: ReadAt,
        consistency: Consistency,
    ) -> Result<ReadPoint, ReadFailure> {
        Ok(self.read_point(match effective_consistency(consistency) {
            Consistency::Stale => self.stale(at)?,
            Consistency::Linearizable => {
                let at = self.repeatable(keys, at).await?;
                ReadTimestamp::Settled { at, settled: at }
            }
        }))
    }

    fn read_point(&self, at: ReadTimestamp) -> ReadPoint {
        ReadPoint { group: self.group.clone(), at }
    }

    /// The result of the first attempt of a request, if this view contains that result.
    pub fn first_result(
        &self,
        read: &TimestampedView,
        request: &RequestId,
    ) -> Result<Option<CommitPosition>, ReadFailure> {
        let found = elastickv_sys::task::in_place(|| self.group.earlier_result(&read.view, request));
        found.map_err(|error| GroupError::Stopped(error.to_string()).into())
    }

    pub async fn begin(&self, keys: KeySet<'_>, at: ReadAt) -> Result<Timestamp, ReadFailure> {
        if SafetyRule::FreshReads.is_disabled() {
            return Ok(self.read_point(self.stale(at)?).open_in_place(KeySet::NONE)?.at);
        }
        self.check_retained(self.repeatable(keys, at).await?)
    }

    fn check_retained(&self, at: Timestamp) -> Result<Timestamp, ReadFailure> {
        let oldest = self.group.timestamps().oldest;
        match at < oldest {
            true => Err(RowError::ReadTimestampCompacted { asked: at, oldest }.into()),
            false => Ok(at),
        }
    }

    /// Chooses the timestamp for a stale read, which sees only what this node has applied.
    fn stale(&self, at: ReadAt) -> Result<ReadTimestamp, ReadFailure> {
        Ok(match at {
            ReadAt::Newest => ReadTimestamp::WithinCeiling(self.oracle.clock().now()),
            // In an idle group, the replicated timestamps can be ahead of this node's clock.
            ReadAt::Timestamp(at) if at <= self.group.timestamps().promised() => ReadTimestamp::Exact(at),
            ReadAt::Timestamp(at) => ReadTimestamp::Exact(self.check_not_future(at)?),
        })
    }

    /// Checks that a client's timestamp is not too far in the future.
    fn check_not_future(&self, requested: Timestamp) -> Result<Timestamp, ReadFailure> {
        let clock = self.oracle.clock();
        let now = clock.now();
        match clock.has_ceiling() && requested > latest_readable(now, clock.wall_time()) {
            true => Err(ReadFailure::InFuture { asked: requested, now }),
            false => Ok(requested),
        }
    }

    /// Waits until the clock may be moved to `at`. The wait is limited, because `at` may come from a wrong clock.
    pub async fn wait_until_readable(&self, at: Timestamp) {
        let clock = self.oracle.clock();
        let early_ms = at.unix_ms().saturating_sub(latest_readable(clock.now(), clock.wall_time()).unix_ms());
        if early_ms > 0 {
            tokio::time::sleep(Duration::from_millis(early_ms).min(MAX_CLOCK_WAIT)).await;
        }
    }

    /// Ensures that new writes get a timestamp above `at`, the timestamp of their read set.
    pub async fn order_writes_after(&self, at: Timestamp) -> Result<(), ReadFailure> {
        self.wait_for_leadership().await?;
        self.oracle.clock().advance_to(self.check_not_future(at)?);
        Ok(())
    }

    /// The transactions that write one of the keys, and that were prepared up to a timestamp.
    pub fn prepared_writers(&self, keys: KeySet<'_>, up_to: Timestamp) -> Vec<TransactionId> {
        let transactions = self.group.with_state(|state| {
            (!state.transactions.prepared.is_empty()).then(|| state.transactions.clone())
        });
        let prepared = transactions.iter().flat_map(|transactions| &transactions.prepared);
        prepared.filter(|(_, other)| other.at <= up_to && other.writes_any(keys)).map(|(id, _)| *id).collect()
    }

    pub async fn wait_until_settled(&self, ids: &[TransactionId]) -> Result<(), GroupError> {
        if ids.is_empty() {
            return Ok(());
        }
        // The future is boxed to keep the futures of all reads and writes small.
        Box::pin(self.report_and_wait(ids)).await
    }

    async fn report_and_wait(&self, ids: &[TransactionId]) -> Result<(), GroupError> {
        let coordinators: Vec<_> = self.group.with_state(|state| {
            ids.iter().filter_map(|id| Some(state.transactions.prepared.get(id)?.coordinator)).collect()
        });
        let are_settled = |state: &elastickv_fsm::GroupState| {
            ids.iter().all(|id| !state.transactions.prepared.contains_key(id))
        };
        self.lock_waits.report_during(&coordinators, self.group.wait_for_state(are_settled)).await
    }

    /// Waits until the clock of this node is at or above all acknowledged commits of the keys. Returns the term.
    async fn lead_for(&self, keys: KeySet<'_>, at: ReadAt) -> Result<Term, ReadFailure> {
        let term = self.wait_for_leadership().await?;
        // The clock may be behind the versions of keys that the group has not adopted yet.
        if !self.group.with_state(|state| state.ownership.serves(keys)) {
            return Err(ReadFailure::NotOwner);
        }
        if at == ReadAt::Newest {
            self.wait_until_settled(&self.prepared_writers(keys, Timestamp::MAX)).await?;
        }
        Ok(term)
    }

    async fn newest(&self, keys: KeySet<'_>) -> Result<ReadTimestamp, ReadFailure> {
        loop {
            let term = self.lead_for(keys, ReadAt::Newest).await?;
            let at = self.oracle.clock().now();
            self.follow_with_ceiling(at).await;
            let settled = self.oracle.settled_up_to(at.min(self.oracle.ceiling().limit()));
            if self.group.wait_for_acknowledged_writes().await? == term {
                self.wait_until_settled(&self.prepared_writers(keys, at)).await?;
                return Ok(ReadTimestamp::Settled { at, settled });
            }
        }
    }

    /// Keeps the ceiling close to `at`. If the group cannot commit, for example because the disks of the followers are
    /// full, the read continues. The timestamp that it reports then lags further.
    async fn follow_with_ceiling(&self, at: Timestamp) {
        // The next leader reaches wall time by itself. It reaches a later time only through the ceiling.
        let is_ahead = at.unix_ms() > self.oracle.clock().wall_time().unix_ms();
        if !is_ahead && self.proposer.is_raising_ceiling() {
            return;
        }
        let raised =
            self.ensure_ceiling_above(if is_ahead { at } else { at.saturating_sub_ms(self.max_lag_ms) });
        if self.oracle.ceiling().limit() == Timestamp::ZERO {
            // There is no older timestamp to report.
            raised.await;
        } else if tokio::time::timeout(MAX_CEILING_WAIT, raised).await.is_err() {
            self.proposer.raise_ceiling_early(at);
        }
    }

    async fn repeatable(&self, keys: KeySet<'_>, at: ReadAt) -> Result<Timestamp, ReadFailure> {
        loop {
            let Some((term, at)) = self.close_timestamp(keys, at).await? else { continue };
            if self.group.wait_for_acknowledged_writes().await? == term {
                self.wait_until_settled(&self.prepared_writers(keys, at)).await?;
                return Ok(at);
            }
        }
    }

    /// Returns a timestamp for a repeatable read. All future writes get a higher timestamp, even from a later
    /// leader. Returns `None` if the term has ended.
    async fn close_timestamp(
        &self,
        keys: KeySet<'_>,
        at: ReadAt,
    ) -> Result<Option<(Term, Timestamp)>, ReadFailure> {
        let term = self.lead_for(keys, at).await?;
        let requested = match at {
            ReadAt::Newest => self.oracle.clock().now(),
            ReadAt::Timestamp(requested) => self.check_not_future(requested)?,
        };
        let at = match (self.ensure_ceiling_above(requested).await, at) {
            (true, _) => requested,
            // The ceiling could not be raised. Read at the current ceiling, which covers all acknowledged
            // writes.
            (false, ReadAt::Newest) => self.oracle.ceiling().limit().max(self.group.timestamps().promised()),
            (false, ReadAt::Timestamp(_)) => return self.fail_above_ceiling(term, requested).await,
        };
        self.oracle.wait_until_settled(at).await;
        Ok(Some((term, at)))
    }

    /// Handles a failure to raise the ceiling. Either this node is no longer the leader, or its disk is full.
    async fn fail_above_ceiling(
        &self,
        term: Term,
        requested: Timestamp,
    ) -> Result<Option<(Term, Timestamp)>, ReadFailure> {
        match self.group.confirm_leadership().await?.term == term {
            true => Err(ReadFailure::InFuture { asked: requested, now: self.oracle.ceiling().limit() }),
            false => Ok(None),
        }
    }

    /// Waits until this node is the leader, and returns the term.
    pub async fn wait_for_leadership(&self) -> Result<Term, GroupError> {
        let known_term = self.oracle.ceiling().term();
        if self.group.leading_term() == Some(known_term) {
            return Ok(known_term);
        }
        // The future is boxed to keep the futures of all reads and writes small.
        Box::pin(self.oracle.wait_for_leadership(&self.group)).await
    }

    /// Raises the ceiling above a timestamp, if necessary. Returns `false` if that fails, for example because
    /// the disk is full.
    pub async fn ensure_ceiling_above(&self, at: Timestamp) -> bool {
        if at <= self.oracle.ceiling().limit() {
            if self.oracle.renewal(at).is_some() {
                self.proposer.raise_ceiling_early(at);
            }
            return true;
        }
        tokio::select! {
            biased;
            renewed = self.proposer.raise_ceiling(at) => renewed.is_ok(),
            () = self.group.wait_until_apply_blocks() => false,
        }
    }
}
