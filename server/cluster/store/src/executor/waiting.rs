//! The jobs of a lane that wait for a change of a key.
//!
//! Writers do not notify the lane. Instead, the lane compares the applied state of its group with the state that it saw
//! last. It therefore also notices the writes of other lanes and other protocols.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use elastickv_fsm::{CrossGroupTransactions, Ownership};
use elastickv_types::{LogIndex, Term, Timestamp};
use tokio::time::Instant;

use super::job::{AwaitedKeys, JobNumber, Wait};
use super::queued_job::QueuedJob;
use crate::groups::Group;

#[derive(Default)]
pub(super) struct WaitingJobs {
    jobs: BTreeMap<JobNumber, (QueuedJob, Wait)>,
    by_key: AwaitedKeys,
    by_deadline: BTreeSet<(Instant, JobNumber)>,
}

impl WaitingJobs {
    pub fn is_empty(&self) -> bool {
        self.jobs.is_empty()
    }

    pub fn awaited(&self) -> &AwaitedKeys {
        &self.by_key
    }

    pub fn is_awaited(&self, key: &Bytes) -> bool {
        self.by_key.contains_key(key)
    }

    pub fn insert(&mut self, queued: QueuedJob, wait: Wait) {
        let number = queued.number;
        for key in &wait.keys {
            self.by_key.entry(key.clone()).or_default().insert(number);
        }
        self.by_deadline.extend(wait.until.map(|deadline| (deadline, number)));
        self.jobs.insert(number, (queued, wait));
    }

    pub fn remove(&mut self, number: JobNumber) -> Option<QueuedJob> {
        let (queued, Wait { keys, until }) = self.jobs.remove(&number)?;
        for key in keys {
            if self.by_key.get_mut(&key).is_some_and(|waiting| waiting.remove(&number) && waiting.is_empty())
            {
                self.by_key.remove(&key);
            }
        }
        if let Some(deadline) = until {
            self.by_deadline.remove(&(deadline, number));
        }
        Some(queued)
    }

    pub fn remove_if(&mut self, matches: impl Fn(&QueuedJob) -> bool) -> Vec<QueuedJob> {
        let found = self.jobs.values().filter(|(queued, _)| matches(queued));
        let numbers: Vec<_> = found.map(|(queued, _)| queued.number).collect();
        numbers.into_iter().filter_map(|number| self.remove(number)).collect()
    }

    /// The oldest job that waits for the key, starting at the number `from`.
    pub fn next_waiting_for(&self, key: &Bytes, from: JobNumber) -> Option<&QueuedJob> {
        self.jobs.get(self.by_key.get(key)?.range(from..).next()?).map(|(queued, _)| queued)
    }

    pub fn next_deadline(&self) -> Option<Instant> {
        self.by_deadline.first().map(|(deadline, _)| *deadline)
    }

    pub fn pop_expired(&mut self, now: Instant) -> Option<QueuedJob> {
        let (_, number) = self.by_deadline.first().filter(|(deadline, _)| *deadline <= now)?;
        self.remove(*number)
    }
}

/// The applied state of a group at one moment. Two of them show the changes in between, from any source.
pub(super) struct SeenState {
    pub next_index: LogIndex,
    term: Option<Term>,
    last_commit_ts: Timestamp,
    ownership: Arc<Ownership>,
    transactions: Arc<CrossGroupTransactions>,
}

impl SeenState {
    pub fn of(group: &Group) -> Self {
        let next_index = group.handle().applied_end();
        let term = group.handle().leading_term();
        group.handle().with_state(|state| Self {
            next_index,
            term,
            last_commit_ts: state.last_commit_ts,
            ownership: state.ownership.clone(),
            transactions: state.transactions.clone(),
        })
    }

    /// Returns `None` if the changes are unknown, or if the jobs may belong to another leader now.
    pub fn changes_since(&self, earlier: &Self, group: &Group) -> Option<Vec<Bytes>> {
        if self.term != earlier.term || !Arc::ptr_eq(&self.ownership, &earlier.ownership) {
            return None;
        }
        let mut keys = if self.last_commit_ts == earlier.last_commit_ts {
            Vec::new()
        } else {
            group.handle().recent_changes().keys_after(earlier.last_commit_ts, usize::MAX)?
        };
        // A transaction that was already prepared can commit below the last timestamp.
        let ended = earlier
            .transactions
            .prepared
            .iter()
            .filter(|(id, _)| !self.transactions.prepared.contains_key(id));
        keys.extend(ended.flat_map(|(_, ended)| ended.writes.iter().cloned()));
        Some(keys)
    }
}
