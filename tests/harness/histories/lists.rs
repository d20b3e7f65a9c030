//! Transactions that read lists and append to them.
//!
//! A list is stored in one of two ways:
//!
//! - In one row, whose value contains all elements. An append must read the row first, so two concurrent appends
//!   conflict.
//! - In a range of rows, with one row per element. The commit timestamps define the order. An append writes a new row,
//!   so only the validation of the scanned range can find a conflict. An append without a read is also possible.
//!
//! A list that is too long is replaced by a new one, so that reads stay cheap.

use std::sync::atomic::Ordering;
use std::time::Instant;

use bytes::Bytes;
use elastickv_check::lists::{Element, Key, Transaction};
use elastickv_proto::v1;
use rand::RngExt;

use super::history_client::{HistoryClient, put};
use super::retry::CallFailure;
use crate::client::request_id;

/// Lists that are in use at the same time.
pub(super) const SLOTS: usize = 32;

/// A list is replaced when it has this many elements.
const MAX_LIST_LEN: usize = 48;

/// Rows per page. The number is small, so that long lists need several pages.
const PAGE_SIZE: u32 = 20;

/// Lists per transaction in the final read.
const LISTS_PER_FINAL_READ: usize = 8;

#[derive(Debug, Default)]
struct PlannedTransaction {
    reads: Vec<Key>,
    appends: Vec<(Key, Element)>,
}

/// The lists that a transaction has read.
type ListReads = Vec<(Key, Vec<Element>)>;

fn is_kept_in_rows(key: Key) -> bool {
    key.0 % 2 == 1
}

fn key_of_list(key: Key) -> Bytes {
    format!("list/{:08}", key.0).into()
}

fn range_of_rows(key: Key) -> v1::KeyRange {
    v1::KeyRange { start: format!("row/{:08}/", key.0).into(), end: format!("row/{:08}0", key.0).into() }
}

fn key_of_row(key: Key, element: Element) -> Bytes {
    // The hash spreads new rows over the whole range.
    format!("row/{:08}/{:016x}", key.0, element.0.wrapping_mul(0x9e37_79b9_7f4a_7c15)).into()
}

fn encode(elements: &[Element]) -> Bytes {
    elements.iter().flat_map(|element| element.0.to_be_bytes()).collect()
}

fn decode(value: &[u8]) -> Vec<Element> {
    let (elements, _) = value.as_chunks();
    elements.iter().map(|bytes| Element(u64::from_be_bytes(*bytes))).collect()
}

impl HistoryClient {
    pub(super) async fn transact_on_lists(&mut self) {
        let plan = self.plan_transaction();
        drop(self.execute(plan).await);
    }

    fn plan_transaction(&mut self) -> PlannedTransaction {
        let mut plan = PlannedTransaction::default();
        let first = self.caller.random.random_range(0..SLOTS);
        let distance = self.caller.random.random_range(1..SLOTS / 3);
        for number in 0..self.caller.random.random_range(1..=3) {
            let slot = (first + number * distance) % SLOTS;
            let generation =
                self.shared.generations.get(slot).map_or(0, |counter| counter.load(Ordering::Relaxed));
            let key = Key(generation * SLOTS as u64 + slot as u64);
            let appends = self.caller.random.random_ratio(1, 2);
            if appends {
                plan.appends.push((key, Element(self.unique_number())));
            }
            let is_blind_append = appends && is_kept_in_rows(key) && self.caller.random.random_ratio(1, 3);
            if !is_blind_append {
                plan.reads.push(key);
            }
        }
        plan
    }

    /// Execute and record a transaction, and retry after conflicts. The record of a failed transaction includes
    /// the lists that it read before the error.
    async fn execute(&mut self, plan: PlannedTransaction) -> Result<(), CallFailure> {
        let (begun, mut attempts) = (Instant::now(), 0);
        let (result, reads) = loop {
            let mut reads = Vec::new();
            let result = self.attempt(&plan, &mut reads).await;
            if !self.caller.should_retry(result.as_ref().err(), &mut attempts).await {
                break (result, reads);
            }
        };
        let call = self.record_call(begun, &result);
        self.record().lists.push(Transaction { call, reads, appends: plan.appends });
        if let Some(commit) = result? {
            self.record_timestamp(call, commit.commit_ts, commit.already_applied);
        }
        Ok(())
    }

    async fn attempt(
        &mut self,
        plan: &PlannedTransaction,
        reads: &mut ListReads,
    ) -> Result<Option<v1::CommitResponse>, CallFailure> {
        let start_ts = if plan.reads.is_empty() { 0 } else { self.begin().await? };
        for &key in &plan.reads {
            let list = self.list(key, start_ts).await?;
            if list.len() >= MAX_LIST_LEN {
                self.start_new_list(key);
            }
            reads.push((key, list));
        }
        if plan.appends.is_empty() {
            return Ok(None);
        }
        self.commit(&commit_request(plan, start_ts, reads)).await.map(Some)
    }

    fn start_new_list(&self, key: Key) {
        let (slot, generation) = (key.0 as usize % SLOTS, key.0 / SLOTS as u64);
        if let Some(counter) = self.shared.generations.get(slot) {
            counter.fetch_max(generation + 1, Ordering::Relaxed);
        }
    }

    async fn list(&mut self, key: Key, ts: u64) -> Result<Vec<Element>, CallFailure> {
        if is_kept_in_rows(key) {
            return self.rows(key, ts).await;
        }
        let response = self.read(ts, &[key_of_list(key)]).await?;
        let [result] = response.results.as_slice() else {
            return Err(CallFailure::Refused(format!("{} results for one key", response.results.len())));
        };
        Ok(decode(&result.value))
    }

    async fn rows(&mut self, key: Key, ts: u64) -> Result<Vec<Element>, CallFailure> {
        let range = Some(range_of_rows(key));
        let pairs = self.scan(v1::ScanRequest { ts, range, limit: PAGE_SIZE, ..Default::default() }).await?;
        let mut rows: Vec<_> = pairs.iter().map(|pair| (pair.commit_ts, decode(&pair.value))).collect();
        rows.sort();
        Ok(rows.into_iter().flat_map(|(_, elements)| elements).collect())
    }

    /// Read all lists, including replaced ones.
    pub(super) async fn read_lists(&mut self) -> Result<(), CallFailure> {
        let generations = self.shared.generations.iter().map(|counter| counter.load(Ordering::Relaxed));
        let keys: Vec<_> = (0..)
            .zip(generations)
            .flat_map(|(slot, last)| (0..=last).map(move |generation| Key(generation * SLOTS as u64 + slot)))
            .collect();
        for chunk in keys.chunks(LISTS_PER_FINAL_READ) {
            self.execute(PlannedTransaction { reads: chunk.to_vec(), appends: Vec::new() }).await?;
        }
        Ok(())
    }
}

fn commit_request(
    plan: &PlannedTransaction,
    start_ts: u64,
    reads: &[(Key, Vec<Element>)],
) -> v1::CommitRequest {
    let mutations = plan.appends.iter().map(|&(key, element)| {
        if is_kept_in_rows(key) {
            return put(key_of_row(key, element), encode(&[element]));
        }
        let read = reads.iter().find(|(other, _)| *other == key).map(|(_, list)| list.as_slice());
        put(key_of_list(key), encode(&[read.unwrap_or_default(), &[element]].concat()))
    });
    let (in_rows, in_one_row): (Vec<_>, Vec<_>) = plan.reads.iter().partition(|key| is_kept_in_rows(**key));
    v1::CommitRequest {
        start_ts,
        read_keys: in_one_row.into_iter().map(key_of_list).collect(),
        read_ranges: in_rows.into_iter().map(range_of_rows).collect(),
        mutations: mutations.collect(),
        request_id: request_id(),
        ..Default::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_read_set_contains_reads_but_not_blind_appends() {
        let plan = PlannedTransaction {
            reads: vec![Key(2), Key(3)],
            appends: vec![(Key(2), Element(8)), (Key(3), Element(9)), (Key(5), Element(10))],
        };
        let reads = [(Key(2), vec![Element(7)]), (Key(3), vec![])];
        let request = commit_request(&plan, 11, &reads);
        assert_eq!((request.start_ts, request.read_keys.len(), request.read_ranges.len()), (11, 1, 1));
        let expected = [
            put(key_of_list(Key(2)), encode(&[Element(7), Element(8)])),
            put(key_of_row(Key(3), Element(9)), encode(&[Element(9)])),
            put(key_of_row(Key(5), Element(10)), encode(&[Element(10)])),
        ];
        assert!(request.mutations == expected);
    }
}
