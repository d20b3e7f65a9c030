//! Records events in counters and histograms. Metrics that only show the current state are in [`crate::metrics`].

mod activity;
mod aws;
mod latency;
mod percentile;
mod stages;

use std::sync::Arc;
use std::time::Duration;

use elastickv_lifecycle::{EncryptionMetrics, GateCheck, JobPart, KekCall, KekOperation, KekOutcome};
use elastickv_proto::v1::Protocol;
use elastickv_sys::clock::SharedClock;
use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::Registry;

use activity::ActivityLog;
use aws::AwsMetrics;
use latency::ClientLatency;
use stages::StageTimings;

/// The name and the value of a label.
type Label<V = String> = [(&'static str, V); 1];

#[derive(Debug)]
pub struct MetricsRecorder {
    pub registry: Registry,
    pub activity: Arc<ActivityLog>,
    calls: Family<Label, Histogram>,
    refused: Family<Label, Counter>,
    slow: Family<Label, Counter>,
    pub stages: Arc<StageTimings>,
    pub redis: Arc<elastickv_redis::Statistics>,
    redis_requests: Histogram,
    pub dynamodb: Arc<AwsMetrics>,
    pub sqs: Arc<AwsMetrics>,
    pub queues: Arc<Mutex<Vec<elastickv_sqs::QueueMeasurement>>>,
    pub s3: Arc<AwsMetrics>,
    pub buckets: Arc<elastickv_s3::S3Statistics>,
    clock: SharedClock,
    kek_unwraps: Histogram,
    kek_calls: Family<[(&'static str, String); 3], Histogram>,
    /// The time of the last successful KEK call, in Unix milliseconds.
    kek_last_success: Mutex<Option<u64>>,
    gate_refusals: Family<Label<&'static str>, Counter>,
    rewrite_rows: Counter,
    rewrite_bytes: Counter,
    /// The last recorded progress of the rewrite job, in rows and bytes.
    rewritten: Mutex<(u64, u64)>,
    /// The latency of client calls. Background work slows down if the latency rises.
    clients: Arc<ClientLatency>,
}

impl EncryptionMetrics for MetricsRecorder {
    fn gate_refused(&self, check: GateCheck) {
        self.gate_refusals.get_or_create(&[("check", check.name())]).inc();
    }

    fn kek_called(&self, KekCall { provider, operation, outcome, took }: KekCall) {
        if operation == KekOperation::Unwrap {
            self.kek_unwraps.observe(took.as_secs_f64());
        }
        if outcome == KekOutcome::Ok {
            *self.kek_last_success.lock() = Some(self.clock.unix_ms());
        }
        let labels = [
            ("provider", provider),
            ("operation", operation.name().into()),
            ("outcome", outcome.name().into()),
        ];
        self.kek_calls.get_or_create(&labels).observe(took.as_secs_f64());
    }
}

impl MetricsRecorder {
    pub fn new(clock: SharedClock, slow_request: Option<Duration>) -> Self {
        let kek_histogram: fn() -> Histogram = || Histogram::new(exponential_buckets(0.000_1, 2.0, 18));
        let call_histogram: fn() -> Histogram = || Histogram::new(exponential_buckets(0.000_05, 2.0, 18));
        let stage_histogram: fn() -> Histogram = || Histogram::new(exponential_buckets(0.000_01, 2.0, 20));
        let (stages, cutover_pause) = (Family::new_with_constructor(stage_histogram), stage_histogram());
        let clients = Arc::new(ClientLatency::default());
        let timings = Arc::new(StageTimings::new(&stages, cutover_pause.clone()));
        let activity = Arc::new(ActivityLog::new(clock.clone(), slow_request, timings.clone()));
        let aws = |protocol| AwsMetrics::new(protocol, call_histogram, clients.clone(), activity.clone());
        let mut recorder = Self {
            registry: Registry::with_prefix("elastickv"),
            calls: Family::new_with_constructor(call_histogram),
            refused: Family::default(),
            slow: Family::default(),
            stages: timings,
            redis: Arc::default(),
            redis_requests: call_histogram(),
            dynamodb: aws(Protocol::Dynamodb),
            sqs: aws(Protocol::Sqs),
            queues: Arc::default(),
            s3: aws(Protocol::S3),
            buckets: Arc::default(),
            clock,
            kek_unwraps: kek_histogram(),
            kek_calls: Family::new_with_constructor(kek_histogram),
            kek_last_success: Mutex::default(),
            gate_refusals: Family::default(),
            rewrite_rows: Counter::default(),
            rewrite_bytes: Counter::default(),
            rewritten: Mutex::default(),
            clients,
            activity,
        };
        // If a counter appears with its first event, `increase` misses that event.
        for check in GateCheck::ALL.into_iter().chain(GateCheck::KEY_CHECKS) {
            drop(recorder.gate_refusals.get_or_create(&[("check", check.name())]));
        }
        for reason in ["Busy", "NotPermitted", "NotReady", "Unauthenticated"] {
            drop(recorder.refused.get_or_create(&[("reason", reason.to_owned())]));
        }
        recorder.register_aws_metrics();
        let registry = &mut recorder.registry;
        registry.register("write_stage_seconds", "Duration of each stage of a write", stages);
        let help = "How long writes were paused to enable log encryption";
        registry.register("encryption_cutover_pause_seconds", help, cutover_pause);
        registry.register("rpc_seconds", "Duration of RPCs", recorder.calls.clone());
        let help = "Duration of requests of Redis clients; a pipeline or a transaction is one request";
        registry.register("redis_request_seconds", help, recorder.redis_requests.clone());
        let help = "RPCs rejected before they reached their service";
        registry.register("rpc_refused", help, recorder.refused.clone());
        let help = "Client requests that took longer than slow-request";
        registry.register("slow_requests", help, recorder.slow.clone());
        let help = "Time to unwrap a DEK with the KEK";
        registry.register("encryption_kek_unwrap_seconds", help, recorder.kek_unwraps.clone());
        let help = "Duration of calls to the KEK, by provider, operation and outcome";
        registry.register("encryption_kek_call_seconds", help, recorder.kek_calls.clone());
        let help = "Refused encryption operations, by failed preflight check";
        registry.register("encryption_gate_refusals", help, recorder.gate_refusals.clone());
        let help = "Rows encrypted again by rewrites";
        registry.register("encryption_rewrite_rows", help, recorder.rewrite_rows.clone());
        let help = "Bytes of the rows encrypted again by rewrites";
        registry.register("encryption_rewrite_bytes", help, recorder.rewrite_bytes.clone());
        recorder
    }

    pub fn kek_last_success_ms(&self) -> Option<u64> {
        *self.kek_last_success.lock()
    }

    pub fn record_call(&self, path: &str, took: Duration) {
        self.clients.record(path, took);
        self.calls.get_or_create(&[("path", path.to_owned())]).observe(took.as_secs_f64());
    }

    pub fn record_redis_request(&self, command: &str, took: Duration) {
        self.activity.add_duration(Protocol::Redis, command, took);
        self.clients.add(took);
        self.redis_requests.observe(took.as_secs_f64());
    }

    pub fn record_rejected_call(&self, reason: &str) {
        self.refused.get_or_create(&[("reason", reason.to_owned())]).inc();
    }

    pub fn record_slow_call(&self, path: &str) {
        self.slow.get_or_create(&[("path", path.to_owned())]).inc();
    }

    /// Reads this node's part of the rewrite and records its progress.
    pub fn record_rewrite(&self, read: impl FnOnce() -> Option<JobPart>) -> Option<JobPart> {
        // Hold the lock while reading the progress, so that a concurrent reader cannot store an older value.
        let mut rewritten = self.rewritten.lock();
        let part = read()?;
        add_progress(&self.rewrite_rows, &mut rewritten.0, part.finished.rows);
        add_progress(&self.rewrite_bytes, &mut rewritten.1, part.finished.bytes);
        Some(part)
    }
}

/// Adds the progress since the last call. The progress of a job can start again from zero, but a counter must never
/// decrease.
fn add_progress(counter: &Counter, previous: &mut u64, now: u64) {
    counter.inc_by(now.checked_sub(*previous).unwrap_or(now));
    *previous = now;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_counter_adds_up_the_progress_of_all_jobs() {
        let (counter, mut previous) = (Counter::default(), 0);
        for (now, expected) in [(0, 0), (30, 30), (30, 30), (50, 50), (5, 55), (9, 59), (0, 59), (7, 66)] {
            add_progress(&counter, &mut previous, now);
            assert_eq!(counter.get(), expected, "at {now}");
        }
    }
}
