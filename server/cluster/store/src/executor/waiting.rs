//! Jobs and requests that wait for a change of a key.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use elastickv_fsm::{CrossGroupTransactions, Ownership};
use elastickv_types::{LogIndex, Term, Timestamp};
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, select_all};
use tokio::time::{Instant, sleep, timeout_at};

use super::lane::{JobNumber, QueuedJob};
use super::{Batch, Executor, Home, Job, Progress, Wait};
use crate::{Call, CallKind, Group, Procedure, Store, StoreError, Transaction};

/// A request that waits for more keys is not woken. It runs again regularly.
pub const MAX_AWAITED_KEYS: usize = 10_000;
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The pause after a wait that has ended without a change, for example because a range has moved.
const RETRY_PAUSE: Duration = Duration::from_millis(20);

#[derive(Default)]
pub(super) struct WaitingJobs {
    jobs: BTreeMap<JobNumber, (QueuedJob, Wait)>,
    by_key: HashMap<Bytes, BTreeSet<JobNumber>>,
    by_deadline: BTreeSet<(Instant, JobNumber)>,
}

impl WaitingJobs {
    pub fn is_empty(&self) -> bool {
        self.jobs.is_empty()
    }

    pub fn is_awaited(&self, key: &Bytes) -> bool {
        self.by_key.contains_key(key)
    }

    pub fn insert(&mut self, entry: QueuedJob, wait: Wait) {
        let number = entry.number;
        for key in &wait.keys {
            self.by_key.entry(key.clone()).or_default().insert(number);
        }
        self.by_deadline.extend(wait.until.map(|deadline| (deadline, number)));
        self.jobs.insert(number, (entry, wait));
    }

    pub fn remove(&mut self, number: JobNumber) -> Option<QueuedJob> {
        let (entry, Wait { keys, until }) = self.jobs.remove(&number)?;
        for key in keys {
            if self.by_key.get_mut(&key).is_some_and(|waiting| waiting.remove(&number) && waiting.is_empty())
            {
                self.by_key.remove(&key);
            }
        }
        if let Some(deadline) = until {
            self.by_deadline.remove(&(deadline, number));
        }
        Some(entry)
    }

    pub fn remove_if(&mut self, matches: impl Fn(&QueuedJob) -> bool) -> Vec<QueuedJob> {
        let found = self.jobs.values().filter(|(entry, _)| matches(entry));
        let numbers: Vec<_> = found.map(|(entry, _)| entry.number).collect();
        numbers.into_iter().filter_map(|number| self.remove(number)).collect()
    }

    /// The oldest job that waits for the key, starting at the number `from`.
    pub fn next_waiting_for(&self, key: &Bytes, from: JobNumber) -> Option<&QueuedJob> {
        self.jobs.get(self.by_key.get(key)?.range(from..).next()?).map(|(entry, _)| entry)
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
        let (next_index, term) = (group.group().applied_end(), group.group().leading_term());
        group.group().with_state(|state| Self {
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
        let mut keys = match self.last_commit_ts == earlier.last_commit_ts {
            true => Vec::new(),
            false => group.group().recent_changes().keys_after(earlier.last_commit_ts, usize::MAX)?,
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

/// Waits until one of the keys may have changed after a timestamp. Returns false if the group does not serve all keys.
#[derive(Default, Debug)]
pub(crate) struct AwaitChange(OnceLock<Executor>);

struct WaitForChange {
    keys: Vec<Bytes>,
    after: Timestamp,
    time_limit: Duration,
}

impl Job for WaitForChange {
    type Output = bool;

    fn run(&mut self, rows: &Transaction, _: &Batch<'_>) -> Result<Progress<bool>, StoreError> {
        for key in &self.keys {
            if !rows.is_at_home(key) || rows.changed_after(key, self.after)? {
                return Ok(Progress::Declined(rows.is_at_home(key)));
            }
        }
        Ok(Progress::Waiting(Wait { keys: self.keys.clone(), until: None }))
    }

    fn time_limit(&self) -> Duration {
        self.time_limit
    }
}

impl Procedure for AwaitChange {
    const NAME: &'static str = "executor.await-change";
    type Request = (Vec<Bytes>, Timestamp);
    type Response = bool;

    async fn execute(
        &self,
        Call { store, group, .. }: Call<'_>,
        (keys, after): &Self::Request,
    ) -> Result<bool, StoreError> {
        let executor = self.0.get_or_init(|| Executor::new(store.clone(), "key-watcher"));
        let home = Home { group, partition: keys.first().map_or(&[], |key| key) };
        let job = WaitForChange { keys: keys.clone(), after: *after, time_limit: store.request_timeout() };
        Ok(executor.write(home, job).await? == Some(true))
    }
}

impl Store {
    /// Waits until one of the keys has changed after a timestamp, or until a time. The keys can be in any groups. The
    /// wait can also end for other reasons, so the caller must read the keys again.
    pub fn wait_for_change<'a>(
        &'a self,
        keys: &'a [Bytes],
        after: Timestamp,
        until: Option<Instant>,
    ) -> BoxFuture<'a, ()> {
        let wait = async move {
            if keys.is_empty() || keys.len() > MAX_AWAITED_KEYS {
                return sleep(POLL_INTERVAL).await;
            }
            let (catalog, mut by_group) = (self.groups().catalog(), BTreeMap::<_, Vec<_>>::new());
            keys.iter()
                .for_each(|key| by_group.entry(catalog.range_of(key).group).or_default().push(key.clone()));
            let waits = by_group.into_values().map(|keys| {
                Box::pin(async move {
                    let first = keys.first().cloned().unwrap_or_default();
                    self.call_home(&*self.await_change, &first, &(keys, after), CallKind::LongRead).await
                })
            });
            if !matches!(select_all(waits).await.0, Ok(true)) {
                sleep(RETRY_PAUSE).await;
            }
        };
        match until {
            Some(until) => timeout_at(until, wait).map(drop).boxed(),
            None => wait.boxed(),
        }
    }
}
