//! Sends the requests of a connection to the leaders of their groups.

use std::sync::Arc;

use bytes::Bytes;
use elastickv_store::{CallKind, StoreError};
use tokio::time::Instant;

use super::service::RedisService;
use crate::context::Command;
use crate::error::CommandError;
use crate::executor::{BlockedRead, Outcome, Request, Response, Unblock};
use crate::storage::partition;

pub fn call_kind<'a>(mut commands: impl Iterator<Item = &'a Command>) -> CallKind {
    if commands.any(Command::may_write) { CallKind::RepeatableWrite } else { CallKind::LongRead }
}

impl RedisService {
    pub(crate) async fn call_leader(
        &self,
        mut request: Request,
        kind: CallKind,
    ) -> Result<Response, StoreError> {
        let store = &self.store;
        let shared = &self.executor.shared;
        if let Some((command, _)) =
            request.only_command(shared.commands).filter(|(command, _)| command.kills_script())
        {
            let reply = Box::pin(shared.scripts.kill_everywhere(store, command.name)).await;
            return Ok(request.single_reply(&reply.unwrap_or_else(CommandError::into_reply)));
        }
        if let Some(spans) = request.counted_spans(shared.commands) {
            let counts = Box::pin(self.key_counter.count_in(store, &spans)).await?;
            return Ok(request.single_reply(&counts.iter().map(|count| count.keys).sum::<u64>().into()));
        }
        // With one group, any home will do. If it is always the same, a connection has only one stored response.
        request.home =
            if store.is_distributed() { request.first_partition(shared.commands) } else { partition(0, 0) };
        if kind != CallKind::BlockingWrite {
            return self.send(&Arc::new(request), kind).await;
        }
        (request.gateway, request.sent_ms) =
            (Some(store.me()), store.groups().control().clock().wall_time().unix_ms());
        let request = Arc::new(request);
        if !request.may_write(shared.commands) {
            return Box::pin(self.read_or_wait(request)).await;
        }
        let _registration = self.executor.waits.register(request.clone());
        self.send(&request, kind).await
    }

    async fn send(&self, request: &Arc<Request>, kind: CallKind) -> Result<Response, StoreError> {
        let commands = self.executor.shared.commands;
        // The pages of a collection are best read at their home.
        let may_read_pages = |command: &Command| !matches!(command.name, "get" | "mget" | "exists");
        let is_read_across_groups = kind == CallKind::LongRead
            && self.store.is_distributed()
            && !request.has_command(commands, may_read_pages)
            && request.names_other_groups(commands, &self.store);
        let response = if is_read_across_groups {
            Box::pin(self.store.read_across_groups(&*self.executor, &request.home, request)).await?
        } else {
            self.store.call_home(&*self.executor, &request.home, request, kind).await?
        };
        if response.outcome == Outcome::RepliesLost {
            Err(StoreError::outcome_unknown())
        } else {
            Ok(response)
        }
    }

    /// `XREAD` with the option `BLOCK` only reads. So it runs like any read, and runs again after each change.
    async fn read_or_wait(&self, mut request: Arc<Request>) -> Result<Response, StoreError> {
        let waits = &self.executor.waits;
        let began = Instant::now();
        let mut registration = waits.register(request.clone());
        let mut deadline = None;
        loop {
            let unblocked = *registration.unblocked.borrow_and_update();
            if let Some(error) = unblocked.and_then(Unblock::error) {
                return Ok(request.single_reply(&error));
            }
            // After its deadline, the command runs one last time. So a timeout is a linearizable read too.
            let is_last = unblocked.is_some() || deadline.is_some_and(|deadline| deadline <= Instant::now());
            let mut response = self.send(&request, CallKind::LongRead).await?;
            let Some(blocked) = response.blocked.take().filter(|_| !is_last) else { return Ok(response) };
            let BlockedRead { rows, at, timeout, repeat_as } = *blocked;
            deadline = timeout.and_then(|timeout| began.checked_add(timeout));
            Arc::make_mut(&mut request).resume_at = Some(Bytes::new());
            if let Some(words) = repeat_as
                && let Some(command) = Arc::make_mut(&mut request).commands.first_mut()
            {
                command.words = words;
            }
            waits.mark_blocked(request.number);
            tokio::select! {
                () = self.store.executors().wait_for_change(&rows, at, deadline) => {}
                _ = registration.unblocked.changed() => {}
            }
        }
    }
}
