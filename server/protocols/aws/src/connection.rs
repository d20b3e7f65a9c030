//! The connection of a client: HTTP/1.1, its time limits, and the memory of its requests.

use std::fmt::Debug;
use std::future::pending;
use std::net::{Ipv4Addr, SocketAddr};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use elastickv_access::{AccessKeyError, ConnectionSlot, Identity, Payer};
use elastickv_store::{MEMORY_UNIT_BYTES, MemoryAccount, MemoryCharge, RequestNumber, Store};
use elastickv_sys::clock::SharedClock;
use elastickv_sys::random::SharedRandom;
use elastickv_sys::safety_rules::SafetyRule;
use http::{Method, Request, Response, StatusCode, header};
use http_body_util::BodyExt;
use hyper::body::{Body, Incoming};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::{KeyName, Protection, Refusal, RefusalKind, Signature};

/// A new connection is closed unless it sends a request with a valid signature within this time.
const AUTHENTICATION_TIMEOUT: Duration = Duration::from_secs(10);
/// The limit for a request, and for the pause before the next one. The SDKs close idle connections earlier.
const IDLE_TIMEOUT: Duration = Duration::from_mins(2);
const MAX_HEADER_BYTES: usize = 16 << 10;
const MAX_BODY_BYTES: usize = 16 << 20;

pub trait ClientStream: AsyncRead + AsyncWrite + Unpin + Send {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send> ClientStream for T {}

/// Answers the requests of one protocol.
pub trait HttpHandler: Send + Sync + 'static {
    type Body: Body<Data = Bytes, Error: Into<Box<dyn std::error::Error + Send + Sync>>> + Send + 'static;

    fn port(&self) -> &Arc<Port>;

    fn respond(
        &self,
        connection: &HttpConnection,
        request: Request<Incoming>,
    ) -> impl Future<Output = http::Result<Response<Self::Body>>> + Send;
}

/// Receives the events for the metrics of a node. A request is counted on the node of its connection.
pub trait PortStatistics: Debug + Send + Sync {
    fn connections_changed(&self, by: i64);
    fn request_finished(&self, request: FinishedRequest);
}

#[derive(Debug)]
pub struct FinishedRequest {
    /// The name of a supported operation, or "Unknown".
    pub operation: &'static str,
    /// "Ok", or a name of the error that the protocol defines.
    pub result: String,
    /// The time from the last byte of the request until the response is ready.
    pub took: Duration,
    /// The request is normally fast, so a long duration means that the cluster is busy.
    pub reflects_load: bool,
}

/// The connections of one protocol.
#[derive(derive_more::Debug)]
#[debug("Port")]
pub struct Port {
    pub store: Store,
    pub clock: SharedClock,
    pub random: SharedRandom,
    pub statistics: Arc<dyn PortStatistics>,
    pub protection: Protection,
    /// Each connection has a receiver.
    closing: watch::Sender<bool>,
    keeps_alive: AtomicBool,
}

#[derive(derive_more::Debug)]
#[debug("HttpConnection({address})")]
pub struct HttpConnection {
    pub(crate) port: Arc<Port>,
    pub address: SocketAddr,
    session: [u8; 16],
    /// The current request and the unsent responses.
    memory: MemoryAccount,
    slot: ConnectionSlot,
    state: Arc<Mutex<ConnectionState>>,
}

/// Keeps a connection open while a long request or response makes progress.
#[derive(Clone, derive_more::Debug)]
#[debug("Transfer")]
pub struct Transfer {
    /// The account of the connection.
    pub memory: MemoryAccount,
    state: Arc<Mutex<ConnectionState>>,
}

impl Transfer {
    pub fn record_progress(&self) {
        self.state.lock().deadline = Instant::now() + IDLE_TIMEOUT;
    }
}

struct ConnectionState {
    requests: u64,
    /// Of the last signed request.
    payer: Option<Payer>,
    /// The last signature was valid, or the node does not check signatures.
    is_trusted: bool,
    deadline: Instant,
}

/// Ends the wait of a request when the port closes, or when the grants of any client change.
#[derive(Debug)]
pub struct Interruption {
    closing: watch::Receiver<bool>,
    access_changes: Option<watch::Receiver<()>>,
}

impl Interruption {
    pub async fn wait(self) {
        let Self { mut closing, access_changes } = self;
        let access_changed = async {
            match access_changes {
                Some(mut changes) => drop(changes.changed().await),
                None => pending().await,
            }
        };
        tokio::select! {
            () = access_changed => {}
            () = async { drop(closing.wait_for(|is_closing| *is_closing).await) } => {}
        }
    }
}

/// Serves one client until its connection ends.
pub async fn serve(protocol: Arc<impl HttpHandler>, stream: Box<dyn ClientStream>, address: SocketAddr) {
    let port = protocol.port();
    port.statistics.connections_changed(1);
    Box::pin(port.clone().serve(&*protocol, stream, address)).await;
    port.statistics.connections_changed(-1);
}

impl Port {
    pub fn new(
        store: Store,
        clock: SharedClock,
        random: SharedRandom,
        statistics: Arc<dyn PortStatistics>,
        protection: Protection,
    ) -> Arc<Self> {
        Arc::new(Self {
            store,
            clock,
            random,
            statistics,
            protection,
            closing: watch::Sender::new(false),
            keeps_alive: true.into(),
        })
    }

    /// Each further response announces the end of its connection. So the close cannot cross the next request.
    pub fn end_keep_alive(&self) {
        self.keeps_alive.store(false, Ordering::Relaxed);
    }

    /// Closes each connection after its current request, and waits for that.
    pub async fn close_connections(&self) {
        self.closing.send_replace(true);
        self.closing.closed().await;
    }

    async fn serve(
        self: Arc<Self>,
        protocol: &impl HttpHandler,
        stream: Box<dyn ClientStream>,
        address: SocketAddr,
    ) {
        let mut closing = self.closing.subscribe();
        let state = ConnectionState {
            requests: 0,
            payer: None,
            is_trusted: !self.store.access().requires_authentication(),
            deadline: Instant::now() + AUTHENTICATION_TIMEOUT,
        };
        let session = self.random.bytes16();
        let memory = self.store.memory().new_account();
        let slot = ConnectionSlot::default();
        let connection = &HttpConnection {
            port: self,
            address,
            session,
            memory,
            slot,
            state: Arc::new(Mutex::new(state)),
        };
        connection.extend_deadline();
        let handler = service_fn(|request| async move {
            connection.extend_deadline();
            let mut response = protocol.respond(connection, request).await;
            if let Ok(response) = &mut response
                && !connection.port.keeps_alive.load(Ordering::Relaxed)
            {
                response
                    .headers_mut()
                    .insert(http::header::CONNECTION, http::HeaderValue::from_static("close"));
            }
            connection.extend_deadline();
            response
        });
        // With `writev`, the library keeps the charged buffer of a response instead of a copy.
        let served = http1::Builder::new()
            .max_buf_size(MAX_HEADER_BYTES)
            .writev(true)
            .serve_connection(TokioIo::new(stream), handler);
        let mut served = pin!(served);
        let mut expired = pin!(connection.expired());
        tokio::select! {
            _ = &mut served => return,
            () = &mut expired => return,
            () = connection.memory.evicted() => return,
            _ = closing.wait_for(|is_closing| *is_closing) => {}
        }
        served.as_mut().graceful_shutdown();
        tokio::select! {
            _ = served => {}
            () = expired => {}
        }
    }
}

/// A complete body. It counts against the memory budget until it is dropped.
#[derive(derive_more::Debug)]
#[debug("RequestBody")]
pub struct RequestBody {
    pub bytes: Bytes,
    _charge: MemoryCharge,
}

impl HttpConnection {
    /// `call` is the name of the operation, for the audit log.
    ///
    /// A web page must not be able to use a node on the machine of its visitor. CORS prevents that, but DNS rebinding
    /// avoids CORS. So a node without authentication refuses the header `Origin`, which browsers add to a POST. A GET
    /// may lack that header. It needs the header `Authorization`, which a link cannot set, and a local name of the host.
    pub fn authenticate(
        &self,
        signature: &Signature<'_>,
        body: &[u8],
        call: &str,
    ) -> Result<Identity, Refusal> {
        let request @ http::request::Parts { method, headers, .. } = signature.request;
        if !self.port.store.access().requires_authentication() {
            let is_program = method == Method::POST
                || (headers.contains_key(header::AUTHORIZATION) && is_local_host(request));
            if !is_program || headers.contains_key(header::ORIGIN) {
                let text = "A node without authentication refuses browsers";
                return Err(Refusal::new(RefusalKind::AccessDenied, text));
            }
        }
        let verify = |secret: Option<&[u8]>, now_ms| signature.verify(secret, body, now_ms);
        Ok(self.identify(&signature.key, call, verify)?.0)
    }

    /// Like [`Self::authenticate`], but the caller must refuse browsers itself. `verify` gets the secret of the access
    /// key and the time. It is not called on a node without authentication.
    pub fn identify<T: Default>(
        &self,
        name: &KeyName,
        call: &str,
        verify: impl Fn(Option<&[u8]>, u64) -> Result<T, Refusal>,
    ) -> Result<(Identity, T), Refusal> {
        let Port { store, clock, .. } = &*self.port;
        if !store.access().requires_authentication() {
            return Ok((Identity::Anonymous, T::default()));
        }
        let found = store.access().access_key(&name.id, name.session_token.as_deref());
        let has_expired = matches!(found, Err(AccessKeyError::Expired));
        let key = found.ok();
        let secret = key.as_ref().map(|key| key.secret.as_slice());
        let verified = verify(secret, clock.unix_ms()).or_else(|refusal| {
            // The system clock may be wrong. An expired URL of S3 has another kind of refusal, and stays expired.
            if refusal.kind != RefusalKind::WrongTime {
                return Err(refusal);
            }
            verify(secret, store.groups().control().clock().wall_time().unix_ms()).map_err(|_| refusal)
        });
        let verified = match verified {
            Err(_) if key.is_some() && SafetyRule::Signatures.is_disabled() => Ok(T::default()),
            Err(_) if has_expired => Err(Refusal::new(
                RefusalKind::ExpiredToken,
                "The security token included in the request is expired",
            )),
            verified => verified,
        };
        self.state.lock().is_trusted = verified.is_ok();
        self.extend_deadline();
        if verified.is_err() {
            // The audit line does not name the key: a client that swaps its id and its secret would leak the secret.
            store.access().audit_failed_login(None, self.address, call);
        }
        let verified = verified?;
        let identity = key.ok_or_else(|| Refusal::new(RefusalKind::UnrecognizedClient, ""))?.identity;
        self.slot
            .admit(&identity)
            .map_err(|limit| Refusal::new(RefusalKind::Throttled, limit.to_string()))?;
        store.access().note_login(&self.slot, &identity, self.address, "aws");
        self.state.lock().payer = store.payer(identity.permissions());
        Ok((identity, verified))
    }

    /// Only an authorized request may record progress.
    pub fn transfer(&self) -> Transfer {
        Transfer { memory: self.memory.clone(), state: self.state.clone() }
    }

    pub fn interruption(&self) -> Interruption {
        Interruption {
            closing: self.port.closing.subscribe(),
            access_changes: self.port.store.access().changes(),
        }
    }

    pub fn next_number(&self) -> RequestNumber {
        let mut state = self.state.lock();
        state.requests += 1;
        RequestNumber { session: self.session, sequence: state.requests, payer: state.payer }
    }

    fn extend_deadline(&self) {
        let mut state = self.state.lock();
        if state.is_trusted {
            state.deadline = Instant::now() + IDLE_TIMEOUT;
        }
    }

    async fn expired(&self) {
        let deadline = || self.state.lock().deadline;
        while Instant::now() < deadline() {
            tokio::time::sleep_until(deadline()).await;
        }
    }

    /// The response counts against the memory budget until it is sent.
    pub fn charge_response(&self, body: Bytes) -> Bytes {
        if body.len() < MEMORY_UNIT_BYTES { body } else { self.memory.attach(body) }
    }

    pub async fn read_body(&self, mut body: Incoming) -> Result<RequestBody, StatusCode> {
        // A signature covers the body, so the node must read the body before it knows the client.
        let is_trusted = self.state.lock().is_trusted;
        let account = if is_trusted { &self.memory } else { self.port.store.memory().unauthenticated() };
        let result = collect(&mut body, account).await;
        // If the node closed the connection while the client is sending, the client would not see the error.
        while result.is_err() && matches!(body.frame().await, Some(Ok(_))) {}
        result
    }
}

/// Whether the header `Host` has a name that an attacker cannot register in the public DNS.
pub fn is_local_host(request: &http::request::Parts) -> bool {
    let host = crate::header(request, "host").unwrap_or_default().split(':').next().unwrap_or_default();
    host.starts_with('[')
        || host.parse::<Ipv4Addr>().is_ok()
        || host
            .rsplit_once('.')
            .is_none_or(|(_, last)| ["localhost", "local", "internal", "svc"].contains(&last))
}

async fn collect(
    body: &mut (impl Body<Data = Bytes> + Unpin),
    account: &MemoryAccount,
) -> Result<RequestBody, StatusCode> {
    let mut bytes = Vec::new();
    let charge = account.new_charge();
    while let Some(frame) = body.frame().await {
        let data = frame.map_err(|_| StatusCode::BAD_REQUEST)?.into_data().unwrap_or_default();
        if bytes.len() + data.len() > MAX_BODY_BYTES {
            return Err(StatusCode::PAYLOAD_TOO_LARGE);
        }
        bytes.extend_from_slice(&data);
        // Unauthenticated callers share one account. A small request must fit even if that account is full.
        if bytes.len() >= MEMORY_UNIT_BYTES {
            charge.resize(bytes.len()).map_err(|_| StatusCode::SERVICE_UNAVAILABLE)?;
        }
    }
    Ok(RequestBody { bytes: bytes.into(), _charge: charge })
}

#[cfg(test)]
mod tests {
    use http_body_util::StreamBody;
    use hyper::body::Frame;

    use super::*;

    async fn receive(frames: usize, account: &MemoryAccount) -> Result<RequestBody, StatusCode> {
        let frame = |_| Ok::<_, ()>(Frame::data(Bytes::from(vec![0; MEMORY_UNIT_BYTES / 2])));
        collect(&mut StreamBody::new(futures_util::stream::iter((0..frames).map(frame))), account).await
    }

    #[tokio::test]
    async fn large_bodies_of_unknown_clients_share_a_quota_and_small_ones_always_fit() {
        let budget = elastickv_store::MemoryBudget::new(8 * 3 * MEMORY_UNIT_BYTES);
        let account = budget.unauthenticated();
        let first = receive(4, account).await.unwrap();
        assert_eq!(receive(4, account).await.err(), Some(StatusCode::SERVICE_UNAVAILABLE));
        let second = receive(3, account).await.unwrap();
        assert!(receive(1, account).await.is_ok());
        drop((first, second));
        assert_eq!(budget.statistics().used, 0);
    }
}
