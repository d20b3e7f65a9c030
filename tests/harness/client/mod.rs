//! A gRPC client of one node, for tests of the raw protocol. It sends each request once, to a real or a simulated node.
//!
//! A test that only needs its data written uses the client library, through `Cluster::client`.

mod call_error;
mod encryption;
mod locking;
mod ranges;
mod transactions;

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::{Context, Result};
use bytes::Bytes;
use elastickv_proto as pb;
use elastickv_proto::v1;
use elastickv_tls::Dialer;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use pb::raft_admin_client::RaftAdminClient;
use pb::raw_kv_client::RawKvClient;
use tonic::body::Body;
use tonic::transport::Endpoint;
use tonic::{Request, Response, Status};
use tower::util::BoxCloneSyncService;
use tower::{Service, ServiceExt};
use uuid::Uuid;
use v1::backup_client::BackupClient;
use v1::cluster_client::ClusterClient;

pub use call_error::{CallError, ErrorOutcome};
pub use pb::ReadConsistency as Consistency;
pub use ranges::RangeAdmin;

/// This deadline is longer than the request timeout of any test server, so the server always responds first.
const DEADLINE: Duration = Duration::from_secs(20);
/// A digest reads all rows of a group, so the server gives it no time limit.
const DIGEST_DEADLINE: Duration = Duration::from_secs(300);
const CONNECT_DEADLINE: Duration = Duration::from_secs(2);
const MAX_MESSAGE_BYTES: usize = 64 << 20;
/// The id of the control group, which every cluster has.
pub const CONTROL_GROUP: u64 = 1;

/// A connection to a real or a simulated node.
pub type Channel = BoxCloneSyncService<http::Request<Body>, http::Response<Body>, Status>;

pub type CallResult<T> = std::result::Result<T, CallError>;

/// A key and its value, as a scan returns them.
pub type KeyValue = (Bytes, Bytes);

/// A new request id. It makes a write idempotent: a retry with the same id takes effect only once.
pub fn request_id() -> Bytes {
    Bytes::copy_from_slice(Uuid::now_v7().as_bytes())
}

/// A client with one connection, which is opened on demand and reopened after an error.
#[derive(Clone, Debug)]
pub struct NodeClient {
    channel: Channel,
    deadline: Duration,
    is_internal: bool,
}

impl NodeClient {
    /// Create a client for the node at `address` (`host:port`). Must be called inside a Tokio runtime.
    pub fn new(address: &str) -> Result<Self> {
        Ok(Self::over(endpoint(address)?.connect_lazy()))
    }

    pub fn over<S>(channel: S) -> Self
    where
        S: Service<http::Request<Body>, Response = http::Response<Body>> + Clone + Send + Sync + 'static,
        S::Error: std::error::Error + Send + Sync,
        S::Future: Send,
    {
        let channel = Channel::new(channel.map_err(|error| Status::from_error(error.into())));
        Self { channel, deadline: DEADLINE, is_internal: false }
    }

    /// Like [`Self::new`], but uses TLS and the dialer's certificate.
    pub fn with_tls(address: &str, dialer: &Dialer) -> Result<Self> {
        Self::with_tls_counting_connections(address, dialer, Arc::default())
    }

    /// Like [`Self::with_tls`], but also increments `connections` for each new connection.
    pub fn with_tls_counting_connections(
        address: &str,
        dialer: &Dialer,
        connections: Arc<AtomicUsize>,
    ) -> Result<Self> {
        let dialer = dialer.clone();
        let connector = tower::service_fn(move |uri| {
            connections.fetch_add(1, Ordering::SeqCst);
            dialer.clone().dial(uri, Default::default())
        });
        Ok(Self::over(endpoint(address)?.connect_with_connector_lazy(connector)))
    }

    /// Returns a client that shares this connection but has a different timeout per call.
    pub fn with_deadline(&self, deadline: Duration) -> Self {
        Self { deadline, ..self.clone() }
    }

    /// Returns a client that can reach the rows of the adapters. Only a server with the feature `testing` allows this.
    pub fn as_internal(&self) -> Self {
        Self { is_internal: true, ..self.clone() }
    }

    pub fn raw_kv(&self) -> RawKvClient<Channel> {
        RawKvClient::new(self.channel.clone()).max_decoding_message_size(MAX_MESSAGE_BYTES)
    }

    pub fn raft_admin(&self) -> RaftAdminClient<Channel> {
        RaftAdminClient::new(self.channel.clone())
    }

    pub fn cluster(&self) -> ClusterClient<Channel> {
        ClusterClient::new(self.channel.clone())
    }

    pub fn backup(&self) -> BackupClient<Channel> {
        BackupClient::new(self.channel.clone()).max_decoding_message_size(MAX_MESSAGE_BYTES)
    }

    pub fn channel(&self) -> Channel {
        self.channel.clone()
    }

    /// Write a key. If `request_id` is empty, the server creates one.
    pub async fn put(&self, key: Bytes, value: Bytes, request_id: Bytes) -> CallResult<pb::RawPutResponse> {
        let request = pb::RawPutRequest { key, value, request_id, ..Default::default() };
        self.call(self.raw_kv().raw_put(self.request(request)).boxed()).await
    }

    pub async fn delete(&self, key: Bytes, request_id: Bytes) -> CallResult<pb::RawDeleteResponse> {
        let request = pb::RawDeleteRequest { key, request_id };
        self.call(self.raw_kv().raw_delete(self.request(request)).boxed()).await
    }

    /// The newest value of a key.
    pub async fn get(&self, key: Bytes, consistency: Consistency) -> CallResult<Option<Bytes>> {
        let request = pb::RawGetRequest { key, consistency: consistency.into(), ..Default::default() };
        let response = self.call(self.raw_kv().raw_get(self.request(request)).boxed()).await?;
        Ok(response.exists.then_some(response.value))
    }

    /// Send a scan request unchanged.
    pub async fn raw_scan(&self, request: pb::RawScanAtRequest) -> CallResult<pb::RawScanAtResponse> {
        self.call(self.raw_kv().raw_scan_at(self.request(request)).boxed()).await
    }

    /// Return one page of a scan that begins at `start`.
    pub async fn page(&self, start: Bytes, consistency: Consistency) -> CallResult<pb::RawScanAtResponse> {
        let request = pb::RawScanAtRequest { start_key: start, ..paged_scan(consistency) };
        self.raw_scan(request).await
    }

    /// Return all pairs, as of one timestamp.
    pub async fn scan_all(&self, consistency: Consistency) -> CallResult<Vec<KeyValue>> {
        let mut all: Vec<KeyValue> = Vec::new();
        let mut request = paged_scan(consistency);
        loop {
            let page = self.raw_scan(request.clone()).await?;
            all.extend(page.pairs.into_iter().map(|pair| (pair.key, pair.value)));
            (request.ts, request.token) = (page.read_ts, page.next_token);
            if request.token.is_empty() {
                return Ok(all);
            }
        }
    }

    pub async fn status(&self) -> CallResult<pb::RaftAdminStatusResponse> {
        self.call(self.raft_admin().status(self.request(pb::RaftAdminStatusRequest::default())).boxed()).await
    }

    pub async fn describe(&self) -> CallResult<v1::DescribeResponse> {
        self.call(self.cluster().describe(self.request(v1::DescribeRequest {})).boxed()).await
    }

    pub async fn group_digest(&self, request: v1::DigestRequest) -> CallResult<v1::DigestResponse> {
        let client = self.with_deadline(DIGEST_DEADLINE);
        client.call(client.cluster().digest(client.request(request)).boxed()).await
    }

    pub async fn snapshot(&self, purge: bool) -> CallResult<v1::SnapshotResponse> {
        let request = v1::SnapshotRequest { group_id: CONTROL_GROUP, purge };
        self.call(self.cluster().snapshot(self.request(request)).boxed()).await
    }

    pub async fn configuration(&self) -> CallResult<pb::RaftAdminConfigurationResponse> {
        let request = pb::RaftAdminConfigurationRequest::default();
        self.call(self.raft_admin().configuration(self.request(request)).boxed()).await
    }

    pub async fn transfer_leadership(&self, to: &str) -> CallResult<pb::RaftAdminTransferLeadershipResponse> {
        let request =
            pb::RaftAdminTransferLeadershipRequest { target_id: to.to_owned(), ..Default::default() };
        self.call(self.raft_admin().transfer_leadership(self.request(request)).boxed()).await
    }

    fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        request.set_timeout(self.deadline);
        if self.is_internal {
            request
                .metadata_mut()
                .insert("x-elastickv-testing-internal", tonic::metadata::MetadataValue::from_static("1"));
        }
        request
    }

    /// Wait for a response, with a timeout on the client side. The deadline in the request limits only the server.
    async fn call<T>(&self, rpc: BoxFuture<'_, Result<Response<T>, Status>>) -> CallResult<T> {
        let response = tokio::time::timeout(self.deadline, rpc).await;
        Ok(response.map_err(|_| CallError::timed_out(self.deadline))??.into_inner())
    }
}

fn endpoint(address: &str) -> Result<Endpoint> {
    let endpoint = Endpoint::from_shared(format!("http://{address}"))
        .with_context(|| format!("{address} is not an address"))?;
    Ok(endpoint.connect_timeout(CONNECT_DEADLINE).tcp_nodelay(true))
}

fn paged_scan(consistency: Consistency) -> pb::RawScanAtRequest {
    pb::RawScanAtRequest { consistency: consistency.into(), pages: true, ..Default::default() }
}
