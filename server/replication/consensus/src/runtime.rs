//! The async runtime for the Raft library.
//!
//! It differs from the library's own Tokio adapter in two ways. Tasks and random numbers come from `sys`, so that a
//! seed repeats a simulation. The timers for heartbeats and elections fire at the [ticks](periodic) of the node.

use std::time::Duration;

use elastickv_sys::{periodic, random, task};
use openraft::impls::TokioRuntime;
use openraft::{AsyncRuntime, Instant};
use rand::SeedableRng;
use rand::rngs::SmallRng;
use tokio::time::{self, Sleep, Timeout};

/// The library pauses for this long between two notifications about synced entries.
const SYNC_PAUSE: Duration = Duration::from_micros(1);

#[derive(Debug)]
pub struct RaftRuntime(TokioRuntime);

impl AsyncRuntime for RaftRuntime {
    type JoinError = tokio::task::JoinError;
    type JoinHandle<T: Send + 'static> = task::JoinHandle<T>;
    type Sleep = Sleep;
    type Instant = <TokioRuntime as AsyncRuntime>::Instant;
    type TimeoutError = time::error::Elapsed;
    type Timeout<T, F: Future<Output = T> + Send> = Timeout<F>;
    type ThreadLocalRng = SmallRng;
    type Mpsc = <TokioRuntime as AsyncRuntime>::Mpsc;
    type Watch = <TokioRuntime as AsyncRuntime>::Watch;
    type Oneshot = <TokioRuntime as AsyncRuntime>::Oneshot;
    type Mutex<T: Send + 'static> = <TokioRuntime as AsyncRuntime>::Mutex<T>;

    fn spawn<F: Future<Output: Send + 'static> + Send + 'static>(future: F) -> Self::JoinHandle<F::Output> {
        task::spawn(future)
    }

    fn thread_rng() -> SmallRng {
        SmallRng::seed_from_u64(random::fast_u64())
    }

    /// The library uses this function for the deadlines of heartbeats and elections.
    fn timeout_at<T, F: Future<Output = T> + Send>(deadline: Self::Instant, future: F) -> Timeout<F> {
        time::timeout_at(periodic::deadline(deadline.saturating_duration_since(Self::Instant::now())), future)
    }

    fn sleep_until(deadline: Self::Instant) -> Sleep {
        // Tokio would extend the pause to a millisecond, and delay a write. A deadline in the past skips the pause.
        // Simulations keep the pause, because their clock advances only during a wait.
        if deadline <= Self::Instant::now() + SYNC_PAUSE && task::has_threads() {
            return TokioRuntime::sleep_until(deadline - Duration::from_secs(1));
        }
        TokioRuntime::sleep_until(deadline)
    }

    fn sleep(duration: Duration) -> Sleep {
        time::sleep(duration)
    }

    fn timeout<T, F: Future<Output = T> + Send>(duration: Duration, future: F) -> Timeout<F> {
        time::timeout(duration, future)
    }

    fn is_panic(error: &Self::JoinError) -> bool {
        error.is_panic()
    }

    fn new(threads: usize) -> Self {
        Self(TokioRuntime::new(threads))
    }

    fn block_on<F: Future<Output = T>, T>(&mut self, future: F) -> T {
        self.0.block_on(future)
    }
}
