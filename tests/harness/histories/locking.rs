//! Transfers that use locking transactions and run concurrently with optimistic transactions.
//!
//! Some transactions are rolled back. Other transactions are abandoned, and their locks stay until they expire. If a
//! client finds a locked key, it retries with a new timestamp. If a request gets no response, the client sends the
//! request again and receives the result of the first attempt.

use std::time::Instant;

use elastickv_proto as pb;

use super::bank::Transfer;
use super::history_client::HistoryClient;
use super::retry::CallFailure;
use crate::client::NodeClient;

/// The TTL is short, so that the locks of a running transaction expire during a leader change.
const LOCK_TTL_MS: u64 = 1_500;

#[derive(Clone, Copy, Default, Debug)]
pub struct LockingOutcomes {
    pub committed: usize,
    /// Attempts that found a key locked by another transaction.
    pub locked: usize,
    pub conflicts: usize,
    /// Transactions that were rolled back because their locks had expired.
    pub expired: usize,
    pub rolled_back: usize,
    /// Transactions that were abandoned while their keys were locked.
    pub given_up: usize,
    /// Commits that were wrongly rejected: the transaction had locked all keys, and its locks had not expired.
    pub out_of_turn: usize,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum TransactionEnd {
    Commit,
    RollBack,
    Abandon,
}

impl HistoryClient {
    /// Run one operation. `choice` is a random number below 100.
    pub(super) async fn run_locking(&mut self, choice: u32) {
        match choice {
            0..50 => self.transfer_locked(TransactionEnd::Commit).await,
            50..55 => self.transfer_locked(TransactionEnd::RollBack).await,
            55..58 => self.transfer_locked(TransactionEnd::Abandon).await,
            58..80 => self.transfer().await,
            _ => self.read_snapshot().await,
        }
    }

    async fn transfer_locked(&mut self, end: TransactionEnd) {
        let transfer = self.random_transfer();
        let (begun, mut attempts) = (Instant::now(), 0);
        let result = loop {
            let result = self.try_locked(transfer, end).await;
            if !self.caller.should_retry(result.as_ref().err(), &mut attempts).await {
                break result;
            }
        };
        let call = self.record_call(begun, &result);
        if let Ok(Some(commit)) = result {
            self.record().locking.committed += 1;
            self.record_timestamp(call, commit.commit_ts, commit.already_applied);
        }
    }

    async fn try_locked(
        &mut self,
        transfer: Transfer,
        end: TransactionEnd,
    ) -> Result<Option<pb::CommitResponse>, CallFailure> {
        let (start_ts, _) = self.caller.read(|node| async move { node.timestamps(1).await }).await?;
        let values = self.values_after(transfer, start_ts).await?;
        let mutations = values.map(|(key, value)| pb::Kv { key, value, ..Default::default() });
        self.lock(start_ts, &mutations).await?;
        match end {
            TransactionEnd::Commit => self.commit_locked(start_ts, transfer).await.map(Some),
            TransactionEnd::RollBack => {
                self.caller.write(move |node| async move { node.roll_back(start_ts).await }).await?;
                self.record().locking.rolled_back += 1;
                Ok(None)
            }
            TransactionEnd::Abandon => {
                self.record().locking.given_up += 1;
                Ok(None)
            }
        }
    }

    async fn lock(&mut self, start_ts: u64, mutations: &[pb::Kv]) -> Result<(), CallFailure> {
        let lock =
            |node: NodeClient| async move { node.lock(start_ts, LOCK_TTL_MS, mutations.to_vec()).await };
        let errors = self.caller.write(lock).await?;
        let Some(error) = errors.first() else { return Ok(()) };
        match error.reason.as_str() {
            "KeyLocked" => self.record().locking.locked += 1,
            "Conflict" => self.record().locking.conflicts += 1,
            "TransactionRolledBack" => self.record().locking.expired += 1,
            other => return Err(CallFailure::Refused(other.to_owned())),
        }
        // An earlier PreWrite may still arrive. Roll back, so that its locks do not block other transactions.
        drop(self.caller.current_node().roll_back(start_ts).await);
        Err(CallFailure::Conflict(error.reason.clone()))
    }

    async fn commit_locked(
        &mut self,
        start_ts: u64,
        transfer: Transfer,
    ) -> Result<pb::CommitResponse, CallFailure> {
        let commit =
            move |node: NodeClient| async move { node.commit_locked(start_ts, transfer.keys()).await };
        let response = self.caller.write(commit).await?;
        let Some(error) = response.errors.first() else { return Ok(response) };
        match error.reason.as_str() {
            "TransactionRolledBack" => {
                self.record().locking.expired += 1;
                Err(CallFailure::Conflict(error.reason.clone()))
            }
            "TransactionExpired" => Err(CallFailure::Unknown(error.reason.clone())),
            other => {
                self.record().locking.out_of_turn += 1;
                Err(CallFailure::Refused(other.to_owned()))
            }
        }
    }
}
