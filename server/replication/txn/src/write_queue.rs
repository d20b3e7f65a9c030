//! The queues in which writes and transaction steps wait for the next log entry.

use std::collections::VecDeque;
use std::sync::Arc;

use elastickv_consensus::{GroupError, ProposeError};
use elastickv_fsm::{CommittedWrite, Mutations, ReadSet};
use elastickv_mvcc::ValueExpiry;
use elastickv_sys::clock::MonotonicTime;
use elastickv_types::{FullNodeId, RequestId};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};

use crate::write::WriteError;

/// Limits for the number and the total size of pending writes (queued or in flight). Further writes are rejected
/// (backpressure).
pub const MAX_PENDING_WRITES: usize = 8192;
const MAX_PENDING_BYTES: usize = 128 << 20;
const MAX_ENTRY_WRITES: usize = 1024;
const MAX_ENTRY_BYTES: usize = 1 << 20;
/// The maximum encoded size of a write without its keys, values and read set.
pub const WRITE_OVERHEAD_BYTES: usize = 128;
/// The maximum number of attempts for a write. A write is retried if its timestamp is too low. This should happen only
/// after a leader change, so a few attempts are enough.
pub const MAX_ATTEMPTS: u8 = 5;

/// A queued request and the channel for its result.
pub struct Queued<R, T, E> {
    pub request: R,
    answer: oneshot::Sender<Result<T, E>>,
    attempts: u8,
    _permit: WritePermit,
}

pub type QueuedWrite = Queued<PendingWrite, CommittedWrite, WriteError>;

#[derive(Clone)]
pub struct PendingWrite {
    pub request_id: Option<RequestId>,
    pub reads: Option<ReadSet>,
    /// The earliest expiry of a value in the read set.
    pub first_expiry: Option<ValueExpiry>,
    pub mutations: Mutations,
    pub since: MonotonicTime,
}

impl<R, T, E: From<WriteError>> Queued<R, T, E> {
    pub fn new(request: R, permit: WritePermit) -> (Self, oneshot::Receiver<Result<T, E>>) {
        let (answer, response) = oneshot::channel();
        (Self { request, answer, attempts: 0, _permit: permit }, response)
    }

    pub fn is_cancelled(&self) -> bool {
        self.answer.is_closed()
    }

    pub fn answer(self, result: Result<T, E>) {
        // The receiver is gone if the caller has given up.
        drop(self.answer.send(result));
    }

    pub fn fail(self, error: WriteError) {
        self.answer(Err(error.into()));
    }
}

impl PendingWrite {
    pub fn bytes(&self) -> usize {
        self.reads.as_ref().map_or(0, ReadSet::encoded_len) + self.mutations.encoded_len()
    }
}

/// Retries requests that had no effect.
#[derive(Clone)]
pub struct RetryQueue<R, T, E> {
    pub queue: mpsc::WeakUnboundedSender<Queued<R, T, E>>,
    pub me: FullNodeId,
}

impl<R, T, E: From<WriteError>> RetryQueue<R, T, E> {
    pub fn send(&self, mut queued: Queued<R, T, E>) {
        queued.attempts += 1;
        match self.queue.upgrade().filter(|_| queued.attempts < MAX_ATTEMPTS) {
            None => queued.fail(WriteError::Busy),
            Some(queue) => {
                if let Err(closed) = queue.send(queued) {
                    closed.0.fail(WriteError::Busy);
                }
            }
        }
    }

    /// Whether the proposal failed only because this node is now the leader of another term. In that case,
    /// nothing was proposed.
    pub fn should_retry(&self, error: &ProposeError) -> bool {
        matches!(error, ProposeError::Group(GroupError::NotLeader { leader }) if *leader == Some(self.me))
    }
}

/// Reserves capacity for one write until the permit is dropped.
#[derive(Debug)]
pub struct WritePermit {
    _one: OwnedSemaphorePermit,
    _bytes: OwnedSemaphorePermit,
}

#[derive(Clone, Debug)]
pub struct WriteLimiter {
    writes: Arc<Semaphore>,
    bytes: Arc<Semaphore>,
}

impl WriteLimiter {
    pub fn new() -> Self {
        Self {
            writes: Arc::new(Semaphore::new(MAX_PENDING_WRITES)),
            bytes: Arc::new(Semaphore::new(MAX_PENDING_BYTES)),
        }
    }

    pub fn try_acquire(&self, bytes: usize) -> Option<WritePermit> {
        let bytes = u32::try_from(bytes + WRITE_OVERHEAD_BYTES).ok()?;
        Some(WritePermit {
            _one: self.writes.clone().try_acquire_owned().ok()?,
            _bytes: self.bytes.clone().try_acquire_many_owned(bytes).ok()?,
        })
    }

    pub fn in_use(&self) -> usize {
        MAX_PENDING_WRITES - self.writes.available_permits()
    }
}

pub struct WriteQueue {
    queue: mpsc::UnboundedReceiver<QueuedWrite>,
    /// Writes that were already received from the channel.
    received: VecDeque<QueuedWrite>,
}

impl WriteQueue {
    pub fn new(queue: mpsc::UnboundedReceiver<QueuedWrite>) -> Self {
        Self { queue, received: VecDeque::new() }
    }

    /// Waits for a write. Returns `false` if the queue is closed and empty. Cancellation loses no writes.
    pub async fn wait(&mut self) -> bool {
        if self.received.is_empty() {
            self.received.extend(self.queue.recv().await);
        }
        !self.received.is_empty()
    }

    pub fn next_batch(&mut self) -> Vec<QueuedWrite> {
        let mut bytes = 0;
        let mut batch = Vec::new();
        while batch.len() < MAX_ENTRY_WRITES && bytes < MAX_ENTRY_BYTES {
            let Some(next) = self.received.pop_front().or_else(|| self.queue.try_recv().ok()) else { break };
            if !next.is_cancelled() {
                bytes += next.request.bytes();
                batch.push(next);
            }
        }
        batch
    }

    pub fn remove_cancelled(&mut self) {
        self.received.extend(std::iter::from_fn(|| self.queue.try_recv().ok()));
        self.received.retain(|queued| !queued.is_cancelled());
    }

    pub fn fail_all(&mut self, error: &WriteError) {
        self.remove_cancelled();
        self.received.drain(..).for_each(|queued| queued.fail(error.clone()));
    }
}

#[cfg(test)]
mod tests {
    use elastickv_sys::latency::Stopwatch;

    use super::*;

    #[test]
    fn pending_writes_are_limited_by_number_and_bytes() {
        let limiter = WriteLimiter::new();
        let large: Vec<_> = std::iter::from_fn(|| limiter.try_acquire(16 << 20)).collect();
        assert_eq!(large.len(), 7, "an eighth would exceed the byte limit");
        assert!(limiter.try_acquire(1).is_some(), "a small one still fits");
        drop(large);
        let small: Vec<_> = std::iter::from_fn(|| limiter.try_acquire(0)).collect();
        assert_eq!((small.len(), limiter.in_use()), (MAX_PENDING_WRITES, MAX_PENDING_WRITES));
        drop(small);
        assert_eq!(limiter.in_use(), 0);
    }

    /// Queues a write. Dropping the returned value cancels the write.
    fn send(
        sender: &mpsc::UnboundedSender<QueuedWrite>,
        limiter: &WriteLimiter,
        request: u8,
    ) -> impl Sized + use<> {
        let write = PendingWrite {
            request_id: Some(RequestId::from_bytes([request; 16])),
            reads: None,
            first_expiry: None,
            mutations: Mutations::default(),
            since: Stopwatch::disabled().now(),
        };
        let (queued, response) = QueuedWrite::new(write, limiter.try_acquire(100).unwrap());
        assert!(sender.send(queued).is_ok());
        response
    }

    #[test]
    fn writes_beyond_the_batch_limit_go_into_the_next_batch() {
        let limiter = WriteLimiter::new();
        let (sender, queue) = mpsc::unbounded_channel();
        let mut write_queue = WriteQueue::new(queue);
        let _answers: Vec<_> = (0..=MAX_ENTRY_WRITES).map(|_| send(&sender, &limiter, 1)).collect();
        let entries: Vec<_> = std::iter::repeat_with(|| write_queue.next_batch().len()).take(3).collect();
        assert_eq!(entries, [MAX_ENTRY_WRITES, 1, 0]);
    }

    #[test]
    fn cancelled_writes_are_dropped_and_never_proposed() {
        let limiter = WriteLimiter::new();
        let (sender, queue) = mpsc::unbounded_channel();
        let mut write_queue = WriteQueue::new(queue);
        let _kept = send(&sender, &limiter, 1);
        drop(send(&sender, &limiter, 2));
        write_queue.remove_cancelled();
        assert_eq!(limiter.in_use(), 1);
        drop(send(&sender, &limiter, 3));
        let batch = write_queue.next_batch();
        let ids: Vec<_> = batch.iter().map(|write| write.request.request_id).collect();
        assert_eq!(ids, [Some(RequestId::from_bytes([1; 16]))]);
    }
}
