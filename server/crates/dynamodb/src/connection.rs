//! The connection of a client: HTTP/1.1, its time limits, and the memory of its requests.

use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::StatusCode;
use http_body_util::BodyExt;
use hyper::body::{Body, Incoming};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::Instant;

use crate::service::{ClientStream, DynamodbService};

/// A new connection is closed unless it sends a request with a valid signature within this time.
const AUTHENTICATION_TIMEOUT: Duration = Duration::from_secs(10);
/// The limit for a request, and for the pause before the next one. The SDKs close idle connections earlier.
const IDLE_TIMEOUT: Duration = Duration::from_secs(120);
const MAX_HEADER_BYTES: usize = 16 << 10;
const MAX_BODY_BYTES: usize = 16 << 20;
/// This part of each body needs no budget. So large requests cannot lock out small ones.
const FREE_BODY_BYTES: usize = 16 << 10;

/// The memory for the bodies of all unanswered requests. A signature covers the body, so the node must read the body
/// before it knows the client. Unknown clients have their own budget.
#[derive(Debug)]
pub struct BodyBudgets {
    trusted: Semaphore,
    unknown: Semaphore,
}

impl Default for BodyBudgets {
    fn default() -> Self {
        Self { trusted: Semaphore::new(16 * MAX_BODY_BYTES), unknown: Semaphore::new(4 * MAX_BODY_BYTES) }
    }
}

pub struct Connection {
    pub service: Arc<DynamodbService>,
    pub address: SocketAddr,
    /// With a sequence number, this identifies a request that the store forwards twice.
    pub session: Bytes,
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
    let connection = &Connection { service, address, session, state: Mutex::new(state) };
    connection.extend_deadline();
    let handler = service_fn(|request| async move {
        connection.extend_deadline();
        let response = crate::http::respond(connection, request).await;
        connection.extend_deadline();
        response
    });
    let served =
        http1::Builder::new().max_buf_size(MAX_HEADER_BYTES).serve_connection(TokioIo::new(stream), handler);
    let (mut served, mut expired) = (pin!(served), pin!(connection.expired()));
    tokio::select! {
        _ = &mut served => return,
        () = &mut expired => return,
        _ = closing.wait_for(|is_closing| *is_closing) => {}
    }
    served.as_mut().graceful_shutdown();
    tokio::select! {
        _ = served => {}
        () = expired => {}
    }
}

/// A complete body. It counts against its budget until it is dropped.
pub struct RequestBody<'a> {
    pub bytes: Bytes,
    _charge: Option<SemaphorePermit<'a>>,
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

    pub async fn read_body(&self, mut body: Incoming) -> Result<RequestBody<'_>, StatusCode> {
        let budgets = &self.service.budgets;
        let budget = if self.state.lock().is_trusted { &budgets.trusted } else { &budgets.unknown };
        let result = collect(&mut body, budget).await;
        // If the node closed the connection while the client is sending, the client would not see the error.
        while result.is_err() && matches!(body.frame().await, Some(Ok(_))) {}
        result
    }
}

async fn collect<'a>(
    body: &mut (impl Body<Data = Bytes> + Unpin),
    budget: &'a Semaphore,
) -> Result<RequestBody<'a>, StatusCode> {
    let (mut bytes, mut charge) = (Vec::new(), None::<SemaphorePermit<'_>>);
    while let Some(frame) = body.frame().await {
        let data = frame.map_err(|_| StatusCode::BAD_REQUEST)?.into_data().unwrap_or_default();
        if bytes.len() + data.len() > MAX_BODY_BYTES {
            return Err(StatusCode::PAYLOAD_TOO_LARGE);
        }
        bytes.extend_from_slice(&data);
        let charged = FREE_BODY_BYTES + charge.as_ref().map_or(0, SemaphorePermit::num_permits);
        if let Ok(missing @ 1..) = u32::try_from(bytes.len().saturating_sub(charged)) {
            // Waiting could deadlock, because every request holds a part of the budget.
            let permit = budget.try_acquire_many(missing).map_err(|_| StatusCode::SERVICE_UNAVAILABLE)?;
            match &mut charge {
                Some(charge) => charge.merge(permit),
                None => charge = Some(permit),
            }
        }
    }
    Ok(RequestBody { bytes: bytes.into(), _charge: charge })
}

#[cfg(test)]
mod tests {
    use http_body_util::StreamBody;
    use hyper::body::Frame;

    use super::*;

    async fn receive(frames: usize, budget: &Semaphore) -> Result<RequestBody<'_>, StatusCode> {
        let frames = (0..frames).map(|_| Ok::<_, ()>(Frame::data(Bytes::from(vec![0; FREE_BODY_BYTES]))));
        collect(&mut StreamBody::new(futures_util::stream::iter(frames)), budget).await
    }

    #[tokio::test]
    async fn large_bodies_share_a_budget_and_small_ones_always_fit() {
        let budget = Semaphore::new(3 * FREE_BODY_BYTES);
        let first = receive(3, &budget).await.unwrap();
        assert_eq!(receive(3, &budget).await.err(), Some(StatusCode::SERVICE_UNAVAILABLE));
        let second = receive(2, &budget).await.unwrap();
        assert!(budget.available_permits() == 0 && receive(1, &budget).await.is_ok());
        drop((first, second));
        assert_eq!(budget.available_permits(), 3 * FREE_BODY_BYTES);
    }
}
