//! Counters for `INFO` and for the metrics of the node.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use parking_lot::Mutex;
use rustc_hash::FxHashMap;

use crate::context::Command;

/// Scripts can invent error codes, so their number and length are limited.
const MAX_ERROR_CODES: usize = 128;
const MAX_ERROR_CODE_BYTES: usize = 32;

/// A command is counted on the node of its connection. Commands that a script calls are not counted.
#[derive(derive_more::Debug)]
#[debug("Statistics")]
pub struct Statistics {
    commands: FxHashMap<&'static str, CommandCounters>,
    error_codes: Mutex<BTreeMap<String, u64>>,
    pub error_replies: AtomicU64,
    pub connected_clients: AtomicU64,
    pub accepted_connections: AtomicU64,
    pub rejected_connections: AtomicU64,
    /// Clients that were disconnected because they used too much memory.
    pub evicted_clients: AtomicU64,
}

#[derive(Default)]
struct CommandCounters {
    calls: AtomicU64,
    micros: AtomicU64,
    rejected: AtomicU64,
    failed: AtomicU64,
}

#[derive(Clone, Copy, Debug)]
pub struct CommandTotals {
    pub name: &'static str,
    pub calls: u64,
    pub time: Duration,
    /// Calls that were not executed. They are not included in `calls`.
    pub rejected: u64,
    /// Calls that were executed and returned an error.
    pub failed: u64,
}

impl Statistics {
    pub(crate) fn new(names: impl Iterator<Item = &'static str>) -> Self {
        Self {
            commands: names.map(|name| (name, CommandCounters::default())).collect(),
            error_codes: Mutex::default(),
            error_replies: AtomicU64::default(),
            connected_clients: AtomicU64::default(),
            accepted_connections: AtomicU64::default(),
            rejected_connections: AtomicU64::default(),
            evicted_clients: AtomicU64::default(),
        }
    }

    /// The commands that clients have used, sorted by name.
    pub fn commands(&self) -> Vec<CommandTotals> {
        let all = self.commands.iter().map(|(name, counters)| CommandTotals {
            name,
            calls: counters.calls.load(Relaxed),
            time: Duration::from_micros(counters.micros.load(Relaxed)),
            rejected: counters.rejected.load(Relaxed),
            failed: counters.failed.load(Relaxed),
        });
        let mut used: Vec<_> = all.filter(|totals| totals.calls > 0 || totals.rejected > 0).collect();
        used.sort_unstable_by_key(|totals| totals.name);
        used
    }

    pub(crate) fn error_codes(&self) -> BTreeMap<String, u64> {
        self.error_codes.lock().clone()
    }

    pub(crate) fn record_call(&self, command: &Command, took: Duration, encoded_reply: &[u8]) {
        let Some(counters) = self.commands.get(command.name) else { return };
        counters.calls.fetch_add(1, Relaxed);
        counters.micros.fetch_add(took.as_micros() as u64, Relaxed);
        if encoded_reply.starts_with(b"-") {
            counters.failed.fetch_add(1, Relaxed);
            self.record_error(encoded_reply);
        }
    }

    pub(crate) fn record_rejection(&self, command: Option<&Command>, encoded_reply: &[u8]) {
        if let Some(counters) = command.and_then(|command| self.commands.get(command.name)) {
            counters.rejected.fetch_add(1, Relaxed);
        }
        self.record_error(encoded_reply);
    }

    fn record_error(&self, encoded_reply: &[u8]) {
        self.error_replies.fetch_add(1, Relaxed);
        let text = encoded_reply.iter().skip(1).take(MAX_ERROR_CODE_BYTES);
        let code: String =
            text.take_while(|byte| byte.is_ascii_uppercase()).map(|byte| char::from(*byte)).collect();
        let mut codes = self.error_codes.lock();
        if codes.len() < MAX_ERROR_CODES || codes.contains_key(&code) {
            *codes.entry(if code.is_empty() { "ERR".to_owned() } else { code }).or_default() += 1;
        }
    }

    pub(crate) fn reset(&self) {
        let commands =
            self.commands.values().flat_map(|it| [&it.calls, &it.micros, &it.rejected, &it.failed]);
        let totals = [
            &self.error_replies,
            &self.accepted_connections,
            &self.rejected_connections,
            &self.evicted_clients,
        ];
        commands.chain(totals).for_each(|counter| counter.store(0, Relaxed));
        self.error_codes.lock().clear();
    }
}
