//! The async runtime for the Raft library. It differs from the library's own Tokio adapter only in `sleep_until`.

use std::time::Duration;

use elastickv_sys::{periodic, task};
use openraft::{AsyncRuntime, Instant};

/// The library pauses for this long between two notifications about synced entries.
const SYNC_PAUSE: Duration = Duration::from_micros(1);

#[derive(Debug)]
pub struct RaftRuntime<R>(R);

impl<R> AsyncRuntime for RaftRuntime<R>
where
    R: AsyncRuntime<Sleep = tokio::time::Sleep>,
{
    type JoinError = R::JoinError;
    type JoinHandle<T: Send + 'static> = R::JoinHandle<T>;
    type Sleep = R::Sleep;
    type Instant = R::Instant;
    type TimeoutError = R::TimeoutError;
    type Timeout<T, F: Future<Output = T> + Send> = R::Timeout<T, F>;
    type ThreadLocalRng = R::ThreadLocalRng;
    type Mpsc = R::Mpsc;
    type Watch = R::Watch;
    type Oneshot = R::Oneshot;
    type Mutex<T: Send + 'static> = R::Mutex<T>;

    /// The library calls this function for two purposes: for [`SYNC_PAUSE`], and for the timer that starts heartbeats
    /// and elections.
    fn sleep_until(deadline: Self::Instant) -> Self::Sleep {
        match deadline.saturating_duration_since(R::Instant::now()) {
            // A write could otherwise wait for the next tick, so a deadline in the past skips this pause.
            // Simulation tests keep the pause: their clock advances only during a wait.
            pause if pause <= SYNC_PAUSE && task::has_threads() => {
                R::sleep_until(deadline - Duration::from_secs(1))
            }
            pause => periodic::sleep(pause),
        }
    }

    fn spawn<F: Future<Output: Send + 'static> + Send + 'static>(future: F) -> Self::JoinHandle<F::Output> {
        R::spawn(future)
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        R::sleep(duration)
    }

    fn timeout<T, F: Future<Output = T> + Send>(duration: Duration, future: F) -> Self::Timeout<T, F> {
        R::timeout(duration, future)
    }

    fn timeout_at<T, F: Future<Output = T> + Send>(
        deadline: Self::Instant,
        future: F,
    ) -> Self::Timeout<T, F> {
        R::timeout_at(deadline, future)
    }

    fn is_panic(error: &Self::JoinError) -> bool {
        R::is_panic(error)
    }

    fn thread_rng() -> Self::ThreadLocalRng {
        R::thread_rng()
    }

    fn new(threads: usize) -> Self {
        Self(R::new(threads))
    }

    fn block_on<F: Future<Output = T>, T>(&mut self, future: F) -> T {
        self.0.block_on(future)
    }
}
