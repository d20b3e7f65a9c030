//! Measures the latency of client calls. Background work is throttled when this latency rises.

use std::time::Duration;

use elastickv_lifecycle::ClientLatencySource;
use parking_lot::Mutex;

use super::MetricsRecorder;

/// The 99th percentile is calculated only if there are at least this many calls.
const MIN_CALLS: usize = 50;
/// The maximum number of calls that are recorded between two readings.
const MAX_CALLS: usize = 20_000;

/// The durations of client calls since the last reading.
#[derive(Debug, Default)]
pub struct ClientLatency(Mutex<Vec<Duration>>);

impl ClientLatency {
    /// Records only calls that read or write user data. The duration of other calls does not reflect the load.
    pub fn record(&self, path: &str, took: Duration) {
        if ["/RawKV/", "/elastickv.v1.Txn/", "kv."].iter().any(|prefix| path.starts_with(prefix)) {
            self.add(took);
        }
    }

    pub fn add(&self, took: Duration) {
        let mut calls = self.0.lock();
        if calls.len() < MAX_CALLS {
            calls.push(took);
        }
    }

    fn p99(&self) -> Option<Duration> {
        let mut calls = std::mem::take(&mut *self.0.lock());
        if calls.len() < MIN_CALLS {
            return None;
        }
        calls.sort_unstable();
        calls.get(calls.len() * 99 / 100).copied()
    }
}

impl ClientLatencySource for MetricsRecorder {
    fn p99(&self) -> Option<Duration> {
        self.clients.p99()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_latency_includes_only_client_calls_since_the_last_measurement() {
        let clients = ClientLatency::default();
        for ms in 1..=100 {
            clients.record("/RawKV/RawPut", Duration::from_millis(ms));
            clients.record("/elastickv.v1.Cluster/Digest", Duration::from_secs(100));
        }
        assert_eq!(clients.p99(), Some(Duration::from_millis(100)));
        assert_eq!(clients.p99(), None);
    }
}
