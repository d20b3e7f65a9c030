//! Decides where each command runs, and sends consecutive data commands to the leader together.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use elastickv_access::AuditedCall;
use elastickv_store::{CallKind, StoreError};
use futures_util::FutureExt;
use tokio::time::{Instant, sleep_until};

use super::access::finish_audit;
use super::clients::Client;
use super::codec::memory_of;
use super::commands::{COMMAND_TABLE, session_handler};
use super::handler::InTransaction;
use super::requests::call_kind;
use super::session::UnknownOutcome;
use super::socket::{Socket, Transport};
use super::{Connection, Disconnect};
use crate::context::{Command, Scheduling};
use crate::error::{CommandError, Result};
use crate::executor::{Invocation, Outcome, Request, RequestKind, Response};
use crate::slots::slot_of;

/// A pipeline is sent to the leader when it reaches one of these sizes.
const PIPELINE_BYTES: usize = 1 << 20;
const PIPELINE_COMMANDS: usize = 1000;
/// A connection sends its replies after this time, even if more commands are waiting.
const MAX_REPLY_DELAY: Duration = Duration::from_secs(1);
/// How often a connection checks during its reads whether the client is still there.
const PROBE_INTERVAL: Duration = Duration::from_millis(100);
/// A client may close only its sending side and still wait for replies. Its reads get this much time each.
const HALF_CLOSED_READ_TIME: Duration = Duration::from_secs(1);

/// Data commands that were parsed, but not yet executed.
#[derive(Default)]
pub struct Pipeline {
    pub(super) commands: VecDeque<(&'static Command, Vec<Bytes>)>,
    bytes: usize,
    /// Where the first command continues, if it is unfinished.
    resume_at: Option<Bytes>,
    /// An audited command is alone in its pipeline.
    audit: Option<AuditedCall>,
}

impl Pipeline {
    pub(super) fn first_name(&self) -> &str {
        self.commands.front().map_or("", |(command, _)| command.name)
    }

    pub fn memory(&self) -> usize {
        self.bytes
    }

    pub fn first(&self) -> Option<&'static Command> {
        self.commands.front().map(|(command, _)| *command)
    }

    fn push(&mut self, command: &'static Command, words: Vec<Bytes>) {
        self.bytes += memory_of(&words);
        self.commands.push_back((command, words));
    }

    fn is_full(&self) -> bool {
        self.bytes >= PIPELINE_BYTES || self.commands.len() >= PIPELINE_COMMANDS
    }

    /// The kind of a call with the first `count` commands.
    fn call_kind(&self, count: usize) -> CallKind {
        match self.commands.front() {
            Some((command, words)) if command.may_wait(words) => CallKind::BlockingWrite,
            _ => call_kind(self.commands.iter().take(count).map(|(command, _)| *command)),
        }
    }
}

fn runs_alone(command: &Command) -> bool {
    matches!(command.scheduling, Scheduling::Blocking | Scheduling::Slow) || command.kills_script()
}

/// Session commands usually wait for nothing, so a long pipeline of them would block all other tasks. Tokio switches
/// tasks after 128 units of its budget. So this function yields after 32 small replies, or after one large reply.
async fn share_the_worker(reply: &[u8]) {
    for _ in 0..(reply.len() / 1024).clamp(4, 128) {
        tokio::task::coop::consume_budget().await;
    }
}

/// A web page can make a browser send an HTTP request to this port, with commands in the body.
fn is_http(words: &[Bytes]) -> bool {
    words
        .first()
        .is_some_and(|name| name.eq_ignore_ascii_case(b"post") || name.eq_ignore_ascii_case(b"host:"))
}

/// Waits for a read, unless the client leaves or is evicted. Dropping the read ends it on the leader too.
pub(super) async fn unless_disconnected<T>(
    socket: &mut Socket<impl Transport>,
    client: &Client,
    next_probe: &mut Instant,
    read: impl Future<Output = T>,
) -> Result<T, Disconnect> {
    let mut read = std::pin::pin!(read);
    let began = Instant::now();
    loop {
        tokio::select! {
            biased;
            output = &mut read => return Ok(output),
            () = sleep_until(*next_probe) => *next_probe = Instant::now() + PROBE_INTERVAL,
        }
        // If the client has left, the write of an earlier reply fails.
        let has_failed = socket.transfer().now_or_never().is_some_and(|result| result.is_err());
        if has_failed || client.memory.account().is_evicted() {
            return Err(Disconnect::Immediate);
        }
        if socket.is_input_closed && began.elapsed() >= HALF_CLOSED_READ_TIME {
            return Err(Disconnect::Graceful);
        }
    }
}

impl<S: Transport> Connection<S> {
    /// Executes all complete commands in the input.
    pub(super) async fn execute_input(&mut self) -> Result<(), Disconnect> {
        let mut flushed_at = Instant::now();
        loop {
            // During an outage, each command can take seconds. Only a failed write shows that the client has left.
            if flushed_at.elapsed() >= MAX_REPLY_DELAY {
                self.socket.transfer().now_or_never().transpose().map_err(|_| Disconnect::Immediate)?;
                flushed_at = Instant::now();
            }
            match self.decoder.decode(&mut self.socket.input, self.session.access.is_authenticated()) {
                Ok(Some(words)) => self.dispatch(words).await?,
                Ok(None) if self.pipeline.commands.is_empty() => return Ok(()),
                // More input can arrive during the execution.
                Ok(None) => self.execute_pipeline().await?,
                Err(error) => {
                    self.execute_pipeline().await?;
                    return Err(Disconnect::WithError(CommandError::new(error.to_string())));
                }
            }
        }
    }

    async fn dispatch(&mut self, words: Vec<Bytes>) -> Result<(), Disconnect> {
        // While commands are buffered, the connection does not call `wait`. So the deadline is also checked here.
        if self.session.access.deadline.is_some_and(|deadline| deadline <= Instant::now()) {
            return Err(Disconnect::Graceful);
        }
        let (command, args) = match COMMAND_TABLE.find(&words) {
            Ok(found) => found,
            Err(_) if is_http(&words) => return Err(Disconnect::Immediate),
            Err(error) => return self.reject(None, error).await,
        };
        self.session.last_command = Some(command.name);
        // A Redis client does not expect an error for a rate limit, so the connection slows down instead.
        while let Some(pause) = self.session.access.rate_limit_pause() {
            self.execute_pipeline().await?;
            self.socket.transfer().now_or_never().transpose().map_err(|_| Disconnect::Immediate)?;
            tokio::time::sleep(pause).await;
            self.session.access.expire_identity();
            self.check_memory()?;
        }
        if let Err(error) = self.admit(command) {
            return self.reject(Some(command), error).await;
        }
        let is_queued =
            session_handler(command).is_none_or(|handler| handler.in_transaction == InTransaction::Queue);
        if is_queued && let Some(transaction) = &mut self.session.transaction {
            return match transaction.push(command, words) {
                Ok(()) => self.finish_command(b"+QUEUED\r\n").await,
                Err(error) => self.reject(Some(command), error).await,
            };
        }
        let Some(handler) = session_handler(command) else {
            return match self.redirection(command, &words) {
                Some(moved) => self.reject(Some(command), CommandError::new(moved)).await,
                None => self.add_to_pipeline(command, words).await,
            };
        };
        self.execute_pipeline().await?;
        let is_read = command.name == "exec"
            && self.session.transaction.as_ref().is_some_and(|queued| queued.only_reads());
        let client = self.session.client.clone();
        let run = self.session.run_locally((command, handler), &words, args);
        let reply = if is_read {
            Box::pin(unless_disconnected(&mut self.socket, &client, &mut self.next_probe, run)).await??
        } else {
            run.await?
        };
        share_the_worker(&reply).await;
        self.finish_command(&reply).await
    }

    /// A transaction stays on its connection, because that connection has its watched keys.
    fn redirection(&self, command: &Command, words: &[Bytes]) -> Option<String> {
        let session = &self.session;
        if !session.client.origin.is_cluster_port || session.database != 0 || session.watches.memory() > 0 {
            return None;
        }
        session.service.slots.redirection(slot_of(command.keys.select(words)?.first()?))
    }

    /// Checks that the command is allowed for this client, and in the current state.
    fn admit(&mut self, command: &Command) -> Result<()> {
        let session = &mut self.session;
        session.access.authorize(command)?;
        // In a transaction, the database may still change. The leader checks the command in any case.
        if session.transaction.is_none() || command.kills_script() {
            command
                .check_grants(session.access.permissions(), session.database)
                .inspect_err(|_| session.access.audit_refusal(command.name))?;
        }
        if session.is_in_subscribed_mode()
            && !session_handler(command).is_some_and(|handler| handler.runs_while_subscribed)
        {
            return Err(CommandError::new(format!(
                "ERR Can't execute '{}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in \
                 this context",
                command.name
            )));
        }
        match session_handler(command).map(|handler| handler.in_transaction) {
            Some(InTransaction::Reject) if session.transaction.is_some() => {
                Err(CommandError::fixed("ERR Command not allowed inside a transaction"))
            }
            _ => Ok(()),
        }
    }

    async fn reject(&mut self, command: Option<&Command>, error: CommandError) -> Result<(), Disconnect> {
        self.execute_pipeline().await?;
        if let Some(transaction) = &mut self.session.transaction {
            transaction.fail();
        }
        let reply = self.session.encode(error.into_reply());
        self.session.service.settings.statistics.record_rejection(command, &reply);
        self.finish_command(&reply).await
    }

    async fn finish_command(&mut self, encoded_reply: &[u8]) -> Result<(), Disconnect> {
        self.write_reply(encoded_reply);
        self.take_messages()?;
        self.check_memory()?;
        self.apply_backpressure().await
    }

    fn write_reply(&mut self, encoded_reply: &[u8]) {
        if self.session.wants_reply() {
            self.socket.output.extend_from_slice(encoded_reply);
        }
    }

    async fn add_to_pipeline(
        &mut self,
        command: &'static Command,
        words: Vec<Bytes>,
    ) -> Result<(), Disconnect> {
        // Only the leader of the key's group knows the cursor, so the key must be the first of its request.
        let has_cursor =
            || matches!(command.name, "hscan" | "sscan" | "zscan") && self.session.store().is_distributed();
        let is_alone = runs_alone(command) || command.audit_subject(self.session.database, &words).is_some();
        if is_alone || has_cursor() {
            self.execute_pipeline().await?;
        }
        self.pipeline.audit =
            match self.session.access.begin_audit(command, self.session.database, &words).await {
                Ok(audit) => audit,
                Err(refusal) => return self.reject(Some(command), refusal.into()).await,
            };
        self.pipeline.push(command, words);
        if is_alone || self.pipeline.is_full() {
            self.execute_pipeline().await?;
        }
        Ok(())
    }

    async fn execute_pipeline(&mut self) -> Result<(), Disconnect> {
        let mut count = PIPELINE_COMMANDS;
        while !self.pipeline.commands.is_empty() {
            self.check_memory()?;
            // The leader may execute only a few commands of a request. Resending all remaining commands each time would
            // take quadratic time.
            let answered = match self.divisible_commands(count) {
                0 => self.execute_request(count).await?,
                divisible => Box::pin(self.execute_by_group(divisible)).await?,
            };
            count = (2 * answered).max(1);
            self.session.access.expire_identity();
            self.apply_backpressure().await?;
        }
        self.pipeline = Pipeline::default();
        Ok(())
    }

    /// Sends up to `count` commands of the pipeline to the leader. Returns the number of answered commands.
    async fn execute_request(&mut self, count: usize) -> Result<usize, Disconnect> {
        let kind = self.pipeline.call_kind(count);
        let database = self.session.database.into();
        let is_typical = !self.pipeline.commands.front().is_some_and(|(command, _)| runs_alone(command));
        let commands = self.pipeline.commands.iter().take(count);
        let commands = commands.map(|(_, words)| Invocation { database, words: words.clone() }).collect();
        let resume_at = self.pipeline.resume_at.take();
        let is_resumed = resume_at.is_some();
        // A Cluster client lists the keys of each node, and joins the results.
        let lists_keys = |(command, _): &(&Command, _)| matches!(command.name, "keys" | "scan" | "dbsize");
        let is_limited =
            self.session.client.origin.is_cluster_port && self.pipeline.commands.iter().any(lists_keys);
        let listed_slots = is_limited.then(|| self.session.service.slots.own_slots()).flatten();
        let request =
            Request { commands, resume_at, listed_slots, ..self.session.new_request(RequestKind::Pipeline) };
        let began = Instant::now();
        let replies = match self.call_leader(request, kind).await? {
            Ok(response) if response.replies.is_empty() && response.outcome != Outcome::Unfinished => {
                return Err(UnknownOutcome.into());
            }
            Ok(response) => {
                self.session.access.audit_scripts(&response.audited);
                self.pipeline.resume_at = response.resume_at;
                response.replies
            }
            Err(error) => vec![self.session.encode_store_error(&error)?; self.pipeline.commands.len()],
        };
        let took = began.elapsed();
        if is_typical {
            (self.session.service.settings.record_latency)(self.pipeline.first_name(), took);
        }
        self.answer_first_commands(&replies, took, is_resumed);
        Ok(replies.len())
    }

    pub(super) fn answer_first_commands(&mut self, replies: &[Bytes], took: Duration, is_resumed: bool) {
        self.last_activity = Instant::now();
        // The leader does not measure single commands, so each command gets an equal share of the time.
        let share = took / u32::try_from(replies.len().max(1)).unwrap_or(u32::MAX);
        self.socket.output.reserve(replies.iter().map(Bytes::len).sum());
        for reply in replies {
            let Some((command, words)) = self.pipeline.commands.pop_front() else { break };
            self.pipeline.bytes -= memory_of(&words);
            self.session.record_call(command, &words, share, reply);
            match self.pipeline.audit.take() {
                // An earlier step of the command has had an effect, so its outcome is neither success nor failure.
                Some(audit) if is_resumed && reply.starts_with(b"-") => drop(audit),
                Some(audit) => finish_audit(audit, reply),
                None if reply.starts_with(b"-NOPERM") => self.session.access.audit_refusal(command.name),
                None => {}
            }
            self.write_reply(reply);
        }
    }

    /// If the client disconnects while its command is blocked, the call is dropped. This ends the wait on the leader.
    async fn call_leader(
        &mut self,
        request: Request,
        kind: CallKind,
    ) -> Result<Result<Response, StoreError>, Disconnect> {
        let mut sent = self.pipeline.commands.iter().take(request.commands.len());
        if sent.any(|(command, _)| command.runs_code() && command.may_write()) {
            return Ok(self.session.run_scripts(request, kind).boxed().await);
        }
        let service = self.session.service.clone();
        let mut call = std::pin::pin!(service.call_leader(request, kind));
        match kind {
            CallKind::Read | CallKind::StaleRead | CallKind::LongRead => {
                let client = &self.session.client;
                return unless_disconnected(&mut self.socket, client, &mut self.next_probe, call).await;
            }
            CallKind::Write | CallKind::RepeatableWrite => return Ok(call.await),
            CallKind::BlockingWrite => {}
        }
        self.is_blocked = true;
        let result = loop {
            let has_left = self.socket.is_input_closed;
            tokio::select! {
                biased;
                result = &mut call => break result,
                () = std::future::ready(()), if has_left => return Err(Disconnect::Graceful),
                result = self.wait() => result?,
            }
        };
        self.is_blocked = false;
        Ok(result)
    }
}
