//! Executes one request in a transaction.

use std::cell::Cell;

use bytes::Bytes;
use elastickv_store::{MAX_AWAITED_KEYS, StoreError, Transaction};
use elastickv_types::Timestamp;

use super::request::{
    BlockedRead, Invocation, Outcome, Request, RequestKind, Response, WatchedKey, database_index,
};
use crate::context::{Context, ScriptPermit, SharedState};
use crate::error::{BlockedCommand, CommandError, Result};
use crate::pubsub::{PublishedMessage, RemoteReceivers};
use crate::reply::Reply;
use crate::storage::{Storage, root_key};

/// The size limit for the replies of one command or transaction. They must fit into a message between nodes.
const MAX_REPLY_BYTES: usize = 64 << 20;
/// A pipeline is interrupted when its replies reach this size.
const PIPELINE_REPLY_BYTES: usize = 512 << 10;

static NO_RECEIVERS: RemoteReceivers = RemoteReceivers::new();

/// Executes the commands of one request, step by step. A step is one command of a pipeline, or a whole transaction.
#[derive(Debug)]
pub struct Execution<'t> {
    pub rows: &'t Transaction,
    pub shared: &'t SharedState,
    pub scripts: Option<ScriptPermit<'t>>,
    pub request: &'t Request,
    pub remote_receivers: &'t RemoteReceivers,
    pub response: Response,
}

/// The effects of a step, other than its replies.
#[derive(Default, derive_more::Debug)]
#[debug("StepEffects")]
pub struct StepEffects {
    pub written_keys: Vec<Bytes>,
    pub messages: Vec<PublishedMessage>,
}

/// Why a step has no effect and no reply.
#[derive(Debug)]
pub enum Interruption {
    Blocked(Box<BlockedCommand>),
    ScriptTimedOut,
    ReadOnlyScript,
    /// A script has run these audited commands, and some have no entry in the journal.
    Unannounced(Vec<(String, String)>),
}

impl<'t> Execution<'t> {
    pub fn new(
        rows: &'t Transaction,
        shared: &'t SharedState,
        scripts: Option<ScriptPermit<'t>>,
        request: &'t Request,
    ) -> Self {
        Self {
            rows,
            shared,
            scripts,
            request,
            remote_receivers: &NO_RECEIVERS,
            response: Response::default(),
        }
    }

    /// Executes a request that does not write.
    pub fn read(mut self) -> Result<Response, StoreError> {
        if self.request.kind == RequestKind::Watch {
            let watched = self.request.watched.iter().map(|key| self.watch(key));
            return Ok(Response { watched: watched.collect::<Result<_, _>>()?, ..Response::default() });
        }
        loop {
            match self.step() {
                Ok(_) if self.has_next_step() => {}
                Err(Interruption::Blocked(command)) => return Ok(self.blocked_read(*command)),
                _ => return Ok(self.response),
            }
        }
    }

    fn blocked_read(&self, command: BlockedCommand) -> Response {
        let BlockedCommand { keys, timeout, timeout_reply, repeat_as, .. } = command;
        let awaited = if keys.len() <= MAX_AWAITED_KEYS { &keys[..] } else { &[] };
        let rows = self.request.root_keys(self.rows, awaited).collect();
        let blocked = Some(Box::new(BlockedRead { rows, at: self.rows.timestamp(), timeout, repeat_as }));
        Response { blocked, ..self.request.single_reply(&timeout_reply) }
    }

    pub fn has_next_step(&self) -> bool {
        let replies = &self.response.replies;
        self.request.kind == RequestKind::Pipeline
            && self.response.outcome == Outcome::Executed
            && replies.len() < self.request.commands.len()
            && replies.iter().map(Bytes::len).sum::<usize>() < PIPELINE_REPLY_BYTES
            && !self.rows.meter().should_yield()
    }

    pub fn step(&mut self) -> Result<StepEffects, Interruption> {
        let storage = Storage::new(self.rows, &self.request.permissions);
        let context = Context {
            storage: &storage,
            shared: self.shared,
            scripts: self.scripts,
            database: Cell::new(0),
            protocol: Cell::new(self.request.protocol()),
            is_nested: Cell::new(false),
            unfinished: Cell::new(None),
            resume_at: self.request.resume_at.clone().filter(|_| self.response.replies.is_empty()),
            listed_slots: self.request.listed_slots.as_deref(),
            messages: Default::default(),
            remote_receivers: self.remote_receivers,
            uncounted_topics: Default::default(),
            audited: Default::default(),
            running_script: Default::default(),
        };
        let rows = self.rows;
        let answered = self.response.replies.len();
        let mut written_keys = Vec::new();
        let mut is_announced = true;
        let result = rows.savepoint(|| {
            rows.request(|| self.run(&context))?;
            is_announced =
                self.request.announced.as_ref().is_none_or(|all| all.is_superset(&context.audited.borrow()));
            if !is_announced {
                return Err(CommandError::fixed("ERR the script has no entry in the journal"));
            }
            rows.for_each_written_key(|key| written_keys.push(key.clone()));
            Ok(())
        });
        rows.meter().release();
        self.response.uncounted_topics.append(&mut context.uncounted_topics.take());
        if result.is_err() {
            self.response.replies.truncate(answered);
        } else {
            self.response.audited.extend(context.audited.take());
        }
        match result {
            Ok(()) => Ok(StepEffects { written_keys, messages: context.messages.take() }),
            Err(_) if !is_announced => Err(Interruption::Unannounced(Vec::from_iter(context.audited.take()))),
            Err(CommandError::Blocked(blocked)) => Err(Interruption::Blocked(blocked)),
            Err(CommandError::TimedOut) => Err(Interruption::ScriptTimedOut),
            Err(CommandError::ReadOnlyScript) => Err(Interruption::ReadOnlyScript),
            Err(error) => {
                self.fail_step(&error.into_reply());
                Ok(StepEffects::default())
            }
        }
    }

    /// Answers the current step without executing it.
    pub fn fail_step(&mut self, reply: &Reply) {
        if self.request.kind == RequestKind::Transaction {
            self.response.outcome = Outcome::Aborted;
        }
        self.response.replies.push(reply.to_bytes(self.request.protocol()));
    }

    fn run(&mut self, context: &Context<'_>) -> Result<()> {
        let is_transaction = self.request.kind == RequestKind::Transaction;
        let commands = &self.request.commands;
        if is_transaction && self.has_changed_watched_key()? {
            self.response.outcome = Outcome::WatchedKeyChanged;
            return Ok(());
        }
        let count = if is_transaction { commands.len() } else { 1 };
        let answered = self.response.replies.len();
        let mut bytes = 0;
        for Invocation { database, words } in commands.iter().skip(answered).take(count) {
            context.database.set(database_index(*database));
            let reply = if is_transaction { context.run_nested(words) } else { context.run(words) }?;
            let size = reply.size();
            bytes += size;
            if bytes > MAX_REPLY_BYTES {
                let text = "ERR the reply is larger than 64 MiB; use a smaller range, or a SCAN command";
                return Err(CommandError::Abort(text.into()));
            }
            self.rows.meter().charge_result(size)?;
            self.response.replies.push(reply.to_bytes(self.request.protocol()));
        }
        if let Some(position) = context.unfinished.take() {
            self.response.replies.truncate(answered);
            self.response.resume_at = Some(position);
            self.response.outcome = Outcome::Unfinished;
        }
        Ok(())
    }

    fn row_of(&self, key: &WatchedKey) -> Bytes {
        root_key(self.rows, database_index(key.database), &key.key)
    }

    fn watch(&self, key: &WatchedKey) -> Result<WatchedKey, StoreError> {
        let existed = self.rows.get(&self.row_of(key))?.is_some();
        Ok(WatchedKey { timestamp: self.rows.timestamp().get(), existed, ..key.clone() })
    }

    /// An expiry writes no new version, so this also checks whether the key still exists.
    fn has_changed_watched_key(&self) -> Result<bool, StoreError> {
        for key in &self.request.watched {
            if self.rows.changed_after(&self.row_of(key), Timestamp::from_u64(key.timestamp))?
                || self.watch(key)?.existed != key.existed
            {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
