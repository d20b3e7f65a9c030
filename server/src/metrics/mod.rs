//! The Prometheus metrics of a node. Most values are read from the node's state on each scrape. Counters and histograms
//! are in [`crate::recorder`].

mod encryption;
mod health;
mod process;
mod quotas;
mod redis;
mod s3;
pub mod sampler;
mod sqs;

use std::collections::BTreeMap;

use elastickv_access::{Authenticator, Identity};
use elastickv_backup::BackupState;
use elastickv_consensus::GroupRole;
use elastickv_store::Group;
use prometheus_client::encoding::text::encode_registry;
use prometheus_client::metrics::counter::{ConstCounter, Counter};
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::{ConstGauge, Gauge};
use prometheus_client::registry::Registry;

use crate::build;
use crate::convert::index;
use crate::node::Node;

pub fn render(node: &Node) -> Result<String, std::fmt::Error> {
    let (group, by_group, counters_by_group) = Default::default();
    let mut page =
        MetricsPage { registry: Registry::with_prefix("elastickv"), group, by_group, counters_by_group };
    page.read_node(node);
    node.hosting.replicas().iter().for_each(|replica| page.read_group(&replica.group));
    page.read_certificates(node);
    page.read_health(node);
    page.read_memory(node);
    page.read_workers(node);
    page.read_balancer(node);
    page.read_backups(node);
    page.read_encryption(node);
    page.read_redis(&node.metrics.redis);
    let queues = node.metrics.queues.lock().clone();
    page.read_queues(queues);
    page.read_buckets(&node.metrics.buckets);
    page.read_quotas(node.quotas.local_usage());
    let mut text = String::new();
    encode_registry(&mut text, &node.metrics.registry)?;
    encode_registry(&mut text, &page.registry)?;
    encode_registry(&mut text, &process::registry(node))?;
    Ok(to_prometheus_format(&text))
}

/// The library writes OpenMetrics, which `promtool` and some collectors do not read. For our metrics, the older format
/// differs only in one way: the comments of a counter name it with its suffix.
fn to_prometheus_format(open_metrics: &str) -> String {
    fn counter_in(line: &str) -> Option<&str> {
        line.strip_circumfix("# TYPE ", " counter")
    }
    let (mut text, mut lines) = (String::new(), open_metrics.lines().peekable());
    while let Some(line) = lines.next() {
        let counter =
            counter_in(line).or_else(|| counter_in(lines.peek().filter(|_| line.starts_with("# HELP"))?));
        match counter {
            Some(name) => text += &line.replacen(name, &format!("{name}_total"), 1),
            None => text += line,
        }
        text.push('\n');
    }
    text
}

type GaugeFamily = Family<[(&'static str, String); 1], Gauge>;
type CounterFamily = Family<[(&'static str, String); 1], Counter>;

/// The current values for one response.
struct MetricsPage {
    registry: Registry,
    /// The group that is being read.
    group: u64,
    by_group: BTreeMap<&'static str, GaugeFamily>,
    counters_by_group: BTreeMap<&'static str, CounterFamily>,
}

impl MetricsPage {
    fn gauge(&mut self, name: &str, help: &str, value: impl TryInto<i64>) {
        self.registry.register(name, help, ConstGauge::new(value.try_into().unwrap_or(i64::MAX)));
    }

    fn group_gauge(&mut self, name: &'static str, help: &str, value: impl TryInto<i64>) {
        let family = self.by_group.entry(name).or_insert_with(|| {
            let family = GaugeFamily::default();
            self.registry.register(name, help, family.clone());
            family
        });
        family.get_or_create(&[("group", self.group.to_string())]).set(value.try_into().unwrap_or(i64::MAX));
    }

    fn counter(&mut self, name: &str, help: &str, value: u64) {
        self.registry.register(name, help, ConstCounter::new(value));
    }

    fn group_counter(&mut self, name: &'static str, help: &str, value: u64) {
        let family = self.counters_by_group.entry(name).or_insert_with(|| {
            let family = CounterFamily::default();
            self.registry.register(name, help, family.clone());
            family
        });
        family.get_or_create(&[("group", self.group.to_string())]).inc_by(value);
    }

    /// A metric with a label. It is omitted if there are no values.
    fn family(
        &mut self,
        name: &str,
        help: &str,
        label: &'static str,
        values: impl IntoIterator<Item = (impl ToString, impl TryInto<i64>)>,
    ) {
        let family = GaugeFamily::default();
        for (key, value) in values {
            family.get_or_create(&[(label, key.to_string())]).set(value.try_into().unwrap_or(i64::MAX));
        }
        self.registry.register(name, help, family);
    }

    fn read_memory(&mut self, node: &Node) {
        let memory = node.store.memory().statistics();
        self.gauge("memory_budget_bytes", "The share of --memory for requests and responses", memory.limit);
        self.gauge(
            "memory_used_bytes",
            "Memory of requests, running reads and unsent responses",
            memory.used,
        );
        let help = "Connections and reads that were ended because they used the most memory";
        self.counter("memory_evictions", help, memory.evictions);
        let help = "Requests and reads that did not fit into the memory budget";
        self.counter("memory_refusals", help, memory.refusals);
    }

    fn read_workers(&mut self, node: &Node) {
        let mut failing = BTreeMap::<&str, u32>::new();
        for worker in node.workers() {
            *failing.entry(worker.name).or_default() += u32::from(worker.last_error.is_some());
        }
        self.family("failing_workers", "Background workers that keep failing", "worker", failing);
    }

    fn read_backups(&mut self, node: &Node) {
        // Zeros would look healthy. The leader reports a state that cannot be decoded in `failing_workers`.
        let Ok(state) = BackupState::of(&node.store) else { return };
        let now = node.store.groups().control().clock().wall_time();
        let help = "Age of the newest time that can be restored; 0 if the cluster has neither a backup nor a schedule";
        self.gauge("backup_age_seconds", help, state.age(now).as_secs());
        let interval = state.schedule.as_ref().map_or(0, |schedule| schedule.every.as_secs().max(1));
        self.gauge(
            "backup_interval_seconds",
            "Time between scheduled increments; 0 without a schedule",
            interval,
        );
        let help = "1 if scheduled backups fail, and garbage collection no longer waits for them";
        self.gauge("backup_hold_expired", help, state.has_hold_expired(now));
        let help = "Longest time for which a backup at a URL has not been read back";
        self.gauge("backup_unverified_seconds", help, state.unverified_age(now).as_secs());
        let damaged = state.backups.iter().filter(|backup| backup.is_damaged()).count();
        self.gauge("backups_damaged", "Backups with missing or damaged objects", damaged as u64);
        self.gauge("restore_running", "1 while a restore makes some keys unavailable", state.is_restoring());
    }

    fn read_balancer(&mut self, node: &Node) {
        let (catalog, balancer) = (node.store.groups().catalog(), node.balancer.metrics());
        self.gauge("ranges", "Number of ranges in the cluster", catalog.ranges().len());
        let help =
            "Estimated rows in the ranges that this node leads. A Redis key or an item can have several rows";
        self.gauge("stored_keys", help, balancer.led_keys);
        self.gauge("range_moves", "Moves of ranges in progress in the cluster", catalog.moves.len());
        self.counter(
            "balancer_changes",
            "Changes made by the balancer since the start",
            balancer.finished_tasks,
        );
        self.counter(
            "balancer_failures",
            "Failed attempts of the balancer since the start",
            balancer.failed_tasks,
        );
    }

    fn read_certificates(&mut self, node: &Node) {
        let authority_ms = node.authorizer.certificates().and_then(|files| files.expiries().authority_ms);
        let help = "When the first CA of this node expires, in Unix seconds; 0 without a certificate";
        self.gauge("ca_expires_unix_seconds", help, authority_ms.unwrap_or(0) / 1000);

        // The names of users are as secret as those of their resources.
        let label = |name: String| match node.authorizer.users().by_certificate(&name) {
            Some(Identity::User(user)) => format!("user-{}", hex::encode(user.id())),
            _ => name,
        };
        let clients = node.authorizer.certificate_expiries().into_iter();
        self.family(
            "client_certificate_expires_unix_seconds",
            "When the newest certificate expires that a client has presented to this node, in Unix seconds",
            "client",
            clients.map(|client| (label(client.name), client.expires_ms / 1000)),
        );
    }

    fn read_node(&mut self, node: &Node) {
        let (access, certificates) = node.authorizer.invalid_files();
        self.gauge("ready", "1 if the node can serve requests", node.reasons().is_empty());
        let build = Family::<[(&str, &str); 2], Gauge>::default();
        build.get_or_create(&[("version", build::VERSION), ("commit", build::SHA)]).set(1);
        self.registry.register("build_info", "1, with the version of this node as labels", build);
        self.gauge("members", "Number of members of the cluster", node.store.members().len());
        self.gauge("users", "Number of users that this node knows", node.authorizer.users().count());
        let help = "When the next token or access key expires, in Unix seconds; 0 if none will";
        let mut ends = node.authorizer.expiries().into_iter().map(|expiry| expiry.expires_ms);
        let next_ms = ends.find(|end_ms| *end_ms > node.clock.unix_ms()).unwrap_or(0);
        self.gauge("credential_expires_unix_seconds", help, next_ms / 1000);
        self.gauge(
            "disk_size_bytes",
            "Size of the file system of the data directory",
            node.space.space().total,
        );
        let help = "Free bytes on the file system of the data directory";
        self.gauge("disk_free_bytes", help, node.space.space().free);
        let help = "When the certificate of this node expires, in Unix seconds; 0 without a certificate";
        self.gauge("certificate_expires_unix_seconds", help, node.certificate_expiry_ms() / 1000);
        let help = "1 if the access file is invalid and the previous one remains in use";
        self.gauge("access_file_refused", help, access);
        let help = "1 if the certificate files are invalid and the previous ones remain in use";
        self.gauge("certificates_refused", help, certificates);
        let help = "How far the system clock is ahead of the time of a majority of the voters";
        let skew_ms = node.store.groups().control().clock().skew_ms();
        self.registry.register("clock_skew_seconds", help, ConstGauge::new(skew_ms as f64 / 1000.0));
        let help = "How far the clocks of the voters are ahead after a step that the cluster does not follow";
        let step_ms = node.hosting.time.refused_step_ms();
        self.registry.register("clock_refused_step_seconds", help, ConstGauge::new(step_ms as f64 / 1000.0));
        self.counter("lost_log_lines", "Log lines that could not be written", crate::stderr::lost_lines());
        let help = "1 while writes are rejected because the disk is nearly full";
        self.gauge("disk_full", help, node.space.is_full());
        self.counter(
            "sent_calls",
            "Calls to other members since the start, without Raft",
            node.store.sent_calls(),
        );
        let unreachable = node.store.unreachable_members().into_iter().map(|name| (name, 1));
        self.family(
            "member_unreachable",
            "1 while this node's calls to a member fail",
            "member",
            unreachable,
        );
        let help = "Replicas of this node that are missing or cannot be opened";
        self.gauge("unusable_replicas", help, node.hosting.problems().len());
    }

    fn read_group(&mut self, coordinator: &Group) {
        let group = coordinator.handle();
        self.group = group.id().get();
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
        let help = "Index of the first entry that the log still contains";
        self.group_gauge("raft_first_log_index", help, status.first_log_index.get());
        self.group_gauge("store_bytes", "Disk space used by the store", group.store_bytes().unwrap_or(0));
        self.group_gauge("raft_last_log_index", "Index of the last log entry", index(status.last_log));
        let help = "Index of the last log entry in the current snapshot";
        self.group_gauge("raft_snapshot_index", help, index(status.snapshot));
        self.group_counter("log_fsyncs", "fdatasync calls for the log since the start", status.log.fsyncs);
        self.group_gauge("log_disk_bytes", "Disk space used by the log", status.log.disk_bytes);
        let help = "Bytes of snapshots received from other members since the start";
        self.group_counter("snapshot_received_bytes", help, group.snapshot_bytes_received());
        self.group_gauge("waiting_writes", "Writes waiting to be proposed", coordinator.pending_writes());
        let help = "Highest timestamp that the leader may currently assign";
        self.group_gauge("ceiling_unix_seconds", help, timestamps.ceiling.unix_ms() / 1000);
        let help = "Oldest readable timestamp; older reads fail";
        self.group_gauge("oldest_readable_unix_seconds", help, timestamps.oldest.unix_ms() / 1000);
        self.group_gauge(
            "held_timestamps",
            "Number of timestamps that long scans keep readable",
            holds.count,
        );
        let oldest = holds.oldest.map_or(0, |oldest| oldest.unix_ms());
        let help = "Oldest timestamp that long scans keep readable; 0 if there is none";
        self.group_gauge("oldest_held_unix_seconds", help, oldest / 1000);
        self.group_gauge("locked_keys", "Keys locked by transactions", coordinator.locked().keys);
        let transactions = group.applied().state.transactions.clone();
        let help = "Transactions across groups that are prepared and wait for their outcome";
        self.group_gauge("prepared_transactions", help, transactions.prepared.len());
        let help = "Outcomes of transactions across groups that the group keeps as their coordinator";
        self.group_gauge("transaction_records", help, transactions.records.len());
        let help =
            "Transactions across groups that this node has committed as their coordinator since the start";
        self.group_counter("cross_group_commits", help, coordinator.cross_group_commits());
        let help = "Commits across groups that needed only one round of replication, since the start";
        self.group_counter("parallel_commits", help, coordinator.parallel_commits());
        let help = "Requests of clients and calls of other members that this node has executed for the group";
        self.group_counter("executed_calls", help, coordinator.executed_calls());
        let help = "Rows examined by garbage collection since the start";
        self.group_counter("gc_visited_rows", help, gc.visited);
        let help = "Old versions removed by garbage collection since the start";
        self.group_counter("gc_collected_rows", help, gc.deleted);
        let help =
            "Written rows that are older than the retention and wait for garbage collection (an estimate)";
        self.group_gauge("gc_pending_rows", help, gc.pending);
        let help =
            "Old versions that the last pass of garbage collection kept because they cannot be decrypted";
        self.group_gauge("gc_undecryptable_rows", help, gc.undecryptable);
    }
}
