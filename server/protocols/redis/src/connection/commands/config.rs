//! `CONFIG`. A change concerns only this node, and lasts until the node restarts. The exception is
//! `notify-keyspace-events`.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;

use super::help_command;
use crate::args::Args;
use crate::connection::service::RedisService;
use crate::connection::{Session, SessionCommand, SessionHandler};
use crate::error::{CommandError, Result, quote};
use crate::glob;
use crate::notifications::EventFlags;
use crate::number::parse_integer;
use crate::reply::Reply;

pub const COMMANDS: &[SessionCommand] = &[
    SessionCommand::new(
        "config|get",
        -3,
        SessionHandler::new(get),
        "Return the parameters that match patterns",
    ),
    SessionCommand::new(
        "config|set",
        -4,
        SessionHandler::asynchronous(|session, args| Box::pin(set(session, args))).for_operators(),
        "Change parameters of this node",
    ),
    SessionCommand::new(
        "config|resetstat",
        2,
        SessionHandler::new(reset).for_operators(),
        "Reset the counters of INFO",
    ),
    help_command("config|help"),
];

#[derive(Clone, Copy)]
enum Kind {
    /// A tuning parameter of Redis, with its default. It is remembered, but has no effect.
    Ignored(i64),
    /// A value, and the reason why it cannot change.
    Fixed(&'static str, &'static str),
    /// A parameter with an effect, and its lowest value.
    Live {
        min: i64,
        get: fn(&RedisService) -> i64,
        set: fn(&RedisService, i64),
    },
    MaxClients,
    Events,
}

const ALWAYS_DURABLE: &str = "every write is synced to the Raft log";
const NO_EVICTION: &str = "data is stored on disk and is never evicted";
const FIXED_LIMIT: &str = "this limit is fixed";

/// The names of each parameter, and its behavior.
const PARAMETERS: &[(&[&str], Kind)] = &[
    (&["appendfsync"], Kind::Fixed("always", ALWAYS_DURABLE)),
    (&["appendonly"], Kind::Fixed("yes", ALWAYS_DURABLE)),
    (&["save"], Kind::Fixed("", ALWAYS_DURABLE)),
    (&["maxmemory"], Kind::Fixed("0", NO_EVICTION)),
    (&["maxmemory-policy"], Kind::Fixed("noeviction", NO_EVICTION)),
    (&["notify-keyspace-events"], Kind::Events),
    (&["cluster-enabled"], Kind::Fixed("no", "every node accepts every command")),
    (&["databases"], Kind::Fixed("16", FIXED_LIMIT)),
    (&["proto-max-bulk-len"], Kind::Fixed("16777216", FIXED_LIMIT)),
    (&["client-query-buffer-limit"], Kind::Fixed("33554432", FIXED_LIMIT)),
    (&["sanitize-dump-payload"], Kind::Fixed("yes", "RESTORE always validates its payload")),
    (&["maxclients"], Kind::MaxClients),
    (&["hash-max-listpack-entries", "hash-max-ziplist-entries"], Kind::Ignored(128)),
    (&["hash-max-listpack-value", "hash-max-ziplist-value"], Kind::Ignored(64)),
    (&["list-max-listpack-size", "list-max-ziplist-size"], Kind::Ignored(-2)),
    (&["list-compress-depth"], Kind::Ignored(0)),
    (&["set-max-intset-entries"], Kind::Ignored(512)),
    (&["set-max-listpack-entries"], Kind::Ignored(128)),
    (&["set-max-listpack-value"], Kind::Ignored(64)),
    (&["zset-max-listpack-entries", "zset-max-ziplist-entries"], Kind::Ignored(128)),
    (&["zset-max-listpack-value", "zset-max-ziplist-value"], Kind::Ignored(64)),
    (
        &["stream-node-max-entries"],
        Kind::Live {
            min: 0,
            get: |service| service.executor.shared.stream_trim_step.load(Relaxed).cast_signed(),
            set: |service, entries| {
                service.executor.shared.stream_trim_step.store(entries.unsigned_abs(), Relaxed)
            },
        },
    ),
    (&["stream-node-max-bytes"], Kind::Ignored(4096)),
    (&["hll-sparse-max-bytes"], Kind::Ignored(3000)),
    (&["latency-monitor-threshold"], Kind::Ignored(0)),
    (&["hz"], Kind::Ignored(10)),
    (
        &["busy-reply-threshold", "lua-time-limit"],
        Kind::Live {
            min: 1,
            get: |service| service.executor.shared.script_time_ms.load(Relaxed).cast_signed(),
            set: |service, ms| service.executor.shared.script_time_ms.store(ms.unsigned_abs(), Relaxed),
        },
    ),
    (
        &["slowlog-log-slower-than"],
        Kind::Live {
            min: -1,
            get: |service| service.parameters.slow_log_micros.load(Relaxed),
            set: |service, micros| service.parameters.slow_log_micros.store(micros, Relaxed),
        },
    ),
    (
        &["slowlog-max-len"],
        Kind::Live {
            min: 0,
            get: |service| service.parameters.slow_log_entries.load(Relaxed),
            set: |service, entries| service.parameters.slow_log_entries.store(entries, Relaxed),
        },
    ),
    (
        &["timeout"],
        Kind::Live {
            min: 0,
            get: |service| service.parameters.idle_seconds.load(Relaxed),
            set: |service, seconds| service.parameters.idle_seconds.store(seconds, Relaxed),
        },
    ),
];

fn get(session: &mut Session, args: &mut Args<'_>) -> Result<Reply> {
    let patterns = args.rest();
    // The limit applies to all patterns together. An empty pattern also takes time.
    glob::check_length(patterns.iter().map(|pattern| pattern.len().max(1)).sum())?;
    let patterns: Vec<_> = patterns.iter().map(|pattern| pattern.to_ascii_lowercase()).collect();
    let is_wanted = |name: &str| patterns.iter().any(|pattern| glob::matches(pattern, name.as_bytes()));
    let service = &session.service;
    let all =
        PARAMETERS.iter().flat_map(|(names, kind)| names.iter().map(move |name| (*name, *names, *kind)));
    Ok(Reply::map(all.filter(|(name, ..)| is_wanted(name)).map(|(name, names, kind)| {
        let value = match kind {
            Kind::Ignored(default) => {
                service.parameters.ignored.lock().get(names).unwrap_or(&default).to_string()
            }
            Kind::Fixed(value, _) => value.to_owned(),
            Kind::Live { get, .. } => get(service).to_string(),
            Kind::Events => service.executor.shared.notifications.flags().to_string(),
            Kind::MaxClients => service.settings.max_clients.to_string(),
        };
        (name, value)
    })))
}

/// Changes all parameters or none.
async fn set(session: &mut Session, mut args: Args<'_>) -> Result<Bytes> {
    let mut changes = Vec::new();
    let mut seen = BTreeSet::new();
    let mut events = None;
    for [name, value] in args.pairs()? {
        let is_named = |names: &[&str]| names.iter().any(|known| name.eq_ignore_ascii_case(known.as_bytes()));
        let (names, kind) = PARAMETERS.iter().find(|(names, _)| is_named(names)).ok_or_else(|| {
            CommandError::new(format!(
                "ERR Unknown option or number of arguments for CONFIG SET - '{}'",
                quote(name)
            ))
        })?;
        let number = if seen.insert(names) { validate(*kind, value) } else { Err("duplicate parameter") };
        let number = number.map_err(|reason| {
            let name = quote(name);
            CommandError::new(format!(
                "ERR CONFIG SET failed (possibly related to argument '{name}') - {reason}"
            ))
        })?;
        if let Kind::Events = kind {
            events = EventFlags::parse(value);
        }
        changes.extend(number.map(|number| (*names, *kind, number)));
    }
    if let Some(flags) = events {
        session.service.executor.shared.notifications.change(session.store(), flags).await?;
    }
    for (names, kind, number) in changes {
        match kind {
            Kind::Live { set, .. } => set(&session.service, number),
            _ => drop(session.service.parameters.ignored.lock().insert(names, number)),
        }
    }
    Ok(session.encode(Reply::OK))
}

/// Returns the number to store, or `None` if nothing changes.
fn validate(kind: Kind, value: &Bytes) -> Result<Option<i64>, &'static str> {
    match (kind, parse_integer(value)) {
        (Kind::Fixed(current, _), _) if value.eq_ignore_ascii_case(current.as_bytes()) => Ok(None),
        (Kind::Fixed(_, reason), _) => Err(reason),
        (Kind::Events, _) if EventFlags::parse(value).is_some() => Ok(None),
        (Kind::Events, _) => Err("Invalid event class character. Use 'Ag$lshzxeKEtmdn'."),
        (Kind::MaxClients, _) => Err("this limit is a setting of the node"),
        (_, None) => Err("argument couldn't be parsed into an integer"),
        (Kind::Live { min, .. }, Some(number)) if number < min => Err("argument is too small"),
        (_, number) => Ok(number),
    }
}

fn reset(session: &mut Session, _: &mut Args<'_>) -> Result<Reply> {
    session.service.settings.statistics.reset();
    Ok(Reply::OK)
}
