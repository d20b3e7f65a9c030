//! Starts tasks and threads.

use std::pin::pin;
use std::sync::mpsc;
use std::task::{Context, Waker};
use std::time::Duration;
use std::{io, panic};

use tokio::runtime::Runtime;
use tokio::sync::Semaphore;
use tokio::task::JoinError;
pub use tokio::task::JoinHandle;
pub use tokio::time::sleep;

/// Half of the threads of Tokio's blocking pool.
const MAX_THREADS_FOR_CLIENTS: usize = 256;
const MAX_DIRECT_ITEMS: usize = 1000;

/// Runs a future on the current runtime.
pub fn spawn<T: Send + 'static>(future: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    tokio::spawn(future)
}

/// Runs blocking work on a separate thread pool.
pub fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> JoinHandle<T> {
    #[cfg(feature = "testing")]
    if is_simulated() {
        return spawn(crate::simulation::run(work));
    }
    tokio::task::spawn_blocking(work)
}

/// Blocks the thread. Only the work of [`blocking`] may call this.
pub fn sleep_blocking(duration: Duration) {
    #[cfg(feature = "testing")]
    if is_simulated() {
        return crate::simulation::sleep(duration);
    }
    std::thread::sleep(duration);
}

/// Runs a future as a task, and blocks the thread until it has ended. Only the work of [`blocking`] may call this.
/// Returns `None` if the runtime stops.
pub fn wait_for<T: Send + 'static>(future: impl Future<Output = T> + Send + 'static) -> Option<T> {
    let (sender, output) = mpsc::sync_channel(1);
    spawn(async move { drop(sender.send(future.await)) });
    while is_simulated() {
        match output.try_recv() {
            Err(mpsc::TryRecvError::Empty) => sleep_blocking(Duration::from_millis(1)),
            result => return result.ok(),
        }
    }
    output.recv().ok()
}

/// Whether this process runs a simulated cluster. Its nodes must not start threads of their own.
pub fn is_simulated() -> bool {
    #[cfg(feature = "testing")]
    return crate::simulation::is_active();
    #[cfg(not(feature = "testing"))]
    false
}

/// Like [`blocking`], for work that clients can request in any amount. Such work must not fill the pool, because Raft
/// and [`in_place`] need threads of the pool too.
pub async fn blocking_for_client<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, JoinError> {
    static THREADS: Semaphore = Semaphore::const_new(MAX_THREADS_FOR_CLIENTS);
    let permit = THREADS.acquire().await;
    blocking(move || {
        let _permit = permit;
        work()
    })
    .await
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
/// run. On a single-threaded runtime, all tasks wait. `work` must not wait for an async task.
pub fn in_place<T>(work: impl FnOnce() -> T) -> T {
    match has_threads() {
        true => tokio::task::block_in_place(work),
        false => work(),
    }
}

/// Like [`in_place`], for work that takes about a microsecond for each of `count` items. Little work runs directly.
pub fn in_place_if_many<T>(count: usize, work: impl FnOnce() -> T) -> T {
    if count <= MAX_DIRECT_ITEMS { work() } else { in_place(work) }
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

/// Ends all tasks, and waits up to `timeout` for blocking work.
///
/// A task that is inside [`in_place`] continues after the timers have stopped. If it then uses a timer, Tokio ends the
/// task with a panic. This panic is expected, so it is not reported.
pub fn shut_down(runtime: Runtime, timeout: Duration) {
    let report = panic::take_hook();
    panic::set_hook(Box::new(move |info| {
        if !info.payload_as_str().is_some_and(|text| text.ends_with("it is being shutdown.")) {
            report(info);
        }
    }));
    runtime.shutdown_timeout(timeout);
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, RwLock};

    use super::*;

    /// The number of reported panics, if a task uses a timer while `stop` ends its runtime.
    fn panics_during(stop: fn(Runtime, Duration)) -> usize {
        let (reported, panics) = std::sync::mpsc::channel();
        let report = panic::take_hook();
        panic::set_hook(Box::new(move |info| match std::thread::current().name() {
            Some("stopped-worker") => drop(reported.send(())),
            _ => report(info),
        }));
        let mut builder = tokio::runtime::Builder::new_multi_thread();
        let runtime = builder.thread_name("stopped-worker").enable_time().build().unwrap();
        let (handle, (entered, is_inside)) = (runtime.handle().clone(), std::sync::mpsc::channel());
        runtime.spawn(async move {
            in_place(|| {
                entered.send(()).unwrap();
                handle.block_on(tokio::time::sleep(Duration::from_secs(3600)));
            });
        });
        is_inside.recv().unwrap();
        stop(runtime, Duration::from_secs(60));
        panics.try_iter().count()
    }

    #[test]
    fn a_shutdown_reports_no_panic() {
        assert_eq!(panics_during(Runtime::shutdown_timeout), 1, "control: Tokio's own shutdown");
        assert_eq!(panics_during(shut_down), 0);
    }

    #[test]
    fn clients_cannot_take_all_threads_of_the_pool() {
        let mut builder = tokio::runtime::Builder::new_current_thread();
        let runtime = builder.max_blocking_threads(MAX_THREADS_FOR_CLIENTS + 1).build().unwrap();
        let gate = Arc::new(RwLock::new(()));
        let closed = gate.write().unwrap();
        let clients: Vec<_> = (0..2 * MAX_THREADS_FOR_CLIENTS)
            .map(|_| gate.clone())
            .map(|gate| runtime.spawn(blocking_for_client(move || drop(gate.read()))))
            .collect();
        // Tasks start in order, so all clients have asked for a thread before this task does.
        let (sender, result) = std::sync::mpsc::channel();
        runtime.block_on(runtime.spawn(async { drop(blocking(move || sender.send(()))) })).unwrap();
        result.recv_timeout(Duration::from_secs(60)).unwrap();
        drop(closed);
        clients.into_iter().for_each(|client| runtime.block_on(client).unwrap().unwrap());
    }
}
