//! The Prometheus metrics of a node. Most values are read from the node's state on each scrape. Counters and histograms
//! are in [`crate::recorder`].

mod encryption;
mod redis;

use elastickv_consensus::GroupRole;
use prometheus_client::encoding::text::{encode_eof, encode_registry};
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::{ConstGauge, Gauge};
use prometheus_client::registry::Registry;

use crate::convert::index;
use crate::node::Node;

pub fn render(node: &Node) -> Result<String, std::fmt::Error> {
    let mut page =
        Page { registry: Registry::with_prefix("elastickv"), group: node.control_group().group().get() };
    page.read_node(node);
    page.read_group(node);
    page.read_encryption(node);
    page.read_redis(&node.metrics.redis);
    let mut text = String::new();
    encode_registry(&mut text, &node.metrics.registry)?;
    encode_registry(&mut text, &page.registry)?;
    encode_eof(&mut text)?;
    Ok(text)
}

/// The current values for one response.
struct Page {
    registry: Registry,
    group: u64,
}

impl Page {
    fn gauge(&mut self, name: &str, help: &str, value: impl TryInto<i64>) {
        self.registry.register(name, help, ConstGauge::new(value.try_into().unwrap_or(i64::MAX)));
    }

    fn group_gauge(&mut self, name: &str, help: &str, value: impl TryInto<i64>) {
        self.family(name, help, "group", [(self.group, value)]);
    }

    /// A metric with a label. It is omitted if there are no values.
    fn family(
        &mut self,
        name: &str,
        help: &str,
        label: &'static str,
        values: impl IntoIterator<Item = (impl ToString, impl TryInto<i64>)>,
    ) {
        let family = Family::<[(&str, String); 1], Gauge>::default();
        for (key, value) in values {
            family.get_or_create(&[(label, key.to_string())]).set(value.try_into().unwrap_or(i64::MAX));
        }
        self.registry.register(name, help, family);
    }

    fn read_node(&mut self, node: &Node) {
        let (access, certificates) = node.authorizer.invalid_files();
        self.gauge("ready", "1 if the node can serve requests", node.reasons().is_empty());
        let help = "Free bytes on the file system of the data directory";
        self.gauge("disk_free_bytes", help, node.space.space().free);
        let help = "When the certificate of this node expires, in Unix seconds; 0 without a certificate";
        self.gauge("certificate_expires_unix_seconds", help, node.certificate_expiry_ms() / 1000);
        let help = "1 if the access file is invalid and the previous one remains in use";
        self.gauge("access_file_refused", help, access);
        let help = "1 if the certificate files are invalid and the previous ones remain in use";
        self.gauge("certificates_refused", help, certificates);
        let help = "How far the wall clock has moved since the start";
        self.gauge("clock_skew_ms", help, node.store.groups().control().clock().skew_ms());
        let help = "1 while writes are rejected because the disk is nearly full";
        self.gauge("disk_full", help, node.space.is_full());
    }

    fn read_group(&mut self, node: &Node) {
        let (group, coordinator) = (node.control_group(), node.store.groups().control());
        let (status, timestamps) = (group.status(), group.timestamps());
        let (holds, gc) = (coordinator.hold_stats(), coordinator.gc_stats());
        let help = "1 if this node leads the group";
        self.group_gauge("raft_is_leader", help, status.role == GroupRole::Leader);
        let help = "1 if this node is in contact with a quorum of the group";
        self.group_gauge("raft_has_quorum", help, status.has_quorum);
        self.group_gauge("raft_term", "Current term", status.term.get());
        let help = "Index of the last log entry known to be committed";
        self.group_gauge("raft_committed_index", help, index(status.committed));
        self.group_gauge("raft_applied_index", "Index of the last applied log entry", index(status.applied));
        self.group_gauge("raft_last_log_index", "Index of the last log entry", index(status.last_log));
        let help = "Index of the last log entry in the current snapshot";
        self.group_gauge("raft_snapshot_index", help, index(status.snapshot));
        self.group_gauge("log_fsyncs", "fdatasync calls for the log since the start", status.log.fsyncs);
        self.group_gauge("log_disk_bytes", "Disk space used by the log", status.log.disk_bytes);
        let help = "Bytes of snapshots received from other members since the start";
        self.group_gauge("snapshot_received_bytes", help, group.snapshot_bytes_received());
        self.group_gauge("waiting_writes", "Writes waiting to be proposed", coordinator.pending_writes());
        let help = "Highest timestamp that the leader may currently assign";
        self.group_gauge("ceiling_unix_ms", help, timestamps.ceiling.unix_ms());
        let help = "Oldest readable timestamp; older reads fail";
        self.group_gauge("oldest_readable_unix_ms", help, timestamps.oldest.unix_ms());
        self.group_gauge("held_moments", "Number of timestamps that long scans keep readable", holds.count);
        let oldest = holds.oldest.map_or(0, |oldest| oldest.unix_ms());
        let help = "Oldest timestamp that long scans keep readable; 0 if there is none";
        self.group_gauge("oldest_held_unix_ms", help, oldest);
        self.group_gauge("locked_keys", "Keys locked by transactions", coordinator.locked().keys);
        let help = "Rows examined by garbage collection since the start";
        self.group_gauge("gc_visited_rows", help, gc.visited);
        let help = "Old versions removed by garbage collection since the start";
        self.group_gauge("gc_collected_rows", help, gc.deleted);
        let help =
            "Old versions that the last pass of garbage collection kept because they cannot be decrypted";
        self.group_gauge("gc_unopened_rows", help, gc.unopened);
    }
}
