//! Streams the changes in a key range. If a node fails, the stream is resumed on another node.

use std::time::Duration;

use bytes::Bytes;
use elastickv_proto::v1;
use elastickv_sys::backoff::Backoff;
use elastickv_types::{ErrorReason, Timestamp};
use futures_util::StreamExt;
use futures_util::stream::{self, BoxStream};
use tokio::time::Instant;
use tonic::{Status, Streaming};

use crate::call::NodeResponse;
use crate::kv::read_plan;
use crate::retry::{CallKind, RetryDecision, decide_retry};
use crate::{Client, Error, KeyRange, RpcFailure, rpc};

/// A working node sends a heartbeat every second. A node without a leader sends an error after five seconds.
const MAX_SILENCE: Duration = Duration::from_secs(8);

/// A put or a deletion. The expiry of a value is not a change.
#[derive(Clone, PartialEq, Eq, derive_more::Debug)]
pub struct Change {
    #[debug(skip)]
    pub key: Bytes,
    /// `None` if the key was deleted.
    #[debug(skip)]
    pub value: Option<Bytes>,
    pub commit_ts: Timestamp,
    /// When the value expires, in Unix milliseconds.
    pub expires_ms: Option<u64>,
}

impl Change {
    pub fn new(key: Bytes, version: v1::Version) -> Self {
        Self {
            key,
            value: (!version.deleted).then_some(version.value),
            commit_ts: Timestamp::from_u64(version.commit_ts),
            expires_ms: (version.expire_at > 0).then_some(version.expire_at),
        }
    }
}

/// The changes of whole transactions. While nothing changes, an empty batch arrives every second.
#[derive(Clone, Debug)]
pub struct ChangeBatch {
    /// Sorted by commit timestamp, then by key.
    pub changes: Vec<Change>,
    /// The stream has delivered all changes up to this timestamp. Pass it to [`Client::watch_after`] to continue.
    pub resolved_ts: Timestamp,
}

impl Client {
    /// Streams each later change of the range exactly once, in the order of the commits.
    ///
    /// The stream ends with an error if no node serves it for the timeout of the client. If it falls behind the
    /// retention period, the error has the reason `ReadTimestampCompacted`.
    pub async fn watch(
        &self,
        range: KeyRange,
    ) -> Result<BoxStream<'static, Result<ChangeBatch, Error>>, Error> {
        Ok(self.watch_after(range, self.now().await?))
    }

    /// Like [`Self::watch`], for the changes after a timestamp. Zero means the time of the first poll.
    pub fn watch_after(
        &self,
        range: KeyRange,
        after: Timestamp,
    ) -> BoxStream<'static, Result<ChangeBatch, Error>> {
        let request = v1::WatchRequest { range: Some(range.into()), after_ts: after.get() };
        let watch = Watch {
            client: self.clone(),
            stalled: Duration::ZERO,
            request,
            open: None,
            unresolved: Vec::new(),
        };
        stream::try_unfold(watch, async |mut watch| Ok(Some((watch.next().await?, watch)))).boxed()
    }
}

type OpenStream = NodeResponse<Streaming<v1::WatchResponse>>;

struct Watch {
    client: Client,
    /// How long the watch has looked for a node since its last progress. Only progress restarts the timeout, so that
    /// the watch ends if the nodes keep failing.
    stalled: Duration,
    /// `after_ts` is the resolved timestamp of the last response.
    request: v1::WatchRequest,
    open: Option<OpenStream>,
    /// Changes of an incomplete transaction. One transaction can be split over several responses.
    unresolved: Vec<Change>,
}

impl Watch {
    async fn next(&mut self) -> Result<ChangeBatch, Error> {
        let response = self.receive().await?;
        if response.resolved_ts > self.request.after_ts {
            self.stalled = Duration::ZERO;
        }
        self.request.after_ts = self.request.after_ts.max(response.resolved_ts);
        let resolved_ts = Timestamp::from_u64(self.request.after_ts);
        let change = |change: v1::KeyChange| Change::new(change.key, change.version.unwrap_or_default());
        self.unresolved.extend(response.changes.into_iter().map(change));
        let resolved = self.unresolved.partition_point(|change| change.commit_ts <= resolved_ts);
        Ok(ChangeBatch { changes: self.unresolved.drain(..resolved).collect(), resolved_ts })
    }

    async fn receive(&mut self) -> Result<v1::WatchResponse, Error> {
        let mut failure = match self.open.take() {
            Some(open) => match self.read(open).await {
                Ok(response) => return Ok(response),
                // The stream has ended with its token, but the client may have a newer one.
                Err(failure) if failure.reason() == Some(ErrorReason::Unauthenticated) => None,
                Err(failure) => Some(failure),
            },
            None => None,
        };
        // The timeout starts only now, because the watch needs `MAX_SILENCE` to notice a hanging node.
        let began = Instant::now();
        let client = self.client.within(self.client.remaining().saturating_sub(self.stalled));
        let mut backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(1));
        loop {
            if let Some(failure) = failure {
                if decide_retry(CallKind::Read, &failure) == RetryDecision::Stop
                    || !client.sleep(backoff.next_delay()).await
                {
                    return Err(Error::of(CallKind::Read, failure, Vec::new()));
                }
                client.avoid(failure.address());
            }
            // The new stream sends these changes again.
            self.unresolved.clear();
            let open = client.call(read_plan(), &self.request, rpc::watch).await?;
            match self.read(open).await {
                Ok(response) => {
                    self.stalled += began.elapsed();
                    return Ok(response);
                }
                Err(next) => failure = Some(next),
            }
        }
    }

    /// Keeps the stream if it has a response.
    async fn read(&mut self, mut open: OpenStream) -> Result<v1::WatchResponse, RpcFailure> {
        let status = match tokio::time::timeout(MAX_SILENCE, open.message.message()).await {
            Ok(Ok(Some(response))) => {
                self.open = Some(open);
                return Ok(response);
            }
            Ok(Ok(None)) => Status::unavailable("the node has ended the watch"),
            Ok(Err(status)) => status,
            Err(_) => Status::deadline_exceeded("no heartbeat"),
        };
        Err(RpcFailure::of_status(&open.from, &status, MAX_SILENCE))
    }
}
