//! Chooses the request results that move with a span, so that a retried write is still applied only once.
//!
//! A result does not name its keys. It belongs to the span if a copied version has the same commit timestamp. Versions
//! at or below the oldest readable timestamp may be gone, so recent results from that time move in any case. A surplus
//! result is harmless.

use std::collections::BTreeMap;

use elastickv_fsm::{Mutations, UnixMillis, Write, request_created_at};
use elastickv_types::{RequestId, Timestamp};

use crate::stored_rows::{StoredRows, StoredRowsError};

/// A move never makes the target forget a request that is younger than this.
const MIN_REMEMBERED_MS: u64 = 10 * 60 * 1000;

fn result_write(request: RequestId, commit_ts: Timestamp) -> Write {
    Write { commit_ts, request_id: Some(request), reads: None, mutations: Mutations::default() }
}

/// The results of an interval of commit timestamps that have not been sent yet.
pub(super) struct RequestResults(BTreeMap<Timestamp, Vec<RequestId>>);

impl RequestResults {
    pub fn read(stored: &StoredRows, after: Timestamp, up_to: Timestamp) -> Result<Self, StoredRowsError> {
        let mut results = BTreeMap::<_, Vec<_>>::new();
        for (request, first) in stored.request_results(|commit_ts| after < commit_ts && commit_ts <= up_to)? {
            results.entry(first.commit_ts).or_default().push(request);
        }
        Ok(Self(results))
    }

    pub fn take(&mut self, commit_ts: Timestamp) -> impl Iterator<Item = Write> {
        self.0.remove(&commit_ts).into_iter().flatten().map(move |request| result_write(request, commit_ts))
    }
}

/// The results at or below the oldest readable timestamp.
pub(super) struct OldResults {
    pub writes: Vec<Write>,
    /// The creation time of the newest request that is not in `writes`.
    pub horizon: Option<UnixMillis>,
}

impl OldResults {
    pub fn read(stored: &StoredRows, oldest: Timestamp, now: Timestamp) -> Result<Self, StoredRowsError> {
        let limit = UnixMillis::new(now.unix_ms()).saturating_sub(MIN_REMEMBERED_MS);
        let mut old = Self { writes: Vec::new(), horizon: None };
        for (request, first) in stored.request_results(|commit_ts| commit_ts <= oldest)? {
            match request_created_at(&request) {
                Some(created) if created <= limit => old.horizon = old.horizon.max(Some(created)),
                _ => old.writes.push(result_write(request, first.commit_ts)),
            }
        }
        Ok(old)
    }
}
