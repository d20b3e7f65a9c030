//! The recorded writes of a run.

use std::time::Instant;

use bytes::Bytes;

use super::{WriteKind, WriterId};

/// The outcome of a write, as its client knows it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum RequestOutcome {
    Acknowledged,
    /// The write had no effect. Contains the reason.
    Refused(String),
    /// The write may have taken effect, or may take effect later. Contains the reason.
    Unknown(String),
}

#[derive(Clone, Debug)]
pub struct TimedCall {
    pub begun: Instant,
    pub ended: Instant,
    pub outcome: RequestOutcome,
}

impl AsRef<TimedCall> for TimedCall {
    fn as_ref(&self) -> &TimedCall {
        self
    }
}

#[derive(Clone, Debug)]
pub struct WriteOperation {
    pub writer: WriterId,
    pub key: Bytes,
    pub change: WriteKind,
    pub call: TimedCall,
}

impl AsRef<TimedCall> for WriteOperation {
    fn as_ref(&self) -> &TimedCall {
        &self.call
    }
}

/// All writes of a run. The writes of each key are in the order in which they were requested.
#[derive(Clone, Debug)]
pub struct WriteHistory {
    operations: Vec<WriteOperation>,
    pub(crate) value_bytes: usize,
}

impl WriteHistory {
    pub fn new(operations: Vec<WriteOperation>, value_bytes: usize) -> Self {
        Self { operations, value_bytes }
    }

    pub fn operations(&self) -> &[WriteOperation] {
        &self.operations
    }

    pub fn acknowledged(&self) -> usize {
        self.operations
            .iter()
            .filter(|operation| operation.call.outcome == RequestOutcome::Acknowledged)
            .count()
    }
}
