//! The thread that executes all writes.
//!
//! The writer takes all queued jobs, and runs them one after another in one transaction. So writes to the same item
//! never conflict, and many writes share one log entry. The results are sent after the commit. This includes errors,
//! because a failed condition may depend on an earlier write of the batch.
//!
//! A commit can still conflict with the writes of a former leader, or of another protocol. The jobs then run again.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use elastickv_store::{ErrorKind, Freshness, Store, StoreError, SupervisedWriter, Transaction, supervise};
use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

/// A batch ends when its writes reach one of these sizes, or when it has run for this time.
const BATCH_BYTES: usize = 1 << 20;
const BATCH_ROWS: usize = 5_000;
const BATCH_TIME: Duration = Duration::from_millis(20);
/// After this many conflicts, a job gets its own batch.
const SHARED_ATTEMPTS: u8 = 2;
const MAX_ATTEMPTS: u8 = 10;

#[derive(Debug)]
pub struct Writer {
    /// The queue needs no limit, because each connection has at most one request in flight.
    queue: mpsc::UnboundedSender<QueuedJob>,
    thread: Arc<SupervisedWriter>,
    time_limit: Duration,
}

struct QueuedJob {
    job: Box<dyn Job>,
    conflicts: u8,
}

trait Job: Send {
    fn is_abandoned(&self) -> bool;
    fn execute(&mut self, rows: &Transaction);
    fn finish(self: Box<Self>, commit: Result<(), StoreError>);
}

struct Work<F, T> {
    work: F,
    output: Option<T>,
    answer: oneshot::Sender<Result<T, StoreError>>,
}

impl<F: Fn(&Transaction) -> T + Send, T: Send> Job for Work<F, T> {
    fn is_abandoned(&self) -> bool {
        self.answer.is_closed()
    }

    fn execute(&mut self, rows: &Transaction) {
        self.output = Some((self.work)(rows));
    }

    fn finish(self: Box<Self>, commit: Result<(), StoreError>) {
        let Self { output, answer, .. } = *self;
        drop(answer.send(commit.and(output.ok_or_else(StoreError::outcome_unknown))));
    }
}

impl Writer {
    pub fn start(store: Store) -> io::Result<Self> {
        let ((sender, mut incoming), runtime) = (mpsc::unbounded_channel(), Handle::current());
        let time_limit = store.request_timeout();
        let thread = store.clone().start_writer("dynamodb-writer", move || {
            let mut queue = VecDeque::new();
            while let Some(first) = queue.pop_front().or_else(|| incoming.blocking_recv()) {
                queue.push_front(first);
                queue.extend(std::iter::from_fn(|| incoming.try_recv().ok()));
                runtime.block_on(run_batch(&store, &mut queue));
            }
        })?;
        Ok(Self { queue: sender, thread, time_limit })
    }

    /// Returns the output of `work` after its writes are committed, or `None` if the writer has failed meanwhile.
    pub async fn run<T: Send + 'static>(
        &self,
        work: impl Fn(&Transaction) -> T + Send + 'static,
    ) -> Result<Option<T>, StoreError> {
        let time_limit = self.time_limit;
        let work = move |rows: &Transaction| supervise(time_limit, || work(rows));
        let send = |answer| {
            // If the thread has stopped, the job is dropped together with its sender.
            drop(
                self.queue
                    .send(QueuedJob { job: Box::new(Work { work, output: None, answer }), conflicts: 0 }),
            );
        };
        self.thread.submit(send).await?.transpose()
    }
}

impl QueuedJob {
    fn needs_own_batch(&self) -> bool {
        self.conflicts >= SHARED_ATTEMPTS
    }
}

/// The snapshot is taken after all jobs in the queue have arrived, so it contains all writes that they must see.
async fn run_batch(store: &Store, queue: &mut VecDeque<QueuedJob>) {
    queue.retain(|queued| !queued.job.is_abandoned());
    let is_retry = queue.front().is_some_and(|queued| queued.conflicts > 0);
    let freshness = if is_retry { Freshness::Settled } else { Freshness::Acknowledged };
    let rows = match store.begin_local(freshness).await.and_then(|pending| prefetch(pending.open()?, queue)) {
        Ok(rows) => rows,
        Err(error) => return queue.drain(..).for_each(|queued| queued.job.finish(Err(error.clone()))),
    };
    let (mut batch, began) = (Vec::new(), Instant::now());
    while let Some(mut queued) = queue.pop_front_if(|queued| batch.is_empty() || !queued.needs_own_batch()) {
        queued.job.execute(&rows);
        let is_last = queued.needs_own_batch();
        batch.push(queued);
        if is_last || is_full(&rows) || began.elapsed() >= BATCH_TIME {
            break;
        }
    }
    match store.commit_local(rows).await {
        Ok(()) => batch.into_iter().for_each(|queued| queued.job.finish(Ok(()))),
        Err(error) => retry_or_fail(batch, &error, queue),
    }
}

/// With data groups, the jobs would otherwise wait for one round trip for each row.
fn prefetch(mut rows: Transaction, queue: &mut VecDeque<QueuedJob>) -> Result<Transaction, StoreError> {
    rows.prefetch(|rows| {
        let began = Instant::now();
        let jobs = queue.iter_mut().take_while(|_| began.elapsed() < BATCH_TIME && !is_full(rows));
        // A job runs again before it finishes, which replaces this output.
        jobs.for_each(|queued| queued.job.execute(rows));
    })?;
    Ok(rows)
}

fn is_full(rows: &Transaction) -> bool {
    let size = rows.write_size();
    size.bytes >= BATCH_BYTES || size.rows >= BATCH_ROWS
}

fn retry_or_fail(batch: Vec<QueuedJob>, error: &StoreError, queue: &mut VecDeque<QueuedJob>) {
    let is_shared = batch.len() > 1;
    for QueuedJob { job, conflicts } in batch.into_iter().rev() {
        let conflicts = match error.kind() {
            ErrorKind::Conflict => conflicts + 1,
            // One job may have caused the error of the whole batch.
            ErrorKind::Locked | ErrorKind::Invalid | ErrorKind::StorageFull if is_shared => SHARED_ATTEMPTS,
            _ => MAX_ATTEMPTS,
        };
        match conflicts < MAX_ATTEMPTS {
            true => queue.push_front(QueuedJob { job, conflicts }),
            false => job.finish(Err(error.clone())),
        }
    }
}
