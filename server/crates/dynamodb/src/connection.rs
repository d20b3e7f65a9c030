//! The connection of a client: HTTP/1.1, its time limits, and the memory of its requests.

use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use elastickv_store::{MEMORY_UNIT_BYTES, MemoryAccount, MemoryCharge};
use http::StatusCode;
use http_body_util::BodyExt;
use hyper::body::{Body, Incoming};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::service::{ClientStream, DynamodbService};

/// A new connection is closed unless it sends a request with a valid signature within this time.
const AUTHENTICATION_TIMEOUT: Duration = Duration::from_secs(10);
/// The limit for a request, and for the pause before the next one. The SDKs close idle connections earlier.
const IDLE_TIMEOUT: Duration = Duration::from_secs(120);
const MAX_HEADER_BYTES: usize = 16 << 10;
const MAX_BODY_BYTES: usize = 16 << 20;

pub struct Connection {
    pub service: Arc<DynamodbService>,
    pub address: SocketAddr,
    /// With a sequence number, this identifies a request that the store forwards twice.
    pub session: Bytes,
    /// The current request and the unsent responses.
    memory: MemoryAccount,
    state: Mutex<ConnectionState>,
}

struct ConnectionState {
    requests: u64,
    /// The last signature was valid, or the node does not check signatures.
    is_trusted: bool,
    deadline: Instant,
}

pub async fn serve(service: Arc<DynamodbService>, stream: Box<dyn ClientStream>, address: SocketAddr) {
    let mut closing = service.closing.subscribe();
    let state = ConnectionState {
        requests: 0,
        is_trusted: !service.store.requires_authentication(),
        deadline: Instant::now() + AUTHENTICATION_TIMEOUT,
    };
    let session = Bytes::copy_from_slice(&service.settings.random.bytes16());
    let memory = service.store.memory().new_account();
    let connection = &Connection { service, address, session, memory, state: Mutex::new(state) };
    connection.extend_deadline();
    let handler = service_fn(|request| async move {
        connection.extend_deadline();
        let response = crate::http::respond(connection, request).await;
        connection.extend_deadline();
        response
    });
    // With `writev`, the library keeps the charged buffer of a response instead of a copy.
    let served = http1::Builder::new()
        .max_buf_size(MAX_HEADER_BYTES)
        .writev(true)
        .serve_connection(TokioIo::new(stream), handler);
    let (mut served, mut expired) = (pin!(served), pin!(connection.expired()));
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

/// A complete body. It counts against the memory budget until it is dropped.
pub struct RequestBody {
    pub bytes: Bytes,
    _charge: MemoryCharge,
}

impl Connection {
    pub fn set_trusted(&self, is_trusted: bool) {
        self.state.lock().is_trusted = is_trusted;
        self.extend_deadline();
    }

    pub fn next_sequence(&self) -> u64 {
        let mut state = self.state.lock();
        state.requests += 1;
        state.requests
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
        let account = if is_trusted { &self.memory } else { self.service.store.memory().unauthenticated() };
        let result = collect(&mut body, account).await;
        // If the node closed the connection while the client is sending, the client would not see the error.
        while result.is_err() && matches!(body.frame().await, Some(Ok(_))) {}
        result
    }
}

async fn collect(
    body: &mut (impl Body<Data = Bytes> + Unpin),
    account: &MemoryAccount,
) -> Result<RequestBody, StatusCode> {
    let (mut bytes, charge) = (Vec::new(), account.new_charge());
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
