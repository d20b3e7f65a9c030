//! Requests that wait for a key, such as `BLPOP`.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use bytes::Bytes;
use tokio::time::Instant;

use super::writer::Job;
use crate::storage::KeyType;

/// Jobs are numbered in the order of their arrival. Waiting jobs are served in that order.
pub type JobNumber = u64;

#[derive(derive_more::Debug)]
#[debug("BlockedJob({job:?})")]
pub struct BlockedJob {
    pub job: Job,
    /// Keys of root rows.
    pub keys: Vec<Bytes>,
    pub key_type: Option<KeyType>,
}

#[derive(Default, derive_more::Debug)]
#[debug("BlockedJobs({})", jobs.len())]
pub struct BlockedJobs {
    jobs: BTreeMap<JobNumber, BlockedJob>,
    by_key: HashMap<Bytes, BTreeSet<JobNumber>>,
    by_deadline: BTreeSet<(Instant, JobNumber)>,
}

impl BlockedJobs {
    pub fn len(&self) -> usize {
        self.jobs.len()
    }

    pub fn insert(&mut self, blocked: BlockedJob) {
        let number = blocked.job.number;
        for key in &blocked.keys {
            self.by_key.entry(key.clone()).or_default().insert(number);
        }
        self.by_deadline.extend(blocked.job.deadline.map(|deadline| (deadline, number)));
        self.jobs.insert(number, blocked);
    }

    pub fn remove(&mut self, number: JobNumber) -> Option<Job> {
        let BlockedJob { job, keys, .. } = self.jobs.remove(&number)?;
        for key in keys {
            if self.by_key.get_mut(&key).is_some_and(|waiting| waiting.remove(&number) && waiting.is_empty())
            {
                self.by_key.remove(&key);
            }
        }
        if let Some(deadline) = job.deadline {
            self.by_deadline.remove(&(deadline, number));
        }
        Some(job)
    }

    /// Removes the matching jobs, oldest first.
    pub fn remove_if(&mut self, matches: impl Fn(&Job) -> bool) -> Vec<Job> {
        let found = self.jobs.values().filter(|blocked| matches(&blocked.job));
        let numbers: Vec<_> = found.map(|blocked| blocked.job.number).collect();
        numbers.into_iter().filter_map(|number| self.remove(number)).collect()
    }

    /// The oldest job that waits for the key, starting at the number `from`.
    pub fn next_waiting_for(&self, key: &Bytes, from: JobNumber) -> Option<&BlockedJob> {
        self.jobs.get(self.by_key.get(key)?.range(from..).next()?)
    }

    pub fn next_deadline(&self) -> Option<Instant> {
        self.by_deadline.first().map(|(deadline, _)| *deadline)
    }

    pub fn pop_expired(&mut self, now: Instant) -> Option<Job> {
        let (_, number) = self.by_deadline.first().filter(|(deadline, _)| *deadline <= now)?;
        self.remove(*number)
    }
}
