//! Records the history of clients that use the Redis, DynamoDB or S3 protocol.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard};
use std::time::Instant;

use anyhow::Result;
use elastickv_check::lists::{self, Element, Key, Transaction};
use elastickv_check::registers::{self, RegisterOperation};
use elastickv_check::{ClientCall, CommitOutcome, ElapsedNanos, Findings};

use crate::client::CallError;
use crate::process::locked;
use crate::workload::{RequestOutcome, TimedCall, WorkloadProgress};

/// Lists that are in use at the same time.
pub const SLOTS: usize = 12;
const MAX_LIST_LEN: usize = 48;

/// A key of a transaction, and the element to append to it.
pub type Step = (Key, Option<Element>);
/// The lists that a transaction has read, in the order of its steps.
pub type Lists = Vec<Vec<Element>>;

/// The error of an optimistic transaction that had no effect.
#[derive(Debug, thiserror::Error)]
#[error("conflict")]
pub struct Conflict;

/// `Method` says how a transaction is executed.
#[derive(Debug)]
pub struct History<Method> {
    pub calls: Vec<TimedCall>,
    pub transactions: Vec<Transaction>,
    pub registers: Vec<RegisterOperation>,
    pub committed_appends: BTreeMap<Method, usize>,
}

/// The state that all clients share.
#[derive(Debug)]
pub struct Recorder<Method> {
    pub progress: WorkloadProgress,
    /// When a list gets too long, clients start a new list with the next generation.
    generations: [AtomicU64; SLOTS],
    origin: Instant,
    last_number: AtomicU64,
    history: Mutex<History<Method>>,
}

impl<Method> Default for Recorder<Method> {
    fn default() -> Self {
        let (calls, transactions, registers, committed_appends) = Default::default();
        let history = Mutex::new(History { calls, transactions, registers, committed_appends });
        let (progress, generations, last_number) = Default::default();
        Self { progress, generations, origin: Instant::now(), last_number, history }
    }
}

impl<Method: Ord> Recorder<Method> {
    pub fn history(&self) -> MutexGuard<'_, History<Method>> {
        locked(&self.history)
    }

    pub fn unique_number(&self) -> u64 {
        self.last_number.fetch_add(1, Ordering::Relaxed) + 1
    }

    pub fn current_key(&self, slot: usize) -> Key {
        let generation = self.generations.get(slot).map_or(0, |newest| newest.load(Ordering::Relaxed));
        Key(generation * SLOTS as u64 + slot as u64)
    }

    /// Record an operation that began at `begun` and ends now.
    pub fn record_call<T>(&self, client: u32, begun: Instant, result: &Result<T>) -> ClientCall {
        let ended = Instant::now();
        let (outcome, commit_outcome) = match result {
            Ok(_) => (RequestOutcome::Acknowledged, CommitOutcome::Committed),
            Err(error) if error.is::<Conflict>() => {
                (RequestOutcome::Refused(error.to_string()), CommitOutcome::Aborted)
            }
            Err(error) => {
                let kind =
                    error.downcast_ref().map_or_else(|| error.root_cause().to_string(), CallError::kind);
                (RequestOutcome::Unknown(kind), CommitOutcome::Unknown)
            }
        };
        self.progress.count(&outcome);
        self.history().calls.push(TimedCall { begun, ended, outcome });
        let elapsed = |at: Instant| ElapsedNanos(at.duration_since(self.origin).as_nanos() as u64);
        ClientCall { client, begun: elapsed(begun), ended: elapsed(ended), outcome: commit_outcome }
    }

    pub fn record_transaction(&self, call: ClientCall, method: Method, steps: &[Step], lists: Lists) {
        let reads: Vec<_> = steps.iter().map(|(key, _)| *key).zip(lists).collect();
        for (key, _) in reads.iter().filter(|(_, list)| list.len() >= MAX_LIST_LEN) {
            if let Some(generation) = self.generations.get(key.0 as usize % SLOTS) {
                generation.fetch_max(key.0 / SLOTS as u64 + 1, Ordering::Relaxed);
            }
        }
        let appends: Vec<_> = steps.iter().filter_map(|(key, element)| Some((*key, (*element)?))).collect();
        let mut history = self.history();
        if call.outcome == CommitOutcome::Committed && !appends.is_empty() {
            *history.committed_appends.entry(method).or_default() += 1;
        }
        history.transactions.push(Transaction { call, reads, appends });
    }

    /// Check the history for strict serializability, and print the result.
    pub fn check(&self) -> Findings {
        let History { transactions, registers, .. } = &*self.history();
        let findings = lists::check(transactions).join(registers::check(registers));
        println!("{} transactions, {} register calls: {findings}", transactions.len(), registers.len());
        findings
    }
}
