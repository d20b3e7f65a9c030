//! Sends the commits of transactions to a participant in batches (ADR 58).
//!
//! The client already has its answer at this point. If each commit had its own call and its own round of replication,
//! this work would delay the next transaction. But the keys stay locked until the participant knows the commit. So
//! batches stop while requests wait for such keys.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use elastickv_sys::task;
use elastickv_types::{GroupId, Timestamp, TransactionId};
use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::sleep;

use crate::{Group, GroupProcedure, Store, StoreError};

/// The pause after a batch. If no commit arrives during the pause, the next commit is sent at once.
const BATCH_INTERVAL: Duration = Duration::from_millis(10);
/// Batches stop for this long if a request has waited for a prepared transaction, or if a batch has failed.
pub(super) const SUSPENSION: Duration = Duration::from_secs(1);

type Commit = (TransactionId, Timestamp);
/// Each sender gets a message when its commit is settled. The sender is dropped if the batch fails or batches stop.
type Batch = (Vec<Commit>, Vec<oneshot::Sender<()>>);

/// Returns whether a request has recently waited for a prepared transaction.
pub(super) struct SettleBatch;

impl GroupProcedure for SettleBatch {
    const NAME: &'static str = "transaction.settle-batch";
    type Request = Vec<Commit>;
    type Response = bool;

    async fn execute(
        &self,
        _: &Store,
        group: &Arc<Group>,
        commits: &Vec<Commit>,
    ) -> Result<bool, StoreError> {
        let results =
            join_all(commits.iter().map(|&(id, commit_ts)| group.settle(id, Some(commit_ts)))).await;
        results.into_iter().collect::<Result<(), _>>()?;
        Ok(group.had_lock_wait_within(SUSPENSION))
    }
}

/// The next batch for each participant, or `None` while its batches are suspended. Each entry has a task that sends
/// its batches and finally removes the entry.
#[derive(Clone, Default, Debug)]
pub(crate) struct OutcomeBatches(Arc<Mutex<HashMap<GroupId, Option<Batch>>>>);

impl OutcomeBatches {
    pub(super) fn is_suspended(&self, participant: GroupId) -> bool {
        self.0.lock().get(&participant).is_some_and(Option::is_none)
    }

    /// Returns whether the commit is settled. If it is not, the caller must send it alone.
    async fn add<F>(
        &self,
        participant: GroupId,
        commit: Commit,
        send: impl Fn(Vec<Commit>) -> F + Send + 'static,
    ) -> bool
    where
        F: Future<Output = Result<bool, StoreError>> + Send + 'static,
    {
        let (done, settled) = oneshot::channel();
        {
            let mut batches = self.0.lock();
            let entry = batches.entry(participant).or_insert_with(|| {
                task::spawn(self.clone().send_batches(participant, send));
                Some(Batch::default())
            });
            let Some((commits, senders)) = entry else { return false };
            commits.push(commit);
            senders.push(done);
        }
        settled.await.is_ok()
    }

    async fn send_batches<F>(self, participant: GroupId, send: impl Fn(Vec<Commit>) -> F)
    where
        F: Future<Output = Result<bool, StoreError>>,
    {
        while let Some((commits, senders)) = self.take_or_remove(participant) {
            let is_contended = send(commits).await;
            for sender in senders.into_iter().filter(|_| is_contended.is_ok()) {
                let _ = sender.send(());
            }
            if let Ok(false) = is_contended {
                sleep(BATCH_INTERVAL).await;
            } else {
                self.0.lock().insert(participant, None);
                sleep(SUSPENSION).await;
            }
        }
    }

    fn take_or_remove(&self, participant: GroupId) -> Option<Batch> {
        let mut batches = self.0.lock();
        let batch = batches.remove(&participant)?.filter(|(commits, _)| !commits.is_empty())?;
        batches.insert(participant, Some(Batch::default()));
        Some(batch)
    }
}

impl Store {
    /// Returns whether the commit is settled. If it is not, the caller must send it alone.
    pub(super) async fn settle_in_batch(&self, participant: GroupId, commit: Commit) -> bool {
        let store = self.clone();
        let send = move |commits| {
            let store = store.clone();
            async move { store.call_group(&SettleBatch, participant, &commits, store.request_timeout()).await }
        };
        self.outcome_batches.add(participant, commit, send).await
    }
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use tokio::time::{Instant, sleep_until};

    use super::*;

    /// The time of a batch in ms, and its size.
    type SentBatch = (u128, usize);

    /// Adds a commit at each of these times in ms. Returns the batches, and whether each commit was settled.
    async fn run(
        times: &[u64],
        response: fn(u128) -> Result<bool, StoreError>,
    ) -> (Vec<SentBatch>, Vec<bool>) {
        let (batches, sent, start) =
            (OutcomeBatches::default(), Arc::new(Mutex::new(Vec::new())), Instant::now());
        let add = async |time: &u64| {
            sleep_until(start + Duration::from_millis(*time)).await;
            let sent = sent.clone();
            let send = move |commits: Vec<Commit>| {
                sent.lock().push((start.elapsed().as_millis(), commits.len()));
                ready(response(start.elapsed().as_millis()))
            };
            batches.add(GroupId::CONTROL, (TransactionId::new(*time), Timestamp::ZERO), send).await
        };
        let settled = join_all(times.iter().map(add)).await;
        sleep(2 * SUSPENSION).await;
        assert!(batches.0.lock().is_empty(), "an idle participant needs no task");
        (sent.lock().clone(), settled)
    }

    #[tokio::test(start_paused = true)]
    async fn only_frequent_commits_are_delayed() {
        let (batches, settled) = run(&[0, 1, 5, 9, 15, 50], |_| Ok(false)).await;
        assert_eq!(batches, [(0, 1), (10, 3), (20, 1), (50, 1)]);
        assert_eq!(settled, [true; 6]);
    }

    #[tokio::test(start_paused = true)]
    async fn batches_stop_while_requests_wait_for_locks() {
        let (batches, settled) = run(&[0, 1, 999, 1001, 1002], |time| Ok(time == 0)).await;
        assert_eq!(batches, [(0, 1), (1001, 1), (1011, 1)]);
        assert_eq!(settled, [true, false, false, true, true]);
    }

    #[tokio::test(start_paused = true)]
    async fn the_commits_of_a_failed_batch_are_not_settled() {
        let (batches, settled) =
            run(&[0, 1, 2, 11], |time| (time == 0).then_some(false).ok_or(StoreError::NoLeader)).await;
        assert_eq!(batches, [(0, 1), (10, 2)]);
        assert_eq!(settled, [true, false, false, false]);
    }
}
