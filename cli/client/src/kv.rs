//! Single reads and writes, and scans.

use std::time::Duration;

use bytes::Bytes;
use elastickv_proto::v1;
use elastickv_types::{ErrorReason, Timestamp};
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt, TryStreamExt};

use crate::call::{CallPlan, CallTarget};
use crate::discovery::DescribedNode;
use crate::{Client, Error, KeyRange, rpc};

/// The servers keep the versions of a scan for a minute after each page. Pages are small, so that a slow reader asks
/// for the next one in time.
const PAGE_ENTRIES: u32 = 1000;

/// A key with its value. `Debug` prints neither, because they may be secret.
#[derive(Clone, PartialEq, Eq, derive_more::Debug)]
pub struct Entry {
    #[debug(skip)]
    pub key: Bytes,
    #[debug(skip)]
    pub value: Bytes,
    /// The version of the value. It is zero if a transaction reads its own write.
    pub commit_ts: Timestamp,
    /// When the value expires, in Unix milliseconds.
    pub expires_ms: Option<u64>,
}

impl Entry {
    pub(crate) fn new(key: Bytes, value: Bytes, commit_ts: u64, expire_at: u64) -> Self {
        let expires_ms = (expire_at > 0).then_some(expire_at);
        Self { key, value, commit_ts: Timestamp::from_u64(commit_ts), expires_ms }
    }
}

/// A part of a scan. It may be empty, even if more pages follow.
#[derive(Clone, Debug, Default)]
pub struct Page {
    pub entries: Vec<Entry>,
    /// The timestamp of the whole scan.
    pub read_ts: Timestamp,
}

/// The result of a write.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Commit {
    pub commit_ts: Timestamp,
    /// The position of the write in the log of its group.
    pub index: u64,
    /// An earlier attempt with the same request id had already taken effect.
    pub already_applied: bool,
}

impl Client {
    /// Returns a timestamp that includes all acknowledged writes.
    pub async fn now(&self) -> Result<Timestamp, Error> {
        let response = self.call(read_plan(), &v1::BeginRequest { at: 0 }, rpc::begin).await?;
        Ok(Timestamp::from_u64(response.message.ts))
    }

    /// Reads the current value of a key. The read is linearizable.
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Entry>, Error> {
        Ok(self.read(Timestamp::ZERO, &[Bytes::copy_from_slice(key.as_ref())]).await?.pop().flatten())
    }

    /// Writes a value. For conditions and expiry, use a [transaction](Self::transaction).
    pub async fn put(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<Commit, Error> {
        self.write(vec![put(key, value, None)]).await
    }

    pub async fn delete(&self, key: impl AsRef<[u8]>) -> Result<Commit, Error> {
        self.write(vec![delete(key)]).await
    }

    /// Applies the mutations atomically.
    pub async fn write(&self, mutations: Vec<v1::Mutation>) -> Result<Commit, Error> {
        let new_id = || Bytes::copy_from_slice(self.new_request_id().as_bytes());
        let request = v1::CommitRequest { mutations, request_id: new_id(), ..Default::default() };
        match self.commit(write_plan(), &request).await {
            Err(error) if error.reason() == Some(ErrorReason::RequestAhead) => {
                self.commit(write_plan(), &v1::CommitRequest { request_id: new_id(), ..request }).await
            }
            result => result,
        }
    }

    /// Reads a range in the order of its keys. All entries are from the time at which the stream is first polled.
    pub fn scan(&self, range: KeyRange) -> BoxStream<'static, Result<Entry, Error>> {
        let pages = self.scan_pages(range, Timestamp::ZERO);
        pages.map_ok(|page| stream::iter(page.entries).map(Ok)).try_flatten().boxed()
    }

    /// Like [`Self::scan`], at a timestamp. Zero means now. To follow later changes, pass [`Page::read_ts`] to
    /// [`Self::watch_after`].
    pub fn scan_pages(&self, range: KeyRange, at: Timestamp) -> BoxStream<'static, Result<Page, Error>> {
        let first = v1::ScanRequest {
            ts: at.get(),
            range: Some(range.into()),
            limit: PAGE_ENTRIES,
            hold: Bytes::copy_from_slice(self.new_request_id().as_bytes()),
            ..Default::default()
        };
        let pages = stream::try_unfold((self.clone(), Some(first)), async |(client, request)| {
            let Some(request) = request else { return Ok(None) };
            let v1::ScanResponse { pairs, next_token: token, ts, .. } =
                client.call(read_plan(), &request, rpc::scan).await?.message;
            let entry = |pair: v1::Pair| Entry::new(pair.key, pair.value, pair.commit_ts, pair.expire_at);
            let page =
                Page { entries: pairs.into_iter().map(entry).collect(), read_ts: Timestamp::from_u64(ts) };
            let next = (!token.is_empty()).then_some(v1::ScanRequest { ts, token, ..request });
            Ok(Some((page, (client, next))))
        });
        pages.boxed()
    }

    /// Reads the keys at one timestamp. Zero means now.
    pub(crate) async fn read(&self, at: Timestamp, keys: &[Bytes]) -> Result<Vec<Option<Entry>>, Error> {
        let mut request = v1::ReadRequest { ts: at.get(), keys: keys.to_vec() };
        let mut entries = Vec::new();
        // A large response contains only the first results.
        while !request.keys.is_empty() {
            let response = self.call(read_plan(), &request, rpc::read).await?.message;
            request.ts = response.ts;
            let answered = request.keys.drain(..response.results.len().clamp(1, request.keys.len()));
            entries.extend(answered.zip(response.results).map(|(key, result)| {
                result.found.then(|| Entry::new(key, result.value, result.commit_ts, result.expire_at))
            }));
        }
        Ok(entries)
    }

    pub(crate) async fn commit(&self, plan: CallPlan, request: &v1::CommitRequest) -> Result<Commit, Error> {
        if self.remaining().is_zero() {
            return Err(Error::DeadlinePassed);
        }
        let response = self.call(plan, request, rpc::commit).await;
        if response.as_ref().is_err_and(|error| error.reason() == Some(ErrorReason::RequestAhead)) {
            // The local clock has jumped. The next id gets the cluster's time again.
            Box::pin(self.discover(|nodes| nodes.iter().any(DescribedNode::is_leader))).await;
        }
        let v1::CommitResponse { commit_ts, index, already_applied } = response?.message;
        Ok(Commit { commit_ts: Timestamp::from_u64(commit_ts), index, already_applied })
    }
}

pub(crate) fn read_plan() -> CallPlan {
    CallPlan::read(CallTarget::Anyone).through_outages()
}

pub(crate) fn write_plan() -> CallPlan {
    CallPlan::idempotent_write(CallTarget::Anyone).through_outages()
}

/// The mutation that writes a value, which expires after the time to live.
pub fn put(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>, ttl: Option<Duration>) -> v1::Mutation {
    // Zero would mean "never expires".
    let round_up =
        |ttl: Duration| u64::try_from(ttl.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX).max(1);
    v1::Mutation {
        key: Bytes::copy_from_slice(key.as_ref()),
        change: Some(v1::mutation::Change::Put(Bytes::copy_from_slice(value.as_ref()))),
        ttl_ms: ttl.map_or(0, round_up),
        expire_at: 0,
    }
}

/// The mutation that deletes a key.
pub fn delete(key: impl AsRef<[u8]>) -> v1::Mutation {
    let change = Some(v1::mutation::Change::Delete(v1::Delete {}));
    v1::Mutation { key: Bytes::copy_from_slice(key.as_ref()), change, ttl_ms: 0, expire_at: 0 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_short_ttl_is_not_rounded_to_unlimited() {
        let ttl_ms = |ttl| put("key", "value", ttl).ttl_ms;
        assert_eq!(ttl_ms(None), 0);
        assert_eq!(ttl_ms(Some(Duration::ZERO)), 1);
        assert_eq!(ttl_ms(Some(Duration::from_nanos(1))), 1);
        assert_eq!(ttl_ms(Some(Duration::from_secs(600))), 600_000);
        assert_eq!(ttl_ms(Some(Duration::MAX)), u64::MAX);
    }
}
