//! Measures the latency of a write in each stage of its processing.

use std::sync::Arc;
use std::time::Duration;

use crate::clock::{MonotonicTime, SharedClock, SystemClock};

/// A stage in the processing of a write.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum WriteStage {
    /// The time that a write waits to be put into a log entry.
    Queue,
    /// The time from the proposal of an entry to its answer. It includes replication, commit and apply.
    Commit,
    /// The duration of one `fdatasync` of the log.
    LogSync,
    /// The time to write one batch of applied entries to the store.
    Apply,
    /// The time to append the entry that turns on log encryption. Other proposals wait during this time.
    Marker,
}

pub trait LatencySink: Send + Sync + std::fmt::Debug + 'static {
    fn record(&self, stage: WriteStage, time: Duration);
}

/// Measures stages and reports their durations.
#[derive(Clone, Debug)]
pub struct Stopwatch {
    clock: SharedClock,
    sink: Option<Arc<dyn LatencySink>>,
}

impl Stopwatch {
    pub fn new(clock: SharedClock, sink: Arc<dyn LatencySink>) -> Self {
        Self { clock, sink: Some(sink) }
    }

    /// Discards all measurements.
    pub fn disabled() -> Self {
        Self { clock: SystemClock::shared(), sink: None }
    }

    pub fn now(&self) -> MonotonicTime {
        self.clock.now()
    }

    pub fn record_since(&self, stage: WriteStage, began: MonotonicTime) {
        if let Some(sink) = &self.sink {
            sink.record(stage, self.now().since(began));
        }
    }

    pub fn time<T>(&self, stage: WriteStage, work: impl FnOnce() -> T) -> T {
        let began = self.now();
        let done = work();
        self.record_since(stage, began);
        done
    }
}
