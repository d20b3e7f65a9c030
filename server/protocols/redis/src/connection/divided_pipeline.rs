//! Divides the pipeline of a Cluster client by group, so that it needs no two-phase commit (ADR 97).
//!
//! The parts run in parallel. A leader may answer only the first commands of its part. The next *round* divides the rest
//! again, with the current catalog. So the commands of one slot keep their order, and none runs twice.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use elastickv_store::CallKind;
use elastickv_sys::safety_rules::SafetyRule;
use elastickv_types::GroupId;
use futures_util::future::join_all;
use tokio::time::Instant;

use super::dispatch::unless_disconnected;
use super::requests::call_kind;
use super::session::UnknownOutcome;
use super::socket::Transport;
use super::{Connection, Disconnect};
use crate::context::Command;
use crate::executor::{Invocation, Request, RequestKind};
use crate::slots::slot_of;
use crate::storage::partition;

/// If this much waits for an earlier reply, a round runs only the part that has that reply.
const MAX_EARLY_REPLY_BYTES: usize = 1 << 20;
/// Each part can have a large reply.
const MAX_PARTS: usize = 4;

/// The replies of the first commands of the pipeline, as far as they have arrived.
type EarlyReplies = VecDeque<Option<Bytes>>;

/// Scripts, `SORT` and `GEORADIUS` can use keys that the command does not name.
fn only_slot(command: &Command, words: &[Bytes]) -> Option<u16> {
    let has_hidden_keys =
        command.runs_code() || ["sort", "georadius"].iter().any(|name| command.name.starts_with(name));
    let keys = command.keys.select(words).filter(|_| !has_hidden_keys)?;
    let mut slots = keys.iter().map(|key| slot_of(key));
    slots.next().filter(|first| slots.all(|slot| slot == *first))
}

impl<S: Transport> Connection<S> {
    /// The groups of the first commands, up to one that is not limited to a slot.
    fn groups_of_commands(&self) -> impl Iterator<Item = GroupId> {
        let catalog = self.session.store().groups().catalog();
        let slots = self.pipeline.commands.iter().map_while(|(command, words)| only_slot(command, words));
        slots.map(move |slot| catalog.range_of(&partition(self.session.database, slot)).group)
    }

    /// How many of the first commands to divide. Zero if they are all in one group.
    pub(super) fn divisible_commands(&self, limit: usize) -> usize {
        let may_reorder =
            self.session.client.origin.is_cluster_port || SafetyRule::PipelineOrder.is_disabled();
        if !may_reorder || self.pipeline.commands.len() < 2 {
            return 0;
        }
        let groups = Vec::from_iter(self.groups_of_commands().take(limit));
        if groups.iter().min() == groups.iter().max() { 0 } else { groups.len() }
    }

    /// Answers the first `count` commands, and returns their number.
    pub(super) async fn execute_by_group(&mut self, count: usize) -> Result<usize, Disconnect> {
        let mut replies = EarlyReplies::from(vec![None; count]);
        let mut part_limit = count;
        while !replies.is_empty() {
            let began = Instant::now();
            let parts = self.next_parts(&replies);
            part_limit = 2 * self.run_round(&parts, part_limit, &mut replies).await?;
            let ready =
                Vec::from_iter(std::iter::from_fn(|| replies.pop_front_if(|reply| reply.is_some())?));
            (self.session.service.settings.record_latency)(self.pipeline.first_name(), began.elapsed());
            self.answer_first_commands(&ready, began.elapsed(), false);
            self.session.access.expire_identity();
            self.check_memory()?;
            self.apply_backpressure().await?;
        }
        Ok(count)
    }

    /// The positions of the commands in each part.
    fn next_parts(&self, replies: &EarlyReplies) -> Vec<Vec<usize>> {
        let mut by_group = BTreeMap::<_, Vec<usize>>::new();
        for (position, (reply, group)) in replies.iter().zip(self.groups_of_commands()).enumerate() {
            if reply.is_none() {
                by_group.entry(group).or_default().push(position);
            }
        }
        let mut parts = Vec::from_iter(by_group.into_values());
        parts.sort();
        let early_bytes: usize = replies.iter().flatten().map(Bytes::len).sum();
        parts.truncate(if early_bytes > MAX_EARLY_REPLY_BYTES { 1 } else { MAX_PARTS });

        parts
    }

    /// Sends up to `limit` commands of each part. An error answers the whole part. Returns the most replies of a part.
    async fn run_round(
        &mut self,
        parts: &[Vec<usize>],
        limit: usize,
        replies: &mut EarlyReplies,
    ) -> Result<usize, Disconnect> {
        let service = self.session.service.clone();
        let requests =
            Vec::from_iter(parts.iter().map(|part| self.request_for(part.get(..limit).unwrap_or(part))));
        let only_reads = requests.iter().all(|(_, kind)| *kind == CallKind::LongRead);
        let calls = join_all(requests.into_iter().map(|(request, kind)| service.call_leader(request, kind)));
        let responses = if only_reads {
            unless_disconnected(&mut self.socket, &self.session.client, &mut self.next_probe, calls).await?
        } else {
            calls.await
        };
        let mut most = 0;
        for (part, response) in parts.iter().zip(responses) {
            let answered = match response {
                Ok(response) if response.replies.is_empty() => return Err(UnknownOutcome.into()),
                Ok(response) => response.replies,
                Err(error) => vec![self.session.encode_store_error(&error)?; part.len()],
            };
            most = most.max(answered.len());
            for (position, reply) in part.iter().zip(answered) {
                if let Some(place) = replies.get_mut(*position) {
                    *place = Some(self.session.client.memory.account().attach(reply));
                }
            }
        }
        Ok(most)
    }

    /// The parts of a round have different homes, so their stored responses do not replace each other.
    fn request_for(&mut self, part: &[usize]) -> (Request, CallKind) {
        let database = self.session.database.into();
        let chosen = part.iter().filter_map(|position| self.pipeline.commands.get(*position));
        let kind = call_kind(chosen.clone().map(|(command, _)| *command));
        let commands = chosen.map(|(_, words)| Invocation { database, words: words.clone() }).collect();
        (Request { commands, ..self.session.new_request(RequestKind::Pipeline) }, kind)
    }
}
