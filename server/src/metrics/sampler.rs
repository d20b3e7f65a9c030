//! Takes the samples of a node's activity, and turns changes of its state into events.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use elastickv_backup::BackupState;
use elastickv_proto::v1::{self, Protocol};
use elastickv_sys::process;
use elastickv_types::{Purpose, millis};

use crate::build;
use crate::node::Node;

const INTERVAL_SECONDS: u64 = 10;

/// The values whose growth a sample shows.
struct Totals {
    uptime: Duration,
    cpu: Option<Duration>,
    redis_commands: u64,
    redis_errors: u64,
}

impl Totals {
    fn of(node: &Node) -> Self {
        let redis = &node.metrics.redis;
        Self {
            uptime: node.clock.now().since(node.started),
            cpu: process::cpu_time(),
            redis_commands: redis.commands().iter().map(|command| command.calls + command.rejected).sum(),
            redis_errors: redis.error_replies.load(Relaxed),
        }
    }

    fn sample_number(&self) -> u64 {
        self.uptime.as_secs() / INTERVAL_SECONDS
    }
}

pub(crate) async fn run(node: Arc<Node>) {
    let log = &node.metrics.activity;
    log.add_event(format!("started, with version {}", build::VERSION));
    let mut before = Totals::of(&node);
    let mut known = BTreeSet::new();
    loop {
        let next = Duration::from_secs((before.sample_number() + 1) * INTERVAL_SECONDS);
        tokio::time::sleep(next.saturating_sub(before.uptime)).await;
        let now = Totals::of(&node);
        add_sample(&node, &before, &now);
        before = now;

        let current = conditions(&node);
        known.difference(&current).for_each(|ended| log.add_event(format!("no longer {ended}")));
        current.difference(&known).cloned().for_each(|begun| log.add_event(begun));
        known = current;
    }
}

fn add_sample(node: &Node, before: &Totals, now: &Totals) {
    let log = &node.metrics.activity;
    // `CONFIG RESETSTAT` resets the counters of Redis.
    let growth = |before: u64, now: u64| now.checked_sub(before).unwrap_or(now);
    log.count(
        Protocol::Redis,
        growth(before.redis_commands, now.redis_commands),
        growth(before.redis_errors, now.redis_errors),
    );
    let period = now.uptime.saturating_sub(before.uptime);
    // A sync that hangs has no duration yet.
    let hanging_ms = node.hosting.slow_sync().map(|delay| millis(delay) as f64);
    let sample = v1::ActivitySample {
        number: now.sample_number(),
        protocols: Vec::new(),
        cpu_percent: now
            .cpu
            .zip(before.cpu)
            .map(|(now, before)| 100.0 * now.saturating_sub(before).div_duration_f64(period)),
        memory_bytes: process::resident_bytes(),
        disk_free_bytes: node.space.space().free,
        sync_ms: node
            .metrics
            .stages
            .recent_syncs
            .take_p99_ms()
            .into_iter()
            .chain(hanging_ms)
            .reduce(f64::max),
        lag_ms: lags(node).into_iter().collect(),
    };
    log.add_sample(sample, period);
}

/// A follower does not know which entries it has not received, so its leaders measure that.
fn lags(node: &Node) -> BTreeMap<String, u64> {
    let mut longest = BTreeMap::<String, u64>::new();
    for replica in node.hosting.replicas() {
        let group = replica.handle();
        let status = group.status();
        let members = status.progress.iter().filter_map(|member| {
            Some((&status.membership.members.get(&member.id)?.name, group.lag_after(member.matched?)))
        });
        for (name, lag) in members.chain([(&node.config.node_name, group.apply_lag())]) {
            let known = longest.entry(name.to_string()).or_default();
            *known = millis(lag.time).max(*known);
        }
    }
    longest
}

/// Each text continues a sentence that begins with the name of the node.
fn conditions(node: &Node) -> BTreeSet<String> {
    let mut found =
        BTreeSet::from_iter(node.reasons().iter().map(|reason| format!("reports {}", reason.kind)));
    found.extend(node.hosting.slow_sync().map(|_| "has a slow disk".to_owned()));
    found.extend(node.hosting.read_problem().map(|_| "cannot read its files".to_owned()));
    found.extend(node.store.unreachable_members().iter().map(|name| format!("fails to reach {name}")));
    let failing = node.workers().into_iter().filter(|worker| worker.last_error.is_some());
    found.extend(failing.map(|worker| format!("has a failing worker: {}", worker.name)));
    for replica in node.hosting.replicas() {
        let group = replica.handle();
        found.extend(
            group
                .leading_term()
                .map(|term| format!("leads group {} in term {}", group.id().get(), term.get())),
        );
    }
    if node.control_group().is_leader() {
        found.insert(format!("leads a cluster of size {}", node.store.members().len()));
        found.extend(Purpose::ALL.into_iter().filter_map(|purpose| {
            let key = node.keys.as_ref()?.store.keyring().active(purpose)?;
            Some(format!("has {} as the active {} DEK", key.get(), purpose.as_str()))
        }));
        let backups = BackupState::of(&node.store).unwrap_or_default();
        found.extend(backups.is_restoring().then(|| "runs a restore".to_owned()));
        found.extend(backups.is_copying().then(|| "writes a full backup".to_owned()));
        found.extend(backups.problems().next().map(|_| "fails to write backups".to_owned()));
    }
    found
}
