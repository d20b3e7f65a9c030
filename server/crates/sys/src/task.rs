//! Starts tasks and threads.

use std::io;
use std::pin::pin;
use std::task::{Context, Waker};

pub use tokio::task::JoinHandle;

/// Runs a future on the current runtime.
pub fn spawn<T: Send + 'static>(future: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    tokio::spawn(future)
}

/// Runs blocking work on a separate thread pool.
pub fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> JoinHandle<T> {
    tokio::task::spawn_blocking(work)
}

/// Starts a thread. The name is shortened to 15 bytes, the limit of the kernel.
pub fn thread<F, T>(name: &str, work: F) -> io::Result<std::thread::JoinHandle<T>>
where
    F: FnOnce() -> T + Send + 'static,
    T: Send + 'static,
{
    std::thread::Builder::new().name(name.chars().take(15).collect()).spawn(work)
}

/// Runs `work` on the current thread, where it may block briefly. On a multi-threaded runtime, other tasks continue to
/// run. On a single-threaded runtime, all tasks wait.
pub fn in_place<T>(work: impl FnOnce() -> T) -> T {
    match has_threads() {
        true => tokio::task::block_in_place(work),
        false => work(),
    }
}

/// Calls `waker` after the tasks that are ready on this thread have run, or after a few dozen tasks if the thread is
/// busy. The caller can use this delay to collect a batch. Outside of a runtime, there is no delay.
pub fn wake_after_ready_tasks(waker: &Waker) {
    let _ = pin!(tokio::task::yield_now()).poll(&mut Context::from_waker(waker));
}

/// Whether the caller runs on a runtime with several threads. This is true in a server, but not in all tests.
pub fn has_threads() -> bool {
    let flavor = tokio::runtime::Handle::try_current().map(|handle| handle.runtime_flavor());
    matches!(flavor, Ok(tokio::runtime::RuntimeFlavor::MultiThread))
}
