//! Lets a batch see the writes of the earlier batches of its lane, before they have committed (ADR 117).
//!
//! The read set of the batch names these *predecessors*. So the state machine rejects it unless they have committed.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use elastickv_fsm::{EmptyKey, ReadSet, ReadSetBuilder, merge_spans};
use elastickv_sys::safety_rules::SafetyRule;
use elastickv_txn::{ReadFailure, TimestampedView};
use elastickv_types::{KeySpan, RequestId};

use super::Row;
use crate::groups::Group;

/// A batch of one group, whose commit has begun.
#[derive(derive_more::Debug)]
#[debug("UncommittedBatch({request})")]
pub(crate) struct UncommittedBatch {
    pub request: RequestId,
    pub reads: Option<ReadSet>,
    /// `None` is a deletion.
    pub rows: BTreeMap<Bytes, Option<Row>>,
}

/// The batches whose writes are missing in a snapshot, oldest first.
#[derive(Default)]
pub(super) struct Predecessors {
    batches: Vec<Arc<UncommittedBatch>>,
    were_seen: Cell<bool>,
}

impl Predecessors {
    /// Returns `None` if the view shows that one of the batches has a conflict. Its writes and the view together are a
    /// state that has never existed, such as the root of one collection with the pages of another. No job may see that.
    pub fn missing_in(
        view: &TimestampedView,
        group: &Group,
        batches: Vec<Arc<UncommittedBatch>>,
    ) -> Result<Option<Self>, ReadFailure> {
        let mut known = HashMap::new();
        let mut commit_ts = |request| match known.get(&request) {
            Some(found) => Ok(*found),
            None => group.commit_ts_in(view, &request).inspect(|found| _ = known.insert(request, *found)),
        };
        let mut missing = Vec::<Arc<UncommittedBatch>>::new();
        for batch in batches {
            if commit_ts(batch.request)?.is_some() {
                missing.clear();
                continue;
            }
            let mut all_reads = Vec::from_iter(batch.reads.clone());
            for predecessor in batch.reads.iter().flat_map(ReadSet::predecessors) {
                match commit_ts(predecessor.request)? {
                    Some(at) => all_reads.push(predecessor.reads(at)),
                    None if missing.iter().any(|earlier| earlier.request == predecessor.request) => {}
                    None => return Ok(None),
                }
            }
            for reads in &all_reads {
                if group.has_changed_in(view, reads)? {
                    return Ok(None);
                }
            }
            missing.push(batch);
        }
        Ok(Some(Self { batches: missing, were_seen: Cell::new(false) }))
    }

    /// Whether the results of the transaction may depend on an uncommitted write.
    pub fn were_seen(&self) -> bool {
        self.were_seen.get()
    }

    /// The newest state of a key, or `None` if no predecessor has written it.
    pub fn get(&self, key: &Bytes) -> Option<Option<Row>> {
        self.batches
            .iter()
            .rev()
            .find_map(|batch| batch.rows.get(key).cloned())
            .inspect(|_| self.were_seen.set(true))
    }

    /// The writes in a span, oldest batch first.
    pub fn rows_in<'a>(&'a self, span: KeySpan<'a>) -> impl Iterator<Item = (&'a Bytes, &'a Option<Row>)> {
        let bounds = (Bound::Included(span.start), Bound::Excluded(span.end));
        let rows = self.batches.iter().flat_map(move |batch| batch.rows.range::<[u8], _>(bounds));
        rows.inspect(|_| self.were_seen.set(true))
    }

    pub fn is_empty(&self) -> bool {
        self.batches.is_empty()
    }

    /// Adds what a transaction has read to its read set. A key of a predecessor is listed with that predecessor, and is
    /// cut out of the spans.
    pub fn record<'a>(
        &'a self,
        keys: impl Iterator<Item = &'a Bytes>,
        spans: Vec<KeySpan<'a>>,
        reads: &mut ReadSetBuilder,
    ) -> Result<(), EmptyKey> {
        let mut inherited = BTreeSet::new();
        for key in keys {
            if self.batches.iter().any(|batch| batch.rows.contains_key(key)) {
                inherited.insert(key);
            } else {
                reads.key(key)?;
            }
        }
        for span in merge_spans(spans) {
            let mut start = span.start.to_vec();
            for key in BTreeSet::from_iter(self.rows_in(span).map(|(key, _)| key)) {
                reads.spans(vec![KeySpan { start: &start, end: key }]);
                start = [key, &[0][..]].concat();
                inherited.insert(key);
            }
            reads.spans(vec![KeySpan { start: &start, end: span.end }]);
        }
        if SafetyRule::CommitsAfterPredecessors.is_disabled() {
            return Ok(());
        }
        for (age, batch) in self.batches.iter().rev().enumerate() {
            let keys = Vec::from_iter(inherited.extract_if(.., |key| batch.rows.contains_key(*key)).cloned());
            // The newest batch stands for all, because it has named its own predecessor.
            if age == 0 || !keys.is_empty() {
                reads.predecessor(batch.request, &keys)?;
            }
        }
        Ok(())
    }
}
