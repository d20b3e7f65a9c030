//! Copies log entries between members. Entries with the same id are equal, and so are their predecessors.

use std::iter::successors;
use std::time::Duration;

use bytes::Bytes;
use elastickv_log::{Log, LogEntry};
use elastickv_types::{GroupId, LogId, LogIndex, Term};
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};

use crate::member::Member;
use crate::peer_transport::SharedTransport;

const CALL_TIMEOUT: Duration = Duration::from_secs(5);
const RESPONSE_BYTES: usize = 1 << 20;
const MAX_ENTRIES: usize = 4096;

/// Asks for an entry and its predecessors, back to the index `first`.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct EntriesRequest {
    pub(super) first: LogIndex,
    pub(super) last: LogId,
}

#[derive(Default, derive_more::Debug, Serialize, Deserialize)]
#[debug("EntriesResponse({} entries)", entries.len())]
pub struct EntriesResponse {
    /// From the last entry backwards. The list ends early at a gap, or at the size limit.
    pub(super) entries: Vec<CopiedEntry>,
    /// Whether the group works without the caller.
    pub(super) has_quorum: bool,
}

#[derive(Serialize, Deserialize)]
pub(super) struct CopiedEntry {
    pub id: LogId,
    pub previous: Option<LogId>,
    pub payload: Bytes,
}

impl EntriesRequest {
    /// Asks only whether the group has a quorum.
    pub(super) const NOTHING: Self =
        Self { first: LogIndex::new(1), last: LogId::new(Term::new(0), LogIndex::new(0)) };

    /// `read` returns an entry and the id of its predecessor.
    pub(super) fn answer(self, read: impl Fn(LogId) -> Option<(LogEntry, Option<LogId>)>) -> EntriesResponse {
        let copy = |id: LogId| {
            let (LogEntry { id, payload }, previous) = read(id).filter(|_| id.index >= self.first)?;
            Some(CopiedEntry { id, previous, payload })
        };
        let mut bytes = 0;
        let fits = |entry: &CopiedEntry| {
            let is_first = bytes == 0;
            bytes += entry.payload.len() + 1;
            is_first || bytes <= RESPONSE_BYTES
        };
        let entries = successors(copy(self.last), |entry| copy(entry.previous?));
        EntriesResponse { entries: entries.take(MAX_ENTRIES).take_while(fits).collect(), has_quorum: false }
    }

    pub(crate) fn answer_from(self, log: &Log, has_quorum: bool) -> EntriesResponse {
        let read = |id: LogId| {
            let previous = id.index.get().checked_sub(1).and_then(|index| log.id_at(LogIndex::new(index)));
            // This comes last, so that it also notices a truncation after the line above.
            read_one(log, id.index).filter(|entry| entry.id == id).map(|entry| (entry, previous))
        };
        EntriesResponse { has_quorum, ..self.answer(read) }
    }
}

pub(super) fn read_one(log: &Log, index: LogIndex) -> Option<LogEntry> {
    log.read(index, LogIndex::new(index.get().saturating_add(1)), 0).ok()?.pop()
}

/// Returns the responses of the members that answer.
pub(super) async fn ask(
    transport: &SharedTransport,
    group: GroupId,
    members: impl Iterator<Item = &Member>,
    request: EntriesRequest,
) -> Vec<EntriesResponse> {
    let calls = Vec::from_iter(members.map(|member| transport.entries(group, member, request, CALL_TIMEOUT)));
    join_all(calls).await.into_iter().flatten().collect()
}
