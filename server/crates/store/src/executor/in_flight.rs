//! The batches of a lane that wait for their commits (ADR 83).
//!
//! The next batch runs meanwhile, on a snapshot that lacks their writes. If it has used one of their keys, its commit
//! would fail with a conflict. So the lane discards such a run, and then stops overlapping its batches for a while.

use std::collections::VecDeque;
use std::pin::pin;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesOrdered, StreamExt};

use super::lane::{Entry, Verdict};
use crate::StoreError;

/// The sorted keys that a batch writes.
pub(super) type WrittenKeys = Arc<[Bytes]>;

#[derive(Default)]
pub(super) struct InFlight {
    commits: FuturesOrdered<BoxFuture<'static, Result<(), StoreError>>>,
    batches: VecDeque<(WrittenKeys, Vec<(Entry, Verdict)>)>,
    /// The results that the lane has not seen yet. A failed batch still has its jobs.
    pub ended: Vec<Result<(), (StoreError, Vec<Entry>)>>,
}

impl InFlight {
    pub fn len(&self) -> usize {
        self.batches.len()
    }

    pub fn written_keys(&self) -> Vec<WrittenKeys> {
        self.batches.iter().map(|(keys, _)| keys.clone()).collect()
    }

    pub fn push(
        &mut self,
        keys: WrittenKeys,
        jobs: Vec<(Entry, Verdict)>,
        commit: impl Future<Output = Result<(), StoreError>> + Send + 'static,
    ) {
        self.commits.push_back(Box::pin(commit));
        self.batches.push_back((keys, jobs));
    }

    /// Waits for the oldest batch, and answers its jobs if it is committed. Returns `None` if there is no batch.
    pub async fn end_next(&mut self) -> Option<()> {
        let (result, (_, jobs)) = (self.commits.next().await?, self.batches.pop_front()?);
        self.ended.push(match result {
            Ok(()) => {
                jobs.into_iter().for_each(|(entry, verdict)| entry.finish_committed(verdict));
                Ok(())
            }
            Err(error) => Err((error, jobs.into_iter().map(|(entry, _)| entry).collect())),
        });
        Some(())
    }

    /// The commits advance only while they are polled.
    pub async fn advance_during<T>(&mut self, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        loop {
            tokio::select! {
                biased;
                Some(()) = self.end_next() => {}
                output = &mut work => return output,
            }
        }
    }
}
