//! Makes blocking work repeatable in a simulated cluster (ADR 73).
//!
//! The work runs on a thread of its own, in *lock step*: the runtime waits until the work ends or sleeps. So only one
//! thread runs at a time, and a sleep takes simulated time.

use std::cell::RefCell;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::Duration;
use std::{panic, thread};

static IS_ACTIVE: AtomicBool = AtomicBool::new(false);

thread_local! {
    /// Sends the length of a sleep to the runtime, and receives the end of the sleep.
    static RUNTIME: RefCell<Option<(Sender<Duration>, Receiver<()>)>> = const { RefCell::new(None) };
}

/// From now on, this process runs only simulated nodes.
pub fn activate() {
    IS_ACTIVE.store(true, Ordering::Relaxed);
}

pub(crate) fn is_active() -> bool {
    IS_ACTIVE.load(Ordering::Relaxed)
}

pub(crate) async fn run<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    let (sleep, sleeps) = channel();
    let (wake, woken) = channel();
    let runtime = tokio::runtime::Handle::current();
    let worker = thread::spawn(move || {
        let _entered = runtime.enter();
        RUNTIME.set(Some((sleep, woken)));
        let output = work();
        RUNTIME.take();
        output
    });
    while let Ok(duration) = sleeps.recv() {
        tokio::time::sleep(duration).await;
        let _ = wake.send(());
    }
    worker.join().unwrap_or_else(|payload| panic::resume_unwind(payload))
}

pub(crate) fn sleep(duration: Duration) {
    RUNTIME.with_borrow(|runtime| {
        let (sleep, woken) = runtime.as_ref().expect("only blocking work may sleep");
        if sleep.send(duration).is_err() || woken.recv().is_err() {
            // The node has crashed, so this thread must never run again.
            loop {
                thread::park();
            }
        }
    });
}
