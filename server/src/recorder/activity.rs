//! The last hour of this node, for operators without Prometheus (ADR 99). [`crate::metrics`] takes the samples.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use elastickv_proto::v1::{self, Protocol};
use elastickv_sys::clock::SharedClock;
use elastickv_types::millis;
use parking_lot::Mutex;

use super::StageTimings;
use super::percentile::RecentDurations;

const MAX_SAMPLES: usize = 360;
const MAX_SLOW_REQUESTS: usize = 50;
const MAX_EVENTS: usize = 100;

#[derive(Debug)]
pub struct ActivityLog {
    clock: SharedClock,
    slow_request: Option<Duration>,
    stages: Arc<StageTimings>,
    traffic: [Traffic; 5],
    records: Mutex<Records>,
}

#[derive(derive_more::Debug, Default)]
#[debug("Records")]
struct Records(v1::NodeActivity);

/// The requests since the last sample.
#[derive(derive_more::Debug, Default)]
struct Traffic {
    #[debug(skip)]
    protocol: Protocol,
    requests: AtomicU64,
    errors: AtomicU64,
    durations: RecentDurations,
}

fn keep_last<T>(list: &mut Vec<T>, limit: usize, newest: T) {
    if list.len() == limit {
        list.remove(0);
    }
    list.push(newest);
}

impl ActivityLog {
    pub fn new(clock: SharedClock, slow_request: Option<Duration>, stages: Arc<StageTimings>) -> Self {
        let protocols = [Protocol::Kv, Protocol::Redis, Protocol::Dynamodb, Protocol::Sqs, Protocol::S3];
        let traffic = protocols.map(|protocol| Traffic { protocol, ..Traffic::default() });
        Self { clock, slow_request, stages, traffic, records: Mutex::default() }
    }

    fn traffic(&self, protocol: Protocol) -> Option<&Traffic> {
        self.traffic.iter().find(|traffic| traffic.protocol == protocol)
    }

    pub fn count(&self, protocol: Protocol, requests: u64, errors: u64) {
        let Some(traffic) = self.traffic(protocol) else { return };
        traffic.requests.fetch_add(requests, Relaxed);
        traffic.errors.fetch_add(errors, Relaxed);
    }

    /// `operation` must be a name that this program defines.
    pub fn add_duration(&self, protocol: Protocol, operation: &str, took: Duration) {
        let Some(traffic) = self.traffic(protocol) else { return };
        traffic.durations.add(took);
        if self.slow_request.is_some_and(|limit| took >= limit) {
            let request = v1::SlowRequest {
                unix_ms: self.clock.unix_ms(),
                protocol: protocol.into(),
                operation: operation.to_owned(),
                duration_ms: millis(took),
                stages_ms: self.stages.latest_of_replica(),
            };
            keep_last(&mut self.records.lock().0.slow_requests, MAX_SLOW_REQUESTS, request);
        }
    }

    /// Adds the requests to a sample of the last `period`, and stores it.
    pub fn add_sample(&self, mut sample: v1::ActivitySample, period: Duration) {
        let take_rate = |count: &AtomicU64| count.swap(0, Relaxed) as f64 / period.as_secs_f64();
        let protocols = self.traffic.iter().map(|traffic| v1::ProtocolSample {
            protocol: traffic.protocol.into(),
            requests_per_second: take_rate(&traffic.requests),
            errors_per_second: take_rate(&traffic.errors),
            p99_ms: traffic.durations.take_p99_ms(),
        });
        sample.protocols.extend(protocols.filter(|it| it.requests_per_second + it.errors_per_second > 0.0));
        keep_last(&mut self.records.lock().0.samples, MAX_SAMPLES, sample);
    }

    pub fn add_event(&self, text: String) {
        keep_last(
            &mut self.records.lock().0.events,
            MAX_EVENTS,
            v1::NodeEvent { unix_ms: self.clock.unix_ms(), text },
        );
    }

    pub fn read(&self) -> v1::NodeActivity {
        self.records.lock().0.clone()
    }
}

#[cfg(test)]
mod tests {
    use elastickv_sys::clock::SystemClock;

    use super::*;
    use crate::recorder::MetricsRecorder;

    #[test]
    fn only_the_newest_records_are_kept() {
        let period = Duration::from_secs(10);
        let log = MetricsRecorder::new(SystemClock::shared(), Some(period)).activity;
        for number in 0..1000 {
            log.count(Protocol::S3, 50, 0);
            log.add_duration(Protocol::S3, "PutObject", period);
            log.add_event(String::new());
            log.add_sample(v1::ActivitySample { number, ..Default::default() }, period);
        }
        let v1::NodeActivity { samples, slow_requests, events } = log.read();
        assert_eq!(
            [samples.len(), slow_requests.len(), events.len()],
            [MAX_SAMPLES, MAX_SLOW_REQUESTS, MAX_EVENTS]
        );
        assert_eq!((samples[0].number, samples[0].protocols[0].requests_per_second), (640, 5.0));
    }
}
