//! Transactions with optimistic concurrency control.
//!
//! A transaction reads at one timestamp, and collects its writes in memory. It commits only if all that it has read is
//! still unchanged. After a conflict, it runs again with a newer timestamp.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use elastickv_proto::v1;
use elastickv_proto::v1::condition::Expected;
use elastickv_sys::backoff::Backoff;
use elastickv_types::{ErrorReason, RequestId, Timestamp};
use futures_util::TryStreamExt;
use parking_lot::Mutex;

use crate::kv::{self, write_plan};
use crate::{Client, Commit, Entry, Error, Event, KeyRange};

/// One run of a transaction. Its reads see its own writes. Writes after the end of the closure are ignored.
#[derive(Clone, derive_more::Debug)]
#[debug("Transaction({start_ts})")]
pub struct Transaction {
    client: Client,
    start_ts: Timestamp,
    effects: Arc<Mutex<Effects>>,
}

#[derive(Default)]
struct Effects {
    read_keys: BTreeSet<Bytes>,
    read_ranges: Vec<v1::KeyRange>,
    conditions: Vec<v1::Condition>,
    /// The last write of each key.
    mutations: BTreeMap<Bytes, v1::Mutation>,
}

#[derive(Clone, Copy, Debug, Default)]
pub struct TransactionOptions {
    /// By default, a transaction is retried after conflicts until the timeout.
    pub max_retries: Option<u32>,
    /// An id from [`Client::new_request_id`]. If the outcome is unknown, run the transaction again with the same id.
    /// It then takes effect at most once, provided that it writes the same keys.
    ///
    /// That run may see the writes of the first one. Its error then says nothing about the first run, and its result
    /// counts only if [`Commit::already_applied`] is false.
    pub request_id: Option<RequestId>,
}

/// The result of [`Client::transaction_with`].
#[derive(Clone, Debug)]
pub struct Committed<T> {
    /// The result of the last run of the closure.
    pub value: T,
    pub start_ts: Timestamp,
    /// `None` if the transaction has no writes and no conditions.
    pub commit: Option<Commit>,
    pub retries: u32,
}

impl Client {
    /// Runs the closure as a serializable transaction, and commits its writes.
    ///
    /// After a conflict with another write, **the closure runs again**. If it returns an error, nothing is written.
    ///
    /// Write the closure as `async |txn| { .. }`, without `move`. It can read the variables around it, but not change
    /// them; return a value instead.
    pub async fn transaction<T, E: From<Error>, F: Future<Output = Result<T, E>>>(
        &self,
        run: impl FnMut(Transaction) -> F,
    ) -> Result<T, E> {
        Ok(self.transaction_with(TransactionOptions::default(), run).await?.value)
    }

    /// Like [`Self::transaction`], with options and with the details of the commit.
    pub async fn transaction_with<T, E: From<Error>, F: Future<Output = Result<T, E>>>(
        &self,
        options: TransactionOptions,
        mut run: impl FnMut(Transaction) -> F,
    ) -> Result<Committed<T>, E> {
        // Each call has its own timeout, so that a slow closure leaves enough time for the commit.
        let all_runs = self.start_timeout();
        let mut backoff = Backoff::new(Duration::from_millis(20), Duration::from_secs(1));
        let mut retries = 0;
        loop {
            let start_ts = self.now().await?;
            let txn = Transaction { client: self.clone(), start_ts, effects: Arc::default() };
            let value = run(txn.clone()).await?;
            let error = match txn.commit(options.request_id.unwrap_or_else(|| self.new_request_id())).await {
                Ok(commit) => return Ok(Committed { value, start_ts, commit, retries }),
                Err(error) => error,
            };
            let needs_new_id =
                error.reason() == Some(ErrorReason::RequestAhead) && options.request_id.is_none();
            let may_succeed = needs_new_id || error.reason() == Some(ErrorReason::Conflict);
            if !may_succeed || options.max_retries == Some(retries) {
                return Err(error.into());
            }
            retries += 1;
            self.report(Event::Conflict { retry: retries });
            if !all_runs.sleep(backoff.next_delay()).await {
                return Err(error.into());
            }
        }
    }
}

impl Transaction {
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Entry>, Error> {
        Ok(self.get_many([key]).await?.pop().flatten())
    }

    /// Reads several keys with one call. The results are in the order of the keys.
    pub async fn get_many(
        &self,
        keys: impl IntoIterator<Item: AsRef<[u8]>>,
    ) -> Result<Vec<Option<Entry>>, Error> {
        let keys: Vec<Bytes> = keys.into_iter().map(|key| Bytes::copy_from_slice(key.as_ref())).collect();
        let stored = self.client.read(self.start_ts, &keys).await?;
        let mut effects = self.effects.lock();
        let entries = keys.into_iter().zip(stored).map(|(key, stored)| match effects.mutations.get(&key) {
            Some(mutation) => written(mutation),
            None => {
                effects.read_keys.insert(key);
                stored
            }
        });
        Ok(entries.collect())
    }

    /// Reads a whole range into memory. A later write to any key of the range is a conflict, even to a new key.
    pub async fn scan(&self, range: KeyRange) -> Result<Vec<Entry>, Error> {
        let pages: Vec<_> = self.client.scan_pages(range.clone(), self.start_ts).try_collect().await?;
        let mut effects = self.effects.lock();
        let stored = pages.into_iter().flat_map(|page| page.entries);
        let mut entries: Vec<_> =
            stored.filter(|entry| !effects.mutations.contains_key(&entry.key)).collect();
        entries.extend(effects.mutations.values().filter(|own| range.contains(&own.key)).filter_map(written));
        entries.sort_by(|one, other| one.key.cmp(&other.key));
        effects.read_ranges.push(range.into());
        Ok(entries)
    }

    pub fn put(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) {
        self.mutate(kv::put(key, value, None));
    }

    /// Writes a value that expires after the time to live.
    pub fn put_with_ttl(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>, ttl: Duration) {
        self.mutate(kv::put(key, value, Some(ttl)));
    }

    pub fn delete(&self, key: impl AsRef<[u8]>) {
        self.mutate(kv::delete(key));
    }

    /// Lets the transaction fail with [`ErrorReason::ConditionFailed`], unless the stored key is in this state.
    pub fn require(&self, key: impl AsRef<[u8]>, expected: Expected) {
        let key = Bytes::copy_from_slice(key.as_ref());
        self.effects.lock().conditions.push(v1::Condition { key, expected: Some(expected) });
    }

    /// Adds a mutation, which replaces an earlier one of the same key.
    pub fn mutate(&self, mutation: v1::Mutation) {
        self.effects.lock().mutations.insert(mutation.key.clone(), mutation);
    }

    async fn commit(self, request_id: RequestId) -> Result<Option<Commit>, Error> {
        let Effects { read_keys, read_ranges, conditions, mutations } =
            std::mem::take(&mut *self.effects.lock());
        if mutations.is_empty() && conditions.is_empty() {
            return Ok(None);
        }
        let request = v1::CommitRequest {
            start_ts: self.start_ts.get(),
            read_keys: read_keys.into_iter().collect(),
            read_ranges,
            conditions,
            mutations: mutations.into_values().collect(),
            request_id: Bytes::copy_from_slice(request_id.as_bytes()),
        };
        self.client.commit(write_plan(), &request).await.map(Some).map_err(settle_by_check)
    }
}

fn written(mutation: &v1::Mutation) -> Option<Entry> {
    match &mutation.change {
        Some(v1::mutation::Change::Put(value)) => Some(Entry::new(mutation.key.clone(), value.clone(), 0, 0)),
        _ => None,
    }
}

/// Ends the doubt about an earlier attempt, if a later one has failed the checks of its reads or its conditions.
///
/// The servers look for the request id first, so no earlier attempt has taken effect. A delayed attempt has the same
/// start timestamp, so it will fail the same check.
pub(crate) fn settle_by_check(error: Error) -> Error {
    match error {
        Error::OutcomeUnknown { later: Some(failure), .. }
            if matches!(failure.reason(), Some(ErrorReason::Conflict | ErrorReason::ConditionFailed)) =>
        {
            Error::Failed { failure, unconnected: Vec::new() }
        }
        error => error,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::samples::{refused, timed_out};

    #[test]
    fn only_a_failed_check_settles_an_earlier_attempt() {
        for reason in ErrorReason::ALL {
            let later = Some(Box::new(refused(*reason)));
            let error = settle_by_check(Error::OutcomeUnknown { failure: Box::new(timed_out("a:1")), later });
            let settles = matches!(reason, ErrorReason::Conflict | ErrorReason::ConditionFailed);
            assert_eq!(error.reason(), settles.then_some(*reason));
        }
    }
}
