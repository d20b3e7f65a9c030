//! Limit the number of heavy tests that run at the same time.
//!
//! Tests run in parallel, in one process or in several. A heavy test spends half of its time waiting for elections and
//! disks, so two heavy tests can share two cores. Tests that measure time run alone. The limit is enforced with file
//! locks, which are released when their process ends.

use std::fs::{File, TryLockError};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};

/// Heavy tests that may run at the same time.
const SLOTS: usize = 2;
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Permission to run a heavy test. The test keeps this value until it ends.
#[derive(Debug)]
pub struct TestSlot(#[expect(dead_code, reason = "only kept alive")] Vec<File>);

impl TestSlot {
    /// `tests/tier` subtracts the printed wait from the time of the test.
    fn after_wait(began: Instant, locks: Vec<File>) -> Self {
        println!("waited {:.1} s for a test slot", began.elapsed().as_secs_f64());
        Self(locks)
    }
}

/// Wait until one more heavy test may run.
pub async fn acquire() -> Result<TestSlot> {
    let began = Instant::now();
    loop {
        for slot in 0..SLOTS {
            let file = open(slot)?;
            match file.try_lock() {
                Ok(()) => return Ok(TestSlot::after_wait(began, vec![file])),
                Err(TryLockError::WouldBlock) => {}
                Err(TryLockError::Error(error)) => return Err(error).context("cannot lock a test slot"),
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Wait until no other heavy test runs, and block other heavy tests until the returned value is dropped.
pub async fn acquire_all() -> Result<TestSlot> {
    // Always lock in the same order, to avoid deadlocks.
    let began = Instant::now();
    let lock = move || -> Result<TestSlot> {
        let slots = (0..SLOTS).map(|slot| {
            let file = open(slot)?;
            file.lock().context("cannot lock a test slot")?;
            Ok(file)
        });
        Ok(TestSlot::after_wait(began, slots.collect::<Result<_>>()?))
    };
    tokio::task::spawn_blocking(lock).await.context("waiting for the test slots was interrupted")?
}

/// Each user has separate files, because users cannot write each other's files.
fn open(slot: usize) -> Result<File> {
    let user = rustix::process::getuid().as_raw();
    let path = std::env::temp_dir().join(format!("elastickv-turn-{user}-{slot}"));
    File::create(&path).with_context(|| format!("cannot create {}", path.display()))
}
