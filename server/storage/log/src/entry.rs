use bytes::Bytes;
use elastickv_types::{FullNodeId, LogId, Term};

/// One log entry. The payload is opaque and never appears in debug output.
#[derive(Clone, PartialEq, Eq, derive_more::Debug)]
#[debug("LogEntry({id}, {} bytes)", payload.len())]
pub struct LogEntry {
    pub id: LogId,
    pub payload: Bytes,
}

impl LogEntry {
    pub fn new(id: LogId, payload: impl Into<Bytes>) -> Self {
        Self { id, payload: payload.into() }
    }
}

/// A Raft vote. `committed` is true if the candidate `voted_for` is known to be the leader of `term`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Vote {
    pub term: Term,
    pub voted_for: Option<FullNodeId>,
    pub committed: bool,
}
