//! The environment of a running command.
//!
//! A command gets a [`Context`], and a script uses that context to run further commands. The context finds them in a
//! [`CommandTable`] that it receives at the start of the node, so this module depends on no command.

mod command;
mod cursors;
mod running_scripts;
mod script_cache;
mod script_permit;
mod shared;
mod table;

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use elastickv_sys::pause_point;
use elastickv_types::key_spaces::REDIS_KEYS;

pub use command::{Command, DataAccess, KeyPositions, Scheduling};
pub use script_cache::Sha1;
pub use script_permit::ScriptPermit;
pub use shared::SharedState;
pub use table::CommandTable;

use crate::args::Args;
use crate::error::{CommandError, Result};
use crate::notifications::events_of;
use crate::pubsub::{PublishedMessage, RemoteReceivers, Topic};
use crate::reply::{Protocol, Reply};
use crate::storage::{Database, Storage};

pub type DataHandler = fn(&Context<'_>, &mut Args<'_>) -> Result<Reply>;

/// One context serves one command, one transaction or one script.
#[derive(derive_more::Debug)]
#[debug("Context({storage:?})")]
pub struct Context<'t> {
    pub storage: &'t Storage<'t>,
    pub shared: &'t SharedState,
    /// `None` on the threads of plain reads.
    pub scripts: Option<ScriptPermit<'t>>,
    pub database: Cell<u8>,
    /// A few replies have a different structure in RESP3.
    pub protocol: Cell<Protocol>,
    /// Whether the command is part of a transaction or a script.
    pub is_nested: Cell<bool>,
    /// A top-level command sets this to its position if it has more work. Its writes are committed, and then it runs
    /// again with that position in `resume_at`.
    pub unfinished: Cell<Option<Bytes>>,
    pub resume_at: Option<Bytes>,
    pub listed_slots: Option<&'t [RangeInclusive<u16>]>,
    /// These messages are published after the commit.
    pub messages: RefCell<Vec<PublishedMessage>>,
    pub remote_receivers: &'t RemoteReceivers,
    /// The topics of the messages that `remote_receivers` lacks.
    pub uncounted_topics: RefCell<BTreeSet<Topic>>,
    /// The audited commands that a script has run, with their subjects.
    pub audited: RefCell<BTreeSet<(String, String)>>,
    /// The script of a user, while it runs.
    pub running_script: RefCell<Weak<running_scripts::RunningScript>>,
}

impl<'t> Context<'t> {
    pub fn db(&self) -> Database<'t> {
        self.storage.database(self.database.get())
    }

    /// Unix time in milliseconds. It does not change during a transaction or a script.
    pub fn now_ms(&self) -> u64 {
        self.storage.rows.now_ms()
    }

    pub fn ttl_start_ms(&self) -> u64 {
        self.storage.rows.ttl_start_ms()
    }

    /// Runs a command. If it returns an error, its writes are undone.
    pub fn run(&self, words: &[Bytes]) -> Result<Reply> {
        let (command, mut args) = self.shared.commands.find(words)?;
        let handler =
            command.data.ok_or(CommandError::fixed("ERR This Redis command is not allowed from script"))?;
        command.check_grants(self.storage.permissions, self.database.get())?;
        let _script = self.begin_script(command)?;
        self.storage.rows.meter().release();
        // The store limits the time of plain reads.
        if self.scripts.is_some() {
            self.storage.limit_time(self.shared.script_time());
        }
        let flags =
            command.may_write().then(|| self.shared.notifications.flags()).filter(|flags| flags.is_on());
        self.storage.record_changes(flags.is_some());
        let written_before = self.storage.rows.write_size().bytes;
        self.storage.rows.savepoint(|| {
            // A bug in one command must not stop the writer. The savepoint undoes the command's partial writes.
            let reply = catch_unwind(AssertUnwindSafe(|| handler(self, &mut args))).unwrap_or(Err(
                CommandError::Abort("ERR internal error; see the log of the leader".into()),
            ))?;
            self.storage.delete_empty_collections()?;
            if command.may_write() && self.storage.rows.quotas().are_in_use() && command.may_add_data() {
                let bytes = self.storage.rows.write_size().bytes.saturating_sub(written_before);
                self.check_quotas(command, bytes)?;
            }
            // The commands of a script have their own events.
            if let Some(flags) = flags.filter(|_| !command.runs_code()) {
                let events = events_of(command.name, words, &self.storage.take_changes()?, flags);
                self.storage.rows.meter().charge_result(events.iter().map(PublishedMessage::memory).sum())?;
                self.messages.borrow_mut().extend(events);
            }
            pause_point!(RedisCommandExecuted, if self.scripts.is_some_and(ScriptPermit::is_on_writer));
            Ok(reply)
        })
    }

    fn begin_script(&self, command: &Command) -> Result<Option<Arc<running_scripts::RunningScript>>> {
        let Some(user) = self.storage.permissions.user().filter(|_| command.uses_lua()) else {
            return Ok(None);
        };
        let script =
            self.shared.running_scripts.begin(&self.shared.store, user, self.shared.script_time())?;
        self.running_script.replace(Arc::downgrade(&script));
        Ok(Some(script))
    }

    /// Checks the databases that the current command has written. `COPY` and `MOVE` can write to another one.
    fn check_quotas(&self, command: &Command, bytes: usize) -> Result<()> {
        let rows = self.storage.rows;
        if command.uses_lua()
            && bytes > 0
            && rows.quotas().admit(elastickv_access::REDIS_CODE_RESOURCE, bytes).is_err()
        {
            return Err(CommandError::fixed(
                "OOM the stored scripts and functions have used up the quota redis/code; ask an operator to raise it",
            ));
        }
        let mut databases = BTreeSet::<u8>::new();
        rows.for_each_written_key(|key| {
            databases.extend(key.strip_prefix(REDIS_KEYS).and_then(<[u8]>::first))
        });
        for database in databases {
            if command.consumes_jobs() {
                rows.quotas().admit_consumer(format_args!("redis/{database}"), bytes)?;
            } else {
                rows.quotas().admit(format_args!("redis/{database}"), bytes)?;
            }
        }
        Ok(())
    }

    /// Runs a command of a transaction or a script. An ordinary error becomes an error reply. So an `Err` must end the
    /// whole transaction or script.
    pub fn run_nested(&self, words: &[Bytes]) -> Result<Reply> {
        let was_nested = self.is_nested.replace(true);
        let script = self.running_script.borrow().upgrade();
        let result = match script {
            Some(script) => script.run_command(|| self.run(words)),
            None => self.run(words),
        };
        self.is_nested.set(was_nested);
        match result {
            Err(error @ (CommandError::Reply(_) | CommandError::Blocked(_))) => Ok(error.into_reply()),
            other => other,
        }
    }
}

/// The handler of a `HELP` subcommand. It lists the subcommands of the same container.
pub fn list_subcommands(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    Ok(context.shared.commands.help_reply(args.name))
}
