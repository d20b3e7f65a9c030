//! A thread pool for reading rows.
//!
//! A lookup may wait for the disk, so lookups must not run on the threads of the async runtime. Waking a
//! thread for each lookup would cost more than most lookups themselves. So a thread is woken only after the
//! other ready tasks have queued their lookups. A thread sleeps only if the queue is empty.
//!
//! Fast lookups need only a few threads. So a thread wakes another thread in only two cases: if few threads are busy,
//! and after a slow lookup. After a slow lookup, the remaining lookups probably wait for the disk too.

use std::collections::VecDeque;
use std::io;
use std::num::NonZeroUsize;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::task::{Wake, Waker};
use std::time::Duration;

use elastickv_sys::clock::SystemClock;
use elastickv_sys::task;
use parking_lot::{Condvar, Mutex};
use tokio::sync::{Notify, Semaphore, oneshot};

use crate::LargeKeys;

type Lookup = Box<dyn FnOnce() + Send>;

/// While some threads wait for the disk, the others keep the cores busy.
const THREADS_PER_CORE: usize = 4;
const MAX_THREADS: usize = 16;
/// This many threads share a batch, so that one long lookup does not delay the others.
const THREADS_PER_BATCH: usize = 2;
/// A lookup in memory is faster than this, and a read from a disk is slower.
const SLOW_LOOKUP: Duration = Duration::from_micros(100);

/// A page is in memory before its size is known. This limit bounds the memory that the budget does not count yet.
const MAX_RUNNING_PAGES: usize = 8;
/// A waiter for a page checks again after this time, because the notified waiter may belong to a stalled stream.
const PAGE_RETRY_DELAY: Duration = Duration::from_millis(100);

/// The pool runs until the last clone is dropped.
#[derive(Clone, Debug)]
pub struct ReadPool(Arc<PoolGuard>);

/// Ends the threads when it is dropped.
#[derive(Debug)]
struct PoolGuard {
    shared: Arc<SharedQueue>,
    /// Wakes a thread if a lookup is waiting.
    waker: Waker,
    pages: Semaphore,
    page_ended: Notify,
    large_keys: LargeKeys,
}

#[derive(Default, derive_more::Debug)]
#[debug("{} waiting lookups", queue.lock().waiting.len())]
struct SharedQueue {
    queue: Mutex<LookupQueue>,
    not_empty: Condvar,
}

/// The queue needs no size limit. Each caller waits for its lookup, and a lookup is skipped if its caller is gone.
#[derive(Default)]
struct LookupQueue {
    waiting: VecDeque<Lookup>,
    /// The number of threads that are awake.
    busy: usize,
    closed: bool,
}

impl ReadPool {
    pub fn start() -> io::Result<Self> {
        let shared = Arc::<SharedQueue>::default();
        let guard = PoolGuard::new(shared);
        let cores = std::thread::available_parallelism().map_or(1, NonZeroUsize::get);
        let threads = if task::is_simulated() { 0 } else { MAX_THREADS.min(cores * THREADS_PER_CORE) };
        for number in 0..threads {
            let shared = guard.shared.clone();
            shared.queue.lock().busy += 1;
            task::thread(&format!("lookup-{number}"), move || shared.work())?;
        }
        Ok(Self(Arc::new(guard)))
    }

    /// Runs a lookup. Returns `None` if it panicked.
    pub async fn run<T: Send + 'static>(&self, lookup: impl FnOnce() -> T + Send + 'static) -> Option<T> {
        // In simulation tests there is only one thread, and time does not advance during a lookup.
        if !task::has_threads() {
            return Some(lookup());
        }
        let (found, answer) = oneshot::channel();
        self.0.shared.queue.lock().waiting.push_back(Box::new(move || {
            if !found.is_closed() {
                drop(found.send(lookup()));
            }
        }));
        task::wake_after_ready_tasks(&self.0.waker);
        answer.await.ok()
    }

    pub fn large_keys(&self) -> &LargeKeys {
        &self.0.large_keys
    }

    /// Reads a page of rows or a large value on the current thread. Only a few such reads run at a time.
    pub async fn read_page<T>(&self, read: impl FnOnce() -> T) -> T {
        let PoolGuard { pages, page_ended, .. } = &*self.0;
        // `acquire` would hand a permit to a waiter that is not polled anymore, because its client does not read.
        let permit = loop {
            if let Ok(permit) = pages.try_acquire() {
                break permit;
            }
            drop(tokio::time::timeout(PAGE_RETRY_DELAY, page_ended.notified()).await);
        };
        let page = task::in_place(read);
        drop(permit);
        page_ended.notify_one();
        page
    }
}

impl PoolGuard {
    fn new(shared: Arc<SharedQueue>) -> Self {
        let pages = Semaphore::new(MAX_RUNNING_PAGES);
        Self {
            waker: shared.clone().into(),
            shared,
            pages,
            page_ended: Notify::new(),
            large_keys: LargeKeys::default(),
        }
    }
}

impl Wake for SharedQueue {
    fn wake(self: Arc<Self>) {
        self.wake_if_needed(&self.queue.lock());
    }
}

impl SharedQueue {
    fn wake_if_needed(&self, queue: &LookupQueue) {
        if !queue.waiting.is_empty() {
            self.not_empty.notify_one();
        }
    }

    fn work(&self) {
        let clock = SystemClock::shared();
        let mut was_slow = false;
        while let Some(lookup) = self.take(was_slow) {
            let began = clock.now();
            if catch_unwind(AssertUnwindSafe(lookup)).is_err() {
                tracing::error!("a row lookup panicked");
            }
            was_slow = clock.now().since(began) > SLOW_LOOKUP;
        }
    }

    /// Waits for a lookup. Returns `None` once the pool is closed.
    fn take(&self, was_slow: bool) -> Option<Lookup> {
        let mut queue = self.queue.lock();
        queue.busy -= 1;
        self.not_empty.wait_while(&mut queue, |queue| queue.waiting.is_empty() && !queue.closed);
        queue.busy += 1;
        let lookup = queue.waiting.pop_front();
        if was_slow || queue.busy < THREADS_PER_BATCH {
            self.wake_if_needed(&queue);
        }
        lookup
    }
}

impl Drop for PoolGuard {
    fn drop(&mut self) {
        self.shared.queue.lock().closed = true;
        self.shared.not_empty.notify_all();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_panicking_lookup_does_not_affect_the_others() {
        let pool = ReadPool::start().unwrap();
        let look_up = |number: u32| {
            let pool = pool.clone();
            let lookup = move || {
                assert!(number % 100 != 7, "intended panic");
                number
            };
            task::spawn(async move { pool.run(lookup).await })
        };
        let lookups: Vec<_> = (0..1_000).map(look_up).collect();
        for (number, lookup) in (0..).zip(lookups) {
            assert_eq!(lookup.await.unwrap(), (number % 100 != 7).then_some(number));
        }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_blocked_lookup_does_not_delay_the_rest_of_its_batch() {
        let pool = ReadPool::start().unwrap();
        // A thread that is still starting would take the second lookup without being woken.
        while pool.0.shared.queue.lock().busy > 0 {
            tokio::task::yield_now().await;
        }
        let (unblock, blocked) = std::sync::mpsc::channel();
        let first = move || blocked.recv_timeout(Duration::from_secs(20));
        let batch = async move { tokio::join!(pool.run(first), pool.run(move || unblock.send(()))) };
        assert_eq!(task::spawn(batch).await.unwrap(), (Some(Ok(())), Some(Ok(()))));
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_lookup_is_skipped_if_its_caller_is_gone() {
        // Without threads, the lookups stay in the queue.
        let shared = Arc::<SharedQueue>::default();
        let pool = ReadPool(Arc::new(PoolGuard::new(shared.clone())));
        let (sender, results) = std::sync::mpsc::channel();
        let [abandoned, _awaited] = ["abandoned", "awaited"].map(|name| {
            let sender = sender.clone();
            let mut call = Box::pin(pool.run(move || sender.send(name)));
            assert!(call.as_mut().poll(&mut std::task::Context::from_waker(Waker::noop())).is_pending());
            call
        });
        drop(abandoned);
        shared.queue.lock().waiting.drain(..).for_each(|lookup| lookup());
        assert_eq!(results.try_iter().collect::<Vec<_>>(), ["awaited"]);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn the_threads_end_when_the_last_clone_of_the_pool_is_dropped() {
        let pool = ReadPool::start().unwrap();
        let shared = Arc::downgrade(&pool.0.shared);
        assert_eq!(pool.clone().run(|| 1).await, Some(1));
        assert!(shared.upgrade().is_some());
        drop(pool);
        let ended = async {
            while shared.strong_count() > 0 {
                tokio::task::yield_now().await;
            }
        };
        tokio::time::timeout(std::time::Duration::from_secs(20), ended).await.unwrap();
    }
}
