//! Finishes the transactions whose coordinator has failed, or could not reach a participant.
//!
//! Each leader checks its transactions regularly. As a participant, it asks for the outcome of old prepared
//! transactions. As a coordinator, it determines the outcome of abandoned staged transactions, and sends recorded
//! outcomes again. It also deletes the records that have been settled everywhere.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use elastickv_sys::safety_rules::SafetyRule;
use elastickv_sys::task::JoinHandle;
use elastickv_sys::{periodic, task};
use elastickv_txn::{ReadFailure, TransactionStatus};
use elastickv_types::{GroupId, TransactionId, millis};
use futures_util::future::{join_all, try_join_all};

use super::CrossGroupCommitter;
use crate::calls::{Call, Procedure};
use crate::error::StoreError;
use crate::groups::Group;

const INTERVAL: Duration = Duration::from_millis(250);

/// Asks the group of the coordinator for the outcome of a transaction.
struct AskStatus;

impl Procedure for AskStatus {
    const NAME: &'static str = "transaction.status";
    type Request = TransactionId;
    type Response = TransactionStatus;

    async fn execute(
        &self,
        Call { group, .. }: Call<'_>,
        id: &TransactionId,
    ) -> Result<TransactionStatus, StoreError> {
        Ok(group.transaction_status(*id).await?)
    }
}

/// Whether a group has prepared a transaction of this coordinator.
struct AwaitsCoordinator;

impl Procedure for AwaitsCoordinator {
    const NAME: &'static str = "transaction.awaits-coordinator";
    type Request = GroupId;
    type Response = bool;

    async fn execute(&self, Call { group, .. }: Call<'_>, coordinator: &GroupId) -> Result<bool, StoreError> {
        let transactions = group.confirmed_transactions().await.map_err(ReadFailure::from)?;
        Ok(transactions.prepared.values().any(|prepared| prepared.coordinator == *coordinator))
    }
}

impl CrossGroupCommitter {
    /// Whether a participant may still need a transaction record of this group. A group without ranges commits no
    /// further transactions. So it may be given up if this returns false.
    pub async fn awaits_coordinator(&self, coordinator: GroupId) -> Result<bool, StoreError> {
        let groups: Vec<_> =
            self.router.groups().catalog().groups_in_use().chain([GroupId::CONTROL]).collect();
        let ask =
            |id| self.router.call_group(&AwaitsCoordinator, id, &coordinator, self.router.request_timeout());
        Ok(try_join_all(groups.into_iter().map(ask)).await?.contains(&true))
    }

    /// Whether a group has no replicas any more. It will never answer.
    pub(super) fn was_given_up(&self, id: GroupId) -> bool {
        self.router.groups().catalog().groups.get(&id).is_some_and(|group| group.replicas.is_empty())
    }

    async fn ask_status(
        &self,
        coordinator: GroupId,
        id: TransactionId,
    ) -> Result<TransactionStatus, StoreError> {
        // All committed transactions of a group are settled before it is given up.
        if self.was_given_up(coordinator) {
            return Ok(TransactionStatus::Aborted);
        }
        self.router.call_group(&AskStatus, coordinator, &id, self.router.request_timeout()).await
    }
}

pub(super) fn start(committer: &CrossGroupCommitter) {
    committer.router.register(Arc::new(AwaitsCoordinator));
    committer.router.register(Arc::new(AskStatus));
    let its_committer = committer.clone();
    committer.router.groups().while_leading("transaction recovery", move |group| {
        recover_transactions(its_committer.clone(), group)
    });
}

/// Runs while this node leads the group.
async fn recover_transactions(committer: CrossGroupCommitter, group: Arc<Group>) {
    // One task for each transaction. So a group without a leader delays only its own transactions.
    let mut tasks = HashMap::<TransactionId, JoinHandle<Result<(), StoreError>>>::new();
    let worker = group.handle().worker("transaction recovery");
    loop {
        periodic::sleep(INTERVAL).await;
        let finished: Vec<_> = tasks.extract_if(|_, task| task.is_finished()).map(|(_, task)| task).collect();
        // While all tasks still run, nothing shows whether they succeed.
        if !finished.is_empty() || tasks.is_empty() {
            for result in join_all(finished).await.into_iter().flatten() {
                worker.record_step(result);
            }
            worker.end_round();
        }
        for id in unfinished(&group) {
            tasks.entry(id).or_insert_with(|| task::spawn(finish(committer.clone(), group.clone(), id)));
        }
        // After a failure, the records are settled and deleted again.
        let ids = std::mem::take(&mut *group.settled.lock());
        if !ids.is_empty() {
            drop(tokio::time::timeout(INTERVAL, group.forget(ids)).await);
        }
    }
}

/// The transactions that have been prepared for a while, and the records that no running task will settle.
fn unfinished(group: &Group) -> Vec<TransactionId> {
    let transactions = group.handle().with_state(|state| state.transactions.clone());
    let recent = group.clock().now().saturating_sub_ms(millis(INTERVAL));
    let prepared =
        transactions.prepared.iter().filter(|(_, prepared)| prepared.at < recent).map(|(id, _)| id);
    let is_abandoned =
        |id: &&TransactionId| !group.is_coordinating(**id) && !group.settled.lock().contains(id);
    prepared.chain(transactions.records.keys().filter(is_abandoned)).copied().collect()
}

/// After a failure, the next check starts this task again.
async fn finish(
    committer: CrossGroupCommitter,
    group: Arc<Group>,
    id: TransactionId,
) -> Result<(), StoreError> {
    let transactions = group.handle().with_state(|state| state.transactions.clone());
    if let Some(record) =
        transactions.records.get(&id).filter(|_| !SafetyRule::TransactionRecord.is_disabled())
    {
        committer.settle_all(&group, id, &record.participants, Some(record.commit_ts)).await;
    }
    if let Some(prepared) = transactions.prepared.get(&id) {
        let status = match transactions.staged.get(&id) {
            Some(_) if group.is_coordinating(id) => return Ok(()),
            Some(staged) => committer.collect_final_votes(id, staged, prepared.earliest_commit()).await,
            None => committer.ask_status(prepared.coordinator, id).await,
        };
        let commit_ts = match status? {
            TransactionStatus::Committed(commit_ts) => Some(commit_ts),
            TransactionStatus::Aborted => None,
            TransactionStatus::Running => return Ok(()),
        };
        group.settle(id, commit_ts).await?;
    }
    Ok(())
}
