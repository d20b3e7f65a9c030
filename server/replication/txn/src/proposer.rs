//! Collects the writes of a group and proposes them as log entries. There is one proposer per group.
//!
//! The proposer combines queued writes into one entry. A few entries can be in flight at the same time, so
//! the next batch is collected while earlier batches are replicated. Each caller gets its own result. If a
//! write is rejected only because of its timestamp, the proposer retries the write with a new timestamp. The
//! read set of the write is then validated again.
//!
//! A batch can also raise the *ceiling* (the upper limit for timestamps) and the oldest readable timestamp. If there
//! are no writes, the proposer raises these values in separate entries, but only when needed. A higher ceiling is
//! needed when a client asks for a timestamp. A higher oldest readable timestamp is needed when there is garbage to
//! collect.
//!
//! Each step of a locking transaction is a separate entry. Queued steps are proposed together.
//!
//! A proposal is valid only in the term in which it got its timestamp. A node may lose leadership and regain
//! it in a later term. In between, another leader may have served reads at higher timestamps. Committing the
//! old proposal would change the results of those reads.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use elastickv_consensus::{GroupHandle, ProposalAnswer, ProposeError};
use elastickv_fsm::{
    Command, CommandAnswer, CommittedWrite, Mutations, ReadSet, TimestampBounds, Write, WriteBatch, Writes,
};
use elastickv_mvcc::{ReadPins, ValueExpiry, expiry};
use elastickv_sys::latency::{Stopwatch, WriteStage};
use elastickv_types::{RequestId, Term, Timestamp};
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::time::Instant;

use crate::clock::TimestampRange;
use crate::holds::Holds;
use crate::steps::{QueuedStep, StepOutcome, StepRetryQueue, TransactionStep, TransactionStepError};
use crate::timestamp_oracle::{BatchTimestamps, TimestampOracle};
use crate::watermark;
use crate::write::{AdmissionError, DiskUse, WriteError};
use crate::write_queue::{
    MAX_PENDING_WRITES, PendingWrite, QueuedWrite, RetryQueue, WRITE_OVERHEAD_BYTES, WriteLimiter, WriteQueue,
};

/// While this node cannot propose, it removes cancelled writes from the queue at this interval.
const SWEEP_INTERVAL: Duration = Duration::from_millis(500);
/// The maximum number of entries in flight. A higher limit would make the entries smaller. A lower limit
/// would sometimes leave the disk idle.
const MAX_IN_FLIGHT: usize = 4;
/// On a long link, this many further entries can start during each round trip, at equal intervals (ADR 117).
const PACED_PER_ROUND_TRIP: u32 = 16;
const MAX_PACED_IN_FLIGHT: usize = 2 * PACED_PER_ROUND_TRIP as usize;
/// Steps up to this total size count as one entry in flight.
const STEP_BATCH_BYTES: usize = 64 << 10;
/// The maximum size of an entry that contains no writes.
const BOUNDS_BYTES: usize = 64;
const CLOSED: &str = "it accepts no more writes";

/// Decides whether a write is accepted.
pub type AdmissionCheck = Arc<dyn Fn(DiskUse<'_>) -> Result<(), AdmissionError> + Send + Sync>;

/// A request to raise the ceiling above a timestamp.
struct Renewal {
    at: Timestamp,
    answer: Option<oneshot::Sender<Result<(), WriteError>>>,
}

type WriteRetryQueue = RetryQueue<PendingWrite, CommittedWrite, WriteError>;

#[derive(Clone, derive_more::Debug)]
#[debug("Proposer({} of {MAX_PENDING_WRITES} waiting)", self.pending_writes())]
pub struct Proposer {
    queue: mpsc::UnboundedSender<QueuedWrite>,
    renewals: mpsc::UnboundedSender<Renewal>,
    steps: mpsc::UnboundedSender<QueuedStep>,
    /// Whether the ceiling is currently being raised in the background.
    renewing: Arc<AtomicBool>,
    limiter: WriteLimiter,
    stopwatch: Stopwatch,
}

impl Proposer {
    pub fn start(
        group: GroupHandle,
        oracle: TimestampOracle,
        admission: AdmissionCheck,
        retention: Duration,
        pins: ReadPins,
        holds: Holds,
    ) -> Self {
        let stopwatch = group.config().stopwatch.clone();
        let (queue, write_receiver) = mpsc::unbounded_channel();
        let (renewals, renewal_receiver) = mpsc::unbounded_channel();
        let (steps, step_receiver) = mpsc::unbounded_channel();
        let renewing = Arc::new(AtomicBool::new(false));
        let me = group.me();
        let supervisor = group.supervisor().clone();
        let task = ProposerTask {
            group,
            oracle,
            admission,
            retention,
            pins,
            holds,
            retries: RetryQueue { queue: queue.downgrade(), me },
            step_retries: RetryQueue { queue: steps.downgrade(), me },
            renewing: renewing.clone(),
            in_flight: Arc::new(Semaphore::new(MAX_IN_FLIGHT)),
            paced_in_flight: Arc::new(Semaphore::new(MAX_PACED_IN_FLIGHT)),
            last_paced: Mutex::new(Instant::now()),
        };
        supervisor.start("proposer", task.run(write_receiver, renewal_receiver, step_receiver));
        Self { queue, renewals, steps, renewing, limiter: WriteLimiter::new(), stopwatch }
    }

    pub async fn write(
        &self,
        request_id: Option<RequestId>,
        (reads, first_expiry): (Option<ReadSet>, Option<ValueExpiry>),
        mutations: Mutations,
    ) -> Result<CommittedWrite, WriteError> {
        let write = PendingWrite { request_id, reads, first_expiry, mutations, since: self.stopwatch.now() };
        let permit = self.limiter.try_acquire(write.bytes()).ok_or(WriteError::Busy)?;
        let (queued, response) = QueuedWrite::new(write, permit);
        self.queue.send(queued).map_err(closed)?;
        // The channel closes without an answer only if the outcome of the entry is unknown.
        response.await.unwrap_or(Err(WriteError::OutcomeUnknown))
    }

    pub async fn step(&self, step: TransactionStep) -> Result<StepOutcome, TransactionStepError> {
        let permit = self.limiter.try_acquire(step.bytes()).ok_or(WriteError::Busy)?;
        let (queued, response) = QueuedStep::new(step, permit);
        self.steps.send(queued).map_err(closed)?;
        response.await.unwrap_or(Err(WriteError::OutcomeUnknown.into()))
    }

    /// Waits until the ceiling is above a timestamp.
    pub async fn raise_ceiling(&self, at: Timestamp) -> Result<(), WriteError> {
        let (answer, response) = oneshot::channel();
        self.renewals.send(Renewal { at, answer: Some(answer) }).map_err(closed)?;
        response.await.unwrap_or(Err(WriteError::OutcomeUnknown))
    }

    /// Raises the ceiling in the background, so that later readers do not have to wait.
    pub fn raise_ceiling_early(&self, at: Timestamp) {
        if !self.renewing.swap(true, Ordering::AcqRel) {
            // Sending fails only if the proposer has stopped, and then no renewal is needed.
            drop(self.renewals.send(Renewal { at, answer: None }));
        }
    }

    pub fn is_raising_ceiling(&self) -> bool {
        self.renewing.load(Ordering::Acquire)
    }

    pub fn pending_writes(&self) -> usize {
        self.limiter.in_use()
    }
}

fn closed<T>(_: mpsc::error::SendError<T>) -> WriteError {
    WriteError::stopped(CLOSED)
}

struct ProposerTask {
    group: GroupHandle,
    oracle: TimestampOracle,
    admission: AdmissionCheck,
    retention: Duration,
    pins: ReadPins,
    holds: Holds,
    retries: WriteRetryQueue,
    step_retries: StepRetryQueue,
    renewing: Arc<AtomicBool>,
    in_flight: Arc<Semaphore>,
    paced_in_flight: Arc<Semaphore>,
    last_paced: Mutex<Instant>,
}

impl ProposerTask {
    async fn run(
        self,
        queue: mpsc::UnboundedReceiver<QueuedWrite>,
        mut renewals: mpsc::UnboundedReceiver<Renewal>,
        mut steps: mpsc::UnboundedReceiver<QueuedStep>,
    ) {
        let mut write_queue = WriteQueue::new(queue);
        let mut checks = tokio::time::interval(watermark::check_interval(self.retention));
        checks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                more = write_queue.wait() => {
                    if !more {
                        return;
                    }
                    match self.entry_permit(&mut write_queue).await {
                        Ok(permit) => self.handle_writes(&mut write_queue, permit).await,
                        Err(error) => write_queue.fail_all(&error),
                    }
                }
                Some(step) = steps.recv() => {
                    match self.entry_permit(&mut write_queue).await {
                        Ok(permit) => self.handle_steps(step, &mut steps, permit).await,
                        Err(error) => step.fail(error),
                    }
                }
                Some(first) = renewals.recv() => {
                    let mut all = vec![first];
                    all.extend(std::iter::from_fn(|| renewals.try_recv().ok()));
                    self.renew(all).await;
                }
                _ = checks.tick() => self.raise_oldest().await,
            }
        }
    }

    /// Waits until a further entry may be in flight. This can take long, for example without a quorum
    /// or on a full disk. If this node loses leadership, the function stops waiting and fails. The clients are then
    /// redirected to the new leader.
    async fn entry_permit(&self, write_queue: &mut WriteQueue) -> Result<OwnedSemaphorePermit, WriteError> {
        let permit = self.in_flight.clone().acquire_owned();
        tokio::pin!(permit);
        loop {
            tokio::select! {
                biased;
                permit = &mut permit => return permit.map_err(|_| WriteError::stopped(CLOSED)),
                Some(permit) = self.paced_permit() => return Ok(permit),
                () = tokio::time::sleep(SWEEP_INTERVAL) => write_queue.remove_cancelled(),
            }
            if self.group.leading_term().is_none() {
                self.wait_for_leadership().await?;
            }
        }
    }

    /// Returns `None` on a short link.
    async fn paced_permit(&self) -> Option<OwnedSemaphorePermit> {
        let due = *self.last_paced.lock() + self.group.dominant_round_trip()? / PACED_PER_ROUND_TRIP;
        if due > Instant::now() {
            tokio::time::sleep_until(due).await;
        }
        let permit = self.paced_in_flight.clone().acquire_owned().await.ok()?;
        *self.last_paced.lock() = Instant::now();
        Some(permit)
    }

    async fn handle_writes(&self, write_queue: &mut WriteQueue, permit: OwnedSemaphorePermit) {
        // Let the requests that have already arrived queue their writes, so that they share this entry.
        tokio::task::yield_now().await;
        let batch = self.with_disk_space(write_queue.next_batch());
        if batch.is_empty() {
            return;
        }
        let bytes = batch.iter().map(|queued| queued.request.bytes() + WRITE_OVERHEAD_BYTES).sum();
        match self.may_propose(bytes).await {
            Ok(term) => self.propose_writes(term, batch, permit).await,
            Err(error) => fail_all(batch, &error),
        }
    }

    /// Rejects the queued writes for which the disk no longer has enough space.
    fn with_disk_space(&self, batch: Vec<QueuedWrite>) -> Vec<QueuedWrite> {
        if self.has_disk_space(DiskUse::Grows) {
            return batch;
        }
        let fits = |queued: &QueuedWrite| self.has_disk_space(DiskUse::Writes(&queued.request.mutations));
        let (kept, refused): (Vec<_>, Vec<_>) = batch.into_iter().partition(fits);
        fail_all(refused, &WriteError::StorageFull);
        kept
    }

    fn has_disk_space(&self, disk_use: DiskUse<'_>) -> bool {
        (self.admission)(disk_use) != Err(AdmissionError::StorageFull)
    }

    async fn may_propose(&self, bytes: usize) -> Result<Term, WriteError> {
        let term = self.wait_for_leadership().await?;
        if self.group.has_log_space_for(bytes) { Ok(term) } else { Err(WriteError::StorageFull) }
    }

    async fn wait_for_leadership(&self) -> Result<Term, WriteError> {
        Ok(self.oracle.wait_for_leadership(&self.group).await?)
    }

    async fn propose_writes(&self, term: Term, batch: Vec<QueuedWrite>, permit: OwnedSemaphorePermit) {
        let timestamps = match self.oracle.assign(term, batch.len() as u64) {
            Ok(Some(timestamps)) => timestamps,
            // The term has changed, and nothing was proposed. This node may be the leader again, so retry.
            Err(_) => return batch.into_iter().for_each(|queued| self.retries.send(queued)),
            Ok(None) => return fail_all(batch, &WriteError::stopped("no timestamps are left")),
        };
        let batch = without_expired_reads(batch, &timestamps);
        if batch.is_empty() {
            return;
        }
        let stopwatch = self.group.config().stopwatch.clone();
        batch.iter().for_each(|queued| stopwatch.record_since(WriteStage::Queue, queued.request.since));
        let bounds = TimestampBounds {
            ceiling: timestamps.ceiling.unwrap_or_default(),
            oldest: self.next_watermark(term, timestamps.range.last).unwrap_or_default(),
        };
        let command = Command::WriteBatch(WriteBatch { bounds, writes: writes_of(&batch, &timestamps) });
        let retries = self.retries.clone();
        let began = stopwatch.now();
        let done = move |result| {
            drop(permit);
            stopwatch.record_since(WriteStage::Commit, began);
            answer_all(batch, timestamps, result, &retries);
        };
        self.group.propose(term, &command, Box::new(done)).await;
    }

    /// Proposes the queued steps one after the other, so that they are replicated together. They share one permit.
    async fn handle_steps(
        &self,
        first: QueuedStep,
        queue: &mut mpsc::UnboundedReceiver<QueuedStep>,
        permit: OwnedSemaphorePermit,
    ) {
        let (permit, mut next, mut bytes) = (Arc::new(permit), Some(first), 0);
        while let Some(step) = next {
            bytes += step.request.bytes() + WRITE_OVERHEAD_BYTES;
            self.handle_step(step, bytes, permit.clone()).await;
            next = if bytes < STEP_BATCH_BYTES { queue.try_recv().ok() } else { None };
        }
    }

    /// `bytes` includes the earlier steps of the batch, because the log may not have received them yet.
    async fn handle_step(&self, queued: QueuedStep, bytes: usize, permit: Arc<OwnedSemaphorePermit>) {
        if queued.is_cancelled() {
            return;
        }
        if !self.has_disk_space(queued.request.disk_use()) {
            return queued.fail(WriteError::StorageFull);
        }
        let term = match self.may_propose(bytes).await {
            Ok(term) => term,
            Err(error) => return queued.fail(error),
        };
        // This entry does not need to raise the ceiling. A new leader starts its clock above the last commit timestamp,
        // so it cannot reuse the timestamp of a commit.
        let timestamps = match self.oracle.assign(term, 1) {
            Ok(Some(timestamps)) => timestamps,
            Ok(None) => return queued.fail(WriteError::stopped("no timestamps are left")),
            Err(_) => return self.step_retries.send(queued),
        };
        let retries = self.step_retries.clone();
        let command = match queued.request.command(term, timestamps.range.first) {
            Ok(command) => command,
            Err(error) => return queued.fail(error),
        };
        let done = move |result| {
            drop(permit);
            // Release the timestamp before the caller is answered. The caller may read immediately, and that
            // read must not wait for this timestamp.
            drop(timestamps);
            queued.handle_result(result, &retries);
        };
        self.group.propose(term, &command, Box::new(done)).await;
    }

    async fn renew(&self, renewals: Vec<Renewal>) {
        let needed = renewals.iter().map(|renewal| renewal.at).max().unwrap_or_default();
        let renewing = self.renewing.clone();
        let answer = move |result| answer_renewals(renewals, &renewing, result);
        let term = match self.wait_for_leadership().await {
            Ok(term) => term,
            Err(error) => return answer(Err(error)),
        };
        let now = self.oracle.clock().now();
        let Some(ceiling) = self.oracle.renewal(needed.max(now)) else { return answer(Ok(())) };
        if !self.group.has_log_space_for(BOUNDS_BYTES) {
            return answer(Err(WriteError::StorageFull));
        }
        let bounds = TimestampBounds { ceiling, oldest: self.next_watermark(term, now).unwrap_or_default() };
        let oracle = self.oracle.clone();
        let done =
            move |result| answer(ceiling_result(result).inspect(|()| oracle.record_committed(term, ceiling)));
        self.group.propose(term, &Command::Ceiling(bounds), Box::new(done)).await;
    }

    /// Advances the oldest readable timestamp without a write, if there is something to collect.
    async fn raise_oldest(&self) {
        self.holds.remove_expired();
        if self.group.leading_term().is_none() {
            return;
        }
        let Ok(term) = self.wait_for_leadership().await else { return };
        if let Some(oldest) = self.next_watermark(term, self.oracle.clock().now())
            && self.group.has_log_space_for(BOUNDS_BYTES)
        {
            let bounds = TimestampBounds { oldest, ..TimestampBounds::default() };
            // If the proposal fails, the next check repeats it.
            self.group.propose(term, &Command::Ceiling(bounds), Box::new(drop)).await;
        }
    }

    fn next_watermark(&self, term: Term, now: Timestamp) -> Option<Timestamp> {
        if !self.holds.knows_all(term) {
            return None;
        }
        // A prepared transaction must not commit below the watermark.
        let prepared = self.group.with_state(|state| state.transactions.settled_up_to());
        let pinned = self.pins.oldest_pinned().map_or(prepared, |pinned| pinned.min(prepared));
        let applied = self.group.timestamps();
        let next =
            watermark::next(self.retention, now, applied, Some(pinned), self.group.replica().next_expiry())?;
        assert!(next > applied.oldest, "the watermark must increase");
        assert!(next <= pinned, "the watermark must not pass a hold or a prepared transaction");
        Some(next)
    }
}

fn fail_all(writes: Vec<QueuedWrite>, error: &WriteError) {
    writes.into_iter().for_each(|queued| queued.fail(error.clone()));
}

/// Fails each write whose read set contains an expired value. The caller of that write gets a conflict error.
fn without_expired_reads(batch: Vec<QueuedWrite>, timestamps: &BatchTimestamps) -> Vec<QueuedWrite> {
    if batch.iter().all(|queued| queued.request.first_expiry.is_none()) {
        return batch;
    }
    let mut valid = Vec::with_capacity(batch.len());
    for (queued, commit_ts) in batch.into_iter().zip(timestamps.range.iter()) {
        match queued.request.first_expiry.clone().filter(|end| expiry::is_expired(end.at, commit_ts)) {
            Some(ValueExpiry { key, at }) => {
                queued.fail(WriteError::Conflict { key, commit_ts: Timestamp::from_unix_ms(at) });
            }
            None => valid.push(queued),
        }
    }
    valid
}

fn writes_of(batch: &[QueuedWrite], timestamps: &BatchTimestamps) -> Writes {
    let write = |(queued, commit_ts): (&QueuedWrite, Timestamp)| Write {
        commit_ts,
        request_id: queued.request.request_id,
        reads: queued.request.reads.clone(),
        mutations: queued.request.mutations.clone(),
    };
    let writes: Vec<_> = batch.iter().zip(timestamps.range.iter()).map(write).collect();
    Writes::of(&writes)
}

fn ceiling_result(result: Result<ProposalAnswer, ProposeError>) -> Result<(), WriteError> {
    match result?.result {
        CommandAnswer::Ceiling(_) => Ok(()),
        // The entry had no effect, because it was in plaintext or encrypted with an outdated key. The caller retries.
        CommandAnswer::WrongForm(_) => Err(WriteError::Busy),
        _ => Err(WriteError::OutcomeUnknown),
    }
}

fn answer_renewals(renewals: Vec<Renewal>, renewing: &AtomicBool, result: Result<(), WriteError>) {
    for renewal in renewals {
        match renewal.answer {
            // The receiver is gone if the caller has given up.
            Some(answer) => drop(answer.send(result.clone())),
            None => renewing.store(false, Ordering::Release),
        }
    }
}

fn answer_all(
    callers: Vec<QueuedWrite>,
    timestamps: BatchTimestamps,
    result: Result<ProposalAnswer, ProposeError>,
    retries: &WriteRetryQueue,
) {
    let retry_all = |writes: Vec<_>| writes.into_iter().for_each(|queued| retries.send(queued));
    let outcomes = match result.map(|answer| answer.result) {
        Ok(CommandAnswer::Writes(outcomes)) => outcomes,
        // Retry in two cases. First, the entry had no effect because it was not encrypted as required.
        // Second, nothing was proposed because this node is now the leader of another term.
        Ok(CommandAnswer::WrongForm(_)) => return retry_all(callers),
        Err(error) if retries.should_retry(&error) => return retry_all(callers),
        Err(error) => return fail_all(callers, &error.into()),
        // A batch of writes never gets these answers. Dropping `callers` reports an unknown outcome to them.
        Ok(_) => return,
    };
    // Release the timestamps before the callers are answered. A caller may read immediately, and that read
    // must not wait for these timestamps.
    timestamps.record_committed();
    let TimestampRange { first, last } = timestamps.range;
    drop(timestamps);
    assert_eq!(callers.len(), outcomes.len(), "each write of a batch must have its own outcome");
    for (queued, outcome) in callers.into_iter().zip(outcomes) {
        match outcome {
            Ok(written) => {
                assert!(
                    written.repeated || (first..=last).contains(&written.commit_ts),
                    "a write must commit at a timestamp for which readers have waited"
                );
                queued.answer(Ok(written));
            }
            Err(rejection) => match WriteError::from_rejection(rejection) {
                Some(error) => queued.fail(error),
                None => retries.send(queued),
            },
        }
    }
}
