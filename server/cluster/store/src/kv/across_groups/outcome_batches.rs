//! Sends the commits of transactions to a group in batches (ADR 77, ADR 59).
//!
//! The client already has its answer at this point. If each commit had its own call and its own round of replication,
//! this work would delay the next transaction. But the keys stay locked until the group knows the commit. So if a
//! request waits for such keys, its node reports *contention* to the coordinator, which then stops batching.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use elastickv_sys::task;
use elastickv_txn::LockWaits;
use elastickv_types::{GroupId, Timestamp, TransactionId};
use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, timeout};

use crate::calls::{Call, Procedure, Router};
use crate::error::StoreError;

/// The pause after a batch. If no commit arrives during the pause, the next commit is sent at once.
const BATCH_INTERVAL: Duration = Duration::from_millis(10);
/// How long a report of contention stops the batches.
const SUSPENSION: Duration = Duration::from_millis(20);

type DecidedCommit = (TransactionId, Timestamp);

#[derive(Default, Debug)]
struct CommitBatch {
    commits: Vec<DecidedCommit>,
    /// Each sender gets a message when its commit is settled. The sender is dropped if the batch fails.
    senders: Vec<oneshot::Sender<()>>,
}

struct SettleBatch;

impl Procedure for SettleBatch {
    const NAME: &'static str = "transaction.settle-commits";
    type Request = Vec<DecidedCommit>;
    type Response = ();

    async fn execute(
        &self,
        Call { group, .. }: Call<'_>,
        commits: &Vec<DecidedCommit>,
    ) -> Result<(), StoreError> {
        let results =
            join_all(commits.iter().map(|&(id, commit_ts)| group.settle(id, Some(commit_ts)))).await;
        Ok(results.into_iter().collect::<Result<(), _>>()?)
    }
}

/// Tells a coordinator that a request waits for one of its transactions.
struct ReportContention(OutcomeBatches);

impl Procedure for ReportContention {
    const NAME: &'static str = "transaction.contention";
    type Request = ();
    type Response = ();

    async fn execute(&self, _: Call<'_>, (): &()) -> Result<(), StoreError> {
        self.0.suspend();
        Ok(())
    }
}

/// Combines the reports of all waiting requests. A lost report only delays the waiting request until the next batch.
async fn report_contention(router: Router, report: Arc<ReportContention>) {
    let mut reported = HashMap::<GroupId, Instant>::new();
    loop {
        let coordinators = router.groups().control().lock_waits().next_coordinators().await;
        reported.retain(|_, at| at.elapsed() < LockWaits::REPORT_INTERVAL);
        for coordinator in coordinators {
            reported.entry(coordinator).or_insert_with(|| {
                let router = router.clone();
                let report = report.clone();
                // A timeout makes the link suspect, so it must be longer than any round trip.
                let limit = router.groups().control().handle().config().election_timeout;
                task::spawn(async move { router.call_group(&*report, coordinator, &(), limit).await });
                Instant::now()
            });
        }
    }
}

#[derive(Clone, Default, Debug)]
pub(super) struct OutcomeBatches {
    /// The next batch for each group. Each entry has a task that sends its batches and finally removes the entry.
    next: Arc<Mutex<HashMap<GroupId, CommitBatch>>>,
    suspended_at: watch::Sender<Option<Instant>>,
}

fn is_recent(suspended_at: &Option<Instant>) -> bool {
    suspended_at.is_some_and(|at| at.elapsed() < SUSPENSION)
}

impl OutcomeBatches {
    pub fn start(router: &Router) -> Self {
        let batches = Self::default();
        let report = Arc::new(ReportContention(batches.clone()));
        router.register(Arc::new(SettleBatch));
        router.register(report.clone());
        router.supervisor().start("contention", report_contention(router.clone(), report));
        batches
    }

    /// Returns whether the commit is settled. If it is not, the caller must send it alone.
    pub async fn settle(&self, router: &Router, group: GroupId, commit: DecidedCommit) -> bool {
        let router = router.clone();
        let send = move |commits| {
            let router = router.clone();
            async move { router.call_group(&SettleBatch, group, &commits, router.request_timeout()).await }
        };
        self.add(group, commit, send).await
    }

    /// Stops batching for a short time, and sends the waiting batches.
    fn suspend(&self) {
        self.suspended_at.send_replace(Some(Instant::now()));
    }

    /// Whether a request has just waited for a transaction that this node coordinates.
    pub(super) fn is_suspended(&self) -> bool {
        is_recent(&self.suspended_at.borrow())
    }

    /// Adds a commit to the next batch of a group, and waits for the result of that batch.
    async fn add<F>(
        &self,
        group: GroupId,
        commit: DecidedCommit,
        send: impl Fn(Vec<DecidedCommit>) -> F + Send + 'static,
    ) -> bool
    where
        F: Future<Output = Result<(), StoreError>> + Send + 'static,
    {
        if self.is_suspended() {
            return false;
        }
        let (done, settled) = oneshot::channel();
        {
            let mut batches = self.next.lock();
            let CommitBatch { commits, senders } = batches.entry(group).or_insert_with(|| {
                task::spawn(self.clone().send_batches(group, send));
                CommitBatch::default()
            });
            commits.push(commit);
            senders.push(done);
        }
        settled.await.is_ok()
    }

    async fn send_batches<F>(self, group: GroupId, send: impl Fn(Vec<DecidedCommit>) -> F)
    where
        F: Future<Output = Result<(), StoreError>>,
    {
        while let Some(CommitBatch { commits, senders }) = self.take_or_remove(group) {
            if send(commits).await.is_ok() {
                for sender in senders {
                    let _ = sender.send(());
                }
            }
            drop(timeout(BATCH_INTERVAL, self.suspended_at.subscribe().wait_for(is_recent)).await);
        }
    }

    fn take_or_remove(&self, group: GroupId) -> Option<CommitBatch> {
        let mut batches = self.next.lock();
        let batch = batches.remove(&group).filter(|batch| !batch.commits.is_empty())?;
        batches.insert(group, CommitBatch::default());
        Some(batch)
    }
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use tokio::time::{sleep, sleep_until};

    use super::*;

    /// The time of a batch in ms, and its size.
    type SentBatch = (u128, usize);

    /// Adds commits and reports contention at these times in ms. Returns the batches, and whether each commit was
    /// settled.
    async fn run(
        commits: &[u64],
        reports: &[u64],
        succeeds: fn(u128) -> bool,
    ) -> (Vec<SentBatch>, Vec<bool>) {
        let batches = OutcomeBatches::default();
        let sent = Arc::new(Mutex::new(Vec::new()));
        let start = Instant::now();
        let add = async |time: &u64| {
            sleep_until(start + Duration::from_millis(*time)).await;
            let sent = sent.clone();
            let send = move |commits: Vec<DecidedCommit>| {
                sent.lock().push((start.elapsed().as_millis(), commits.len()));
                ready(succeeds(start.elapsed().as_millis()).ok_or(StoreError::NoLeader))
            };
            batches.add(GroupId::CONTROL, (TransactionId::new(*time), Timestamp::ZERO), send).await
        };
        let report = async |time: &u64| {
            sleep_until(start + Duration::from_millis(*time)).await;
            batches.suspend();
        };
        let (settled, _) =
            tokio::join!(join_all(commits.iter().map(add)), join_all(reports.iter().map(report)));
        sleep(2 * BATCH_INTERVAL).await;
        assert!(batches.next.lock().is_empty(), "an idle group needs no task");
        (sent.lock().clone(), settled)
    }

    #[tokio::test(start_paused = true)]
    async fn only_frequent_commits_are_delayed() {
        let (batches, settled) = run(&[0, 1, 5, 9, 15, 50], &[], |_| true).await;
        assert_eq!(batches, [(0, 1), (10, 3), (20, 1), (50, 1)]);
        assert_eq!(settled, [true; 6]);
    }

    #[tokio::test(start_paused = true)]
    async fn contention_sends_the_waiting_batch_and_suspends_batches() {
        let (batches, settled) = run(&[0, 1, 2, 4, 22, 24, 25], &[3], |_| true).await;
        assert_eq!(batches, [(0, 1), (3, 2), (24, 1), (34, 1)]);
        assert_eq!(settled, [true, true, true, false, false, true, true]);
    }

    #[tokio::test(start_paused = true)]
    async fn the_commits_of_a_failed_batch_are_not_settled() {
        let (batches, settled) = run(&[0, 1, 2, 11], &[], |time| time != 10).await;
        assert_eq!(batches, [(0, 1), (10, 2), (20, 1)]);
        assert_eq!(settled, [true, false, false, true]);
    }
}
