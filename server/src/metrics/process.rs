//! The metrics that all Prometheus clients report about their process, under the usual names.

use elastickv_sys::process;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Registry;

use crate::node::Node;

pub(super) fn registry(node: &Node) -> Registry {
    let mut registry = Registry::with_prefix("process");
    if let Some(time) = process::cpu_time() {
        registry.register("cpu_seconds", "User and system CPU time", ConstCounter::new(time.as_secs_f64()));
    }
    let (open_files, file_limit) = process::open_files().unzip();
    let started_ms =
        node.clock.unix_ms().saturating_sub(elastickv_types::millis(node.clock.now().since(node.started)));
    for (name, help, value) in [
        ("resident_memory_bytes", "Memory in RAM", process::resident_bytes()),
        ("open_fds", "Open files and sockets", open_files.map(|count| count as u64)),
        ("max_fds", "Limit for open files and sockets", file_limit),
        ("start_time_seconds", "When the node started, in Unix seconds", Some(started_ms / 1000)),
    ] {
        if let Some(value) = value.and_then(|value| i64::try_from(value).ok()) {
            registry.register(name, help, ConstGauge::new(value));
        }
    }
    registry
}
