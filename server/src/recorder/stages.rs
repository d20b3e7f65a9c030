//! Measures how much time writes spend in each stage.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use elastickv_sys::latency::{LatencySink, WriteStage};
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::histogram::Histogram;

use super::Label;
use super::percentile::RecentDurations;

/// The stages that every write goes through, with their metric labels.
const STAGES: [(WriteStage, &str); 4] = [
    (WriteStage::Queue, "queue"),
    (WriteStage::Commit, "commit"),
    (WriteStage::LogSync, "log_sync"),
    (WriteStage::Apply, "apply"),
];

/// One histogram per stage, accessed without a lock.
#[derive(Debug)]
pub struct StageTimings {
    stages: [StageTiming; STAGES.len()],
    cutover_pause: Histogram,
    pub recent_syncs: RecentDurations,
}

#[derive(Debug)]
struct StageTiming {
    stage: WriteStage,
    label: &'static str,
    histogram: Histogram,
    last_us: AtomicU64,
}

impl StageTimings {
    pub fn new(family: &Family<Label<&'static str>, Histogram>, cutover_pause: Histogram) -> Self {
        let stages = STAGES.map(|(stage, label)| {
            let histogram = family.get_or_create_owned(&[("stage", label)]);
            StageTiming { stage, label, histogram, last_us: AtomicU64::new(0) }
        });
        Self { stages, cutover_pause, recent_syncs: RecentDurations::default() }
    }

    /// The latest duration of each stage in milliseconds, as text.
    pub fn latest(&self) -> String {
        self.latest_of(&STAGES.map(|(stage, _)| stage))
    }

    /// Without the stages of a leader, whose values are stale on a node that forwards its writes.
    pub fn latest_of_replica(&self) -> String {
        self.latest_of(&[WriteStage::LogSync, WriteStage::Apply])
    }

    fn latest_of(&self, stages: &[WriteStage]) -> String {
        let parts = self.stages.iter().filter(|timing| stages.contains(&timing.stage)).map(|timing| {
            let ms = Duration::from_micros(timing.last_us.load(Ordering::Relaxed)).as_secs_f64() * 1e3;
            format!("{} {ms:.1}", timing.label)
        });
        Vec::from_iter(parts).join(" ")
    }
}

impl LatencySink for StageTimings {
    fn record(&self, stage: WriteStage, time: Duration) {
        if stage == WriteStage::LogSync {
            self.recent_syncs.add(time);
        }
        if stage == WriteStage::Marker {
            self.cutover_pause.observe(time.as_secs_f64());
        } else if let Some(timing) = self.stages.iter().find(|timing| timing.stage == stage) {
            timing.histogram.observe(time.as_secs_f64());
            timing.last_us.store(u64::try_from(time.as_micros()).unwrap_or(u64::MAX), Ordering::Relaxed);
        }
    }
}
