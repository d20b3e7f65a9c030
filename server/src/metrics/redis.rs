//! The metrics of Redis clients. The label `command` has only names from the command table.

use std::sync::atomic::Ordering::Relaxed;

use elastickv_redis::Statistics;
use prometheus_client::metrics::counter::{ConstCounter, Counter};
use prometheus_client::metrics::family::Family;

use super::MetricsPage;

type ByCommand<T> = Family<[(&'static str, &'static str); 1], Counter<T>>;

impl MetricsPage {
    pub(super) fn read_redis(&mut self, statistics: &Statistics) {
        let (calls, errors, seconds) = <(ByCommand<u64>, ByCommand<u64>, ByCommand<f64>)>::default();
        for totals in statistics.commands() {
            let label = [("command", totals.name)];
            calls.get_or_create(&label).inc_by(totals.calls);
            errors.get_or_create(&label).inc_by(totals.rejected + totals.failed);
            seconds.get_or_create(&label).inc_by(totals.time.as_secs_f64());
        }
        self.gauge("redis_clients", "Open Redis connections", statistics.connected_clients.load(Relaxed));
        let registry = &mut self.registry;
        registry.register("redis_commands", "Executed Redis commands", calls);
        registry.register("redis_command_errors", "Redis commands that were rejected or that failed", errors);
        registry.register("redis_command_seconds", "Time spent in Redis commands", seconds);
        let rejected = ConstCounter::new(statistics.rejected_connections.load(Relaxed));
        registry.register("redis_rejected_connections", "Redis connections above the limit", rejected);
        let evicted = ConstCounter::new(statistics.evicted_clients.load(Relaxed));
        registry.register("redis_evicted_clients", "Redis clients that used too much memory", evicted);
    }
}
