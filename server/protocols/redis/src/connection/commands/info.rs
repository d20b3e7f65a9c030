//! `INFO`, and other commands that describe the server. Redis fields that do not apply to elastickv are omitted.

use std::fmt::{Display, Write};
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use elastickv_access::{Action, Permissions, Resource, ResourceKind, Role};

use super::{ACCEPT, plain_text};
use crate::args::Args;
use crate::connection::key_counts::{Counts, KeyCount};
use crate::connection::service::RedisService;
use crate::connection::statistics::CommandTotals;
use crate::connection::{Session, SessionCommand, SessionHandler};
use crate::error::Result;
use crate::pubsub::SubscriptionKind;
use crate::reply::{REDIS_VERSION, Reply};

const VERSION: &str = env!("CARGO_PKG_VERSION");

pub const COMMANDS: &[SessionCommand] = &[
    SessionCommand::new(
        "info",
        -1,
        SessionHandler::asynchronous(|session, args| Box::pin(info(session, args))),
        "Describe this node and its clients",
    ),
    SessionCommand::new(
        "role",
        1,
        SessionHandler::new(role),
        "Return `master`, because every node accepts writes",
    ),
    SessionCommand::new("save", 1, ACCEPT.not_in_transaction(), "Has no effect: all writes are saved"),
    SessionCommand::new(
        "lastsave",
        1,
        SessionHandler::new(last_save),
        "Return the current time: all writes are saved",
    ),
    SessionCommand::new("lolwut", -1, SessionHandler::new(version), "Return the version of the server"),
];

type Section = fn(&RedisService, &mut InfoText);

/// The title of each section, whether it is shown by default, and its contents.
const SECTIONS: &[(&str, bool, Section)] = &[
    ("Server", true, server),
    ("Clients", true, clients),
    ("Memory", true, memory),
    ("Persistence", true, persistence),
    ("Stats", true, stats),
    ("Replication", true, replication),
    ("Commandstats", false, command_stats),
    ("Errorstats", true, error_stats),
];

#[derive(Default)]
struct InfoText(String);

impl InfoText {
    fn title(&mut self, title: &str) {
        let separator = if self.0.is_empty() { "" } else { "\r\n" };
        // Writing to memory cannot fail.
        let _ = write!(self.0, "{separator}# {title}\r\n");
    }

    fn field(&mut self, name: impl Display, value: impl Display) {
        let _ = write!(self.0, "{name}:{value}\r\n");
    }
}

async fn info(session: &mut Session, mut args: Args<'_>) -> Result<Bytes> {
    let names = args.rest();
    let is_named = |title: &str| names.iter().any(|name| name.eq_ignore_ascii_case(title.as_bytes()));
    let wants_default = names.is_empty() || is_named("default");
    let wants_all = is_named("all") || is_named("everything");
    let mut report = InfoText::default();
    for (title, is_default, section) in SECTIONS {
        if wants_all || (wants_default && *is_default) || is_named(title) {
            report.title(title);
            section(&session.service, &mut report);
        }
    }
    if wants_all || wants_default || is_named("cluster") {
        report.title("Cluster");
        report.field("cluster_enabled", u8::from(session.client.origin.is_cluster_port));
    }
    if is_named("keyspace") {
        session.access.check(&[Role::Read], "info")?;
        keyspace(
            session.service.key_counter.count(session.store()).await?,
            session.access.permissions(),
            &mut report,
        );
    } else if (wants_all || wants_default) && session.access.has_role(Role::Read) {
        keyspace(
            session.service.key_counter.recent(session.store()).await,
            session.access.permissions(),
            &mut report,
        );
    }
    Ok(session.encode(plain_text(report.0)))
}

fn server(service: &RedisService, report: &mut InfoText) {
    let uptime = service.settings.clock.now().since(service.started).as_secs();
    report.field("redis_version", REDIS_VERSION);
    report.field("elastickv_version", VERSION);
    report.field("elastickv_cluster_name", service.store.cluster_name().unwrap_or_default());
    report.field("redis_mode", "standalone");
    report.field("os", std::env::consts::OS);
    report.field("arch_bits", usize::BITS);
    report.field("process_id", std::process::id());
    report.field("tcp_port", service.directory.own_address().rsplit(':').next().unwrap_or_default());
    report.field("server_time_usec", service.settings.clock.unix_ms().saturating_mul(1000));
    report.field("uptime_in_seconds", uptime);
    report.field("uptime_in_days", uptime / (24 * 3600));
}

fn clients(service: &RedisService, report: &mut InfoText) {
    report.field("connected_clients", service.settings.statistics.connected_clients.load(Relaxed));
    report.field("maxclients", service.settings.max_clients);
    report.field("blocked_clients", service.executor.waits.blocked_clients());
}

fn memory(service: &RedisService, report: &mut InfoText) {
    if let Some(bytes) = elastickv_sys::process::resident_bytes() {
        report.field("used_memory", bytes);
        report.field("used_memory_human", format_args!("{:.2}M", bytes as f64 / f64::from(1 << 20)));
        report.field("used_memory_rss", bytes);
    }
    report.field("mem_clients_normal", service.clients.memory());
    report.field("number_of_cached_scripts", service.executor.shared.scripts.count());
    report.field("maxmemory", 0);
    report.field("maxmemory_policy", "noeviction");
}

fn persistence(_: &RedisService, report: &mut InfoText) {
    for name in ["loading", "async_loading", "rdb_bgsave_in_progress", "aof_rewrite_in_progress"] {
        report.field(name, 0);
    }
}

fn stats(service: &RedisService, report: &mut InfoText) {
    let statistics = &service.settings.statistics;
    let subscribers = &service.executor.shared.pubsub.subscribers;
    report.field("total_connections_received", statistics.accepted_connections.load(Relaxed));
    report.field(
        "total_commands_processed",
        statistics.commands().iter().map(|totals| totals.calls).sum::<u64>(),
    );
    report.field("rejected_connections", statistics.rejected_connections.load(Relaxed));
    report.field("evicted_keys", 0);
    report.field("evicted_clients", statistics.evicted_clients.load(Relaxed));
    report.field("pubsub_channels", subscribers.count_names(SubscriptionKind::Channel));
    report.field("pubsub_patterns", subscribers.count_names(SubscriptionKind::Pattern));
    report.field("pubsubshard_channels", subscribers.count_names(SubscriptionKind::ShardChannel));
    report.field("total_error_replies", statistics.error_replies.load(Relaxed));
}

fn replication(service: &RedisService, report: &mut InfoText) {
    report.field("role", "master");
    report.field("connected_slaves", 0);
    report.field("elastickv_is_leader", u8::from(service.store.leading_term().is_some()));
    report.field("elastickv_members", service.store.members().len());
}

fn command_stats(service: &RedisService, report: &mut InfoText) {
    for CommandTotals { name, calls, time, rejected, failed } in service.settings.statistics.commands() {
        let micros = time.as_micros();
        let average = micros as f64 / calls.max(1) as f64;
        let errors = format!("rejected_calls={rejected},failed_calls={failed}");
        let totals = format!("calls={calls},usec={micros},usec_per_call={average:.2},{errors}");
        report.field(format_args!("cmdstat_{name}"), totals);
    }
}

fn error_stats(service: &RedisService, report: &mut InfoText) {
    for (code, count) in service.settings.statistics.error_codes() {
        report.field(format_args!("errorstat_{code}"), format_args!("count={count}"));
    }
}

/// Shows only the databases that the client may read as a whole.
fn keyspace(counts: Counts, permissions: &Permissions, report: &mut InfoText) {
    report.title("Keyspace");
    let is_shown = |(database, count): &(u8, KeyCount)| {
        count.keys > 0
            && permissions.allows(Action::Read, Resource::all(ResourceKind::Redis(Some(*database))))
    };
    for (database, KeyCount { keys, expiring, time_left }) in (0..).zip(counts).filter(is_shown) {
        let average = time_left / expiring.max(1);
        report.field(
            format_args!("db{database}"),
            format_args!("keys={keys},expires={expiring},avg_ttl={average}"),
        );
    }
}

fn role(_: &mut Session, _: &mut Args<'_>) -> Result<Reply> {
    Ok(Reply::Array(vec!["master".into(), Reply::Integer(0), Reply::Array(Vec::new())]))
}

fn last_save(session: &mut Session, _: &mut Args<'_>) -> Result<Reply> {
    Ok((session.now_ms() / 1000).into())
}

fn version(_: &mut Session, _: &mut Args<'_>) -> Result<Reply> {
    Ok(plain_text(format!("elastickv {VERSION}, compatible with Redis ver. {REDIS_VERSION}\n")))
}
