//! Linearizable reads (the read index of the Raft paper), in batches.
//!
//! Before a leader answers a read, it confirms with a majority that it is still the leader. It then waits until it has
//! applied all entries that were committed at that time. One confirmation serves all reads that arrived before the
//! confirmation started. A read that arrives later waits for the next confirmation.
//!
//! With a *read lease*, a recent answer of a majority counts as the confirmation, so the leader sends no messages. See
//! docs/adr/0040-read-leases.md.

use std::time::Duration;

use elastickv_types::LogId;
use openraft::LinearizerOption;
use openraft::errors::{LinearizableReadError, RaftError};
use tokio::sync::{mpsc, oneshot};

use super::{GroupError, RaftHandle, not_leader};
use crate::convert;

type Waiter = oneshot::Sender<Result<LogId, GroupError>>;

/// The maximum number of queued reads. If the queue is full, new reads wait.
const QUEUE_CAPACITY: usize = 65_536;

#[derive(Clone, Debug)]
pub struct ReadIndex {
    queue: mpsc::Sender<Waiter>,
}

impl ReadIndex {
    pub fn start(raft: RaftHandle, lease: Duration, timeout: Duration) -> Self {
        let (queue, mut waiting) = mpsc::channel::<Waiter>(QUEUE_CAPACITY);
        elastickv_sys::task::spawn(async move {
            let mut round = Vec::new();
            while waiting.recv_many(&mut round, QUEUE_CAPACITY).await > 0 {
                let answer = confirm(&raft, lease, timeout).await;
                for waiter in round.drain(..) {
                    drop(waiter.send(answer.clone()));
                }
            }
        });
        Self { queue }
    }

    /// Confirms the leadership and returns the read index as a log id. The caller may answer its read once that entry
    /// is applied. The term in the log id is the term of the confirmed leader.
    pub async fn confirm(&self) -> Result<LogId, GroupError> {
        let stopped = || GroupError::Stopped("it accepts no more reads".to_owned());
        let (tx, rx) = oneshot::channel();
        self.queue.send(tx).await.map_err(|_| stopped())?;
        rx.await.map_err(|_| stopped())?
    }
}

async fn confirm(raft: &RaftHandle, lease: Duration, timeout: Duration) -> Result<LogId, GroupError> {
    let option = LinearizerOption::new(Some(lease), true).with_wait_timeout(timeout);
    let request = tokio::time::timeout(timeout, raft.get_read_linearizer(option));
    let linearizer = request.await.map_err(|_| GroupError::NoQuorum)?.map_err(|error| match error {
        RaftError::APIError(LinearizableReadError::ForwardToLeader(forward)) => not_leader(&forward),
        RaftError::APIError(LinearizableReadError::QuorumNotEnough(_)) => GroupError::NoQuorum,
        RaftError::Fatal(fatal) => GroupError::Stopped(fatal.to_string()),
    })?;
    Ok(convert::log_id(linearizer.read_log_id().log_id()))
}
