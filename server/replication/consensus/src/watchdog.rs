//! Detects that the state machine hangs while it applies entries.
//!
//! The Raft library notices if a call to `apply` fails, but not if the call never returns. The node would continue to
//! vote and acknowledge entries while its state no longer changes. A reported wait, for example for disk space, is not
//! a hang.

use std::sync::Arc;
use std::time::Duration;

use elastickv_sys::clock::MonotonicTime;
use elastickv_sys::supervisor::Supervisor;
use elastickv_sys::task;

use crate::replica::Replica;

const CHECKS_PER_DEADLINE: u32 = 10;

/// Starts a thread that reports a fault if a call to `apply` takes longer than `deadline`. An async task is not enough,
/// because the hanging call may block the worker thread that runs the timers.
pub fn start(replica: &Arc<Replica>, deadline: Duration, supervisor: Supervisor) {
    // In simulation tests, the clock exists only inside the async runtime, so a separate thread cannot use it.
    if !task::has_threads() {
        return;
    }
    let (group, replica) = (replica.group, Arc::downgrade(replica));
    let check = move || {
        let checks = std::iter::from_fn(|| {
            std::thread::sleep(deadline / CHECKS_PER_DEADLINE);
            replica.upgrade().map(|replica| replica.applying_since())
        });
        if finds_hang(checks) {
            supervisor.fail(format!("applying an entry of group {group} has not finished for {deadline:?}"));
        }
    };
    if let Err(error) = task::thread("watchdog", check) {
        tracing::warn!(%group, %error, "cannot start the thread that detects a hanging apply");
    }
}

/// Each check yields the start of the running call, if there is one. This function counts checks instead of time, so a
/// pause of the whole process or machine does not look like a hang.
fn finds_hang(checks: impl IntoIterator<Item = Option<MonotonicTime>>) -> bool {
    let mut previous = None;
    let mut unchanged = 0;
    for call in checks {
        unchanged = if call.is_some() && call == previous { unchanged + 1 } else { 0 };
        if unchanged == CHECKS_PER_DEADLINE {
            return true;
        }
        previous = call;
    }
    false
}

#[cfg(test)]
mod tests {
    use elastickv_engine::{LsmEngine, LsmOptions};
    use elastickv_test_support::clock::ManualClock;
    use elastickv_types::GroupId;

    use super::*;
    use crate::NodeKeys;

    #[test]
    fn a_pause_of_the_process_is_not_a_hang() {
        let since = |hours| Some(MonotonicTime::default().after(Duration::from_hours(hours)));
        // Every call lasts an hour, but only two checks see it.
        assert!(!finds_hang((0..100).flat_map(|hour| [since(hour); 2])));
        assert!(!finds_hang([None; 100]));
        assert!(finds_hang([since(0); 100]));
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn a_hanging_apply_is_reported_although_it_blocks_the_only_worker() {
        let (dir, clock) = (tempfile::tempdir().unwrap(), ManualClock::at_unix_ms(0));
        let engine = Arc::new(LsmEngine::open(dir.path(), LsmOptions::default()).unwrap());
        let replica = Arc::new(Replica::open(GroupId::CONTROL, engine, NodeKeys::none(), clock).unwrap());
        let (deadline, supervisor) = (Duration::from_millis(10), Supervisor::default());
        start(&replica, deadline, supervisor.clone());
        let (_unblock, blocked) = std::sync::mpsc::channel::<()>();
        let applying = replica.clone();
        task::spawn(async move {
            applying.set_applying(true);
            blocked.recv()
        });
        let fault = supervisor.wait_for_fault().await;
        assert!(fault.contains("has not finished"), "{fault}");
    }
}
