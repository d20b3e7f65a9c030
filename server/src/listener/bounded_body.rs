//! Limits the memory of incomplete requests.
//!
//! ```text
//! message   compressed u8 ‖ length u32 ‖ length bytes      repeated, in frames of any size
//! ```
//!
//! The gRPC library allocates memory for a whole message as soon as it has read the length field. So a client could
//! make the node allocate gigabytes by sending a few bytes. To prevent this, `BoundedBody` buffers each message until
//! it is complete. The buffered bytes are charged to a [`MemoryBudget`]. Most messages arrive in a single frame and
//! need no buffering.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use http::Request;
use http_body::Frame;
use tokio::sync::oneshot;
use tokio::time::Sleep;
use tonic::body::Body;
use tonic::{Code, Status};

use super::budget::{MemoryBudget, MemoryCharge};
use super::connection::ConnectionInfo;
use crate::access::{AccessClass, CALL_RPCS};
use crate::error_response::ErrorResponse;
use crate::net::LARGEST_MESSAGE;

const WATCH_RPC: &str = "/grpc.health.v1.Health/Watch";
const PREFIX_BYTES: usize = 5;
/// Health checks and reflection only send the name of a service.
const MAX_OPEN_MESSAGE_BYTES: usize = 16 << 10;
/// The memory that a call needs while it waits for its client.
const CALL_BYTES: usize = 16 << 10;
/// The memory overhead of each buffered piece of a message.
const PIECE_BYTES: usize = 64;
/// Maximum time for receiving a message.
const MESSAGE_TIMEOUT: Duration = Duration::from_secs(60);

type NextFrame = Option<Result<Frame<Bytes>, Status>>;

/// Limits the memory of a request until its messages are complete.
pub fn bounded(request: Request<Body>, class: AccessClass) -> Request<Body> {
    // The requests of clients must not use up the budget for replication.
    let class = if CALL_RPCS.contains(&request.uri().path()) { AccessClass::Write } else { class };
    let info = request.extensions().get::<ConnectionInfo>();
    let Some(budget) = info.and_then(|info| info.budget(class)) else { return request };
    let max_bytes = if class == AccessClass::Open { MAX_OPEN_MESSAGE_BYTES } else { LARGEST_MESSAGE };
    request.map(|body| Body::new(BoundedBody::new(body, budget, max_bytes)))
}

/// Charges a `Health/Watch` call to a memory budget, because this call can last forever.
pub fn charge_watcher(request: &Request<Body>) -> Result<Option<MemoryCharge>, ErrorResponse> {
    let info = request.extensions().get::<ConnectionInfo>().filter(|_| request.uri().path() == WATCH_RPC);
    let Some(budget) = info.and_then(ConnectionInfo::watcher_budget) else { return Ok(None) };
    let mut charge = MemoryCharge::none(budget);
    if charge.add(CALL_BYTES) { Ok(Some(charge)) } else { Err(busy()) }
}

/// A partially received message.
#[derive(Default)]
struct PartialMessage {
    prefix: Vec<u8>,
    /// The bytes after the prefix.
    pieces: VecDeque<Bytes>,
    missing: usize,
    /// The bytes that were charged for the pieces.
    charged: usize,
}

struct BoundedBody {
    body: Body,
    max_bytes: usize,
    charge: MemoryCharge,
    partial: PartialMessage,
    /// The pieces of complete messages.
    ready: VecDeque<Bytes>,
    /// Becomes ready when this call must end, because too many unauthenticated calls are waiting.
    evicted: Option<oneshot::Receiver<()>>,
    timeout: Option<Pin<Box<Sleep>>>,
    /// True after the first message has arrived. From then on, there is no timeout between messages.
    has_first_message: bool,
}

impl BoundedBody {
    fn new(body: Body, budget: Arc<MemoryBudget>, max_bytes: usize) -> Self {
        Self {
            body,
            max_bytes,
            charge: MemoryCharge::none(budget),
            partial: PartialMessage::default(),
            ready: VecDeque::new(),
            evicted: None,
            timeout: None,
            has_first_message: false,
        }
    }

    fn is_between_messages(&self) -> bool {
        self.partial.prefix.is_empty()
    }

    /// Splits a frame into messages.
    fn split_frame(&mut self, mut data: Bytes) -> Result<(), Status> {
        while !data.is_empty() {
            let message = &mut self.partial;
            if message.prefix.len() < PREFIX_BYTES {
                let part = data.split_to(data.len().min(PREFIX_BYTES - message.prefix.len()));
                message.prefix.extend_from_slice(&part);
                let Some(length) = announced_length(&message.prefix) else { continue };
                if length > self.max_bytes {
                    let text = format!("the message has {length} bytes; the limit is {}", self.max_bytes);
                    return Err(Status::out_of_range(text));
                }
                message.missing = length;
            } else {
                let part = data.split_to(data.len().min(message.missing));
                let bytes = part.len() + PIECE_BYTES;
                if !self.charge.add(bytes) {
                    return Err(busy().into());
                }
                message.charged += bytes;
                message.missing -= part.len();
                // Copy the data. A reference to the frame would keep the socket's whole read buffer in memory.
                message.pieces.push_back(Bytes::copy_from_slice(&part));
            }
            if message.prefix.len() == PREFIX_BYTES && message.missing == 0 {
                let PartialMessage { prefix, mut pieces, .. } = std::mem::take(message);
                self.ready.push_back(prefix.into());
                self.ready.append(&mut pieces);
                self.has_first_message = true;
                self.timeout = None;
            }
        }
        Ok(())
    }

    fn may_wait(&mut self, cx: &mut Context<'_>) -> bool {
        let Some(calls) = self.charge.waiting_calls() else { return self.charge.add(CALL_BYTES) };
        let evicted = self.evicted.get_or_insert_with(|| calls.add());
        !evicted.is_terminated() && Pin::new(evicted).poll(cx).is_pending()
    }

    fn wait(&mut self, cx: &mut Context<'_>) -> Poll<NextFrame> {
        if !self.may_wait(cx) {
            return Poll::Ready(Some(Err(busy().into())));
        }
        if self.has_first_message && self.is_between_messages() {
            self.timeout = None;
            return Poll::Pending;
        }
        let timeout = self.timeout.get_or_insert_with(|| Box::pin(tokio::time::sleep(MESSAGE_TIMEOUT)));
        timeout.as_mut().poll(cx).map(|()| {
            let text = format!("the request did not arrive within {} s", MESSAGE_TIMEOUT.as_secs());
            Some(Err(Status::deadline_exceeded(text)))
        })
    }
}

/// The length of a message, if its prefix is complete.
fn announced_length(prefix: &[u8]) -> Option<usize> {
    let length = prefix.get(1..PREFIX_BYTES)?.try_into().ok()?;
    usize::try_from(u32::from_be_bytes(length)).ok()
}

fn is_one_message(data: &[u8]) -> bool {
    announced_length(data).is_some_and(|length| data.len() - PREFIX_BYTES == length)
}

fn busy() -> ErrorResponse {
    let text = "too many requests are arriving; try again";
    ErrorResponse::new(Code::ResourceExhausted, "Busy", text).with("retry_after_ms", 100)
}

impl http_body::Body for BoundedBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<NextFrame> {
        loop {
            let piece = self.ready.pop_front();
            // After the last piece of a message, the next poll may come hours later. So release its memory now.
            if self.ready.is_empty() {
                let charged = self.partial.charged;
                self.charge.shrink_to(charged);
            }
            if let Some(piece) = piece {
                return Poll::Ready(Some(Ok(Frame::data(piece))));
            }
            let Poll::Ready(frame) = Pin::new(&mut self.body).poll_frame(cx) else { return self.wait(cx) };
            let data = match frame {
                Some(Ok(frame)) => match frame.into_data() {
                    Ok(data) => data,
                    Err(trailers) => return Poll::Ready(Some(Ok(trailers))),
                },
                None if !self.is_between_messages() => {
                    self.partial = PartialMessage::default();
                    let error = Status::internal("the request ended in the middle of a message");
                    return Poll::Ready(Some(Err(error)));
                }
                end => return Poll::Ready(end),
            };
            if self.is_between_messages() && is_one_message(&data) && data.len() <= self.max_bytes {
                self.has_first_message = true;
                self.timeout = None;
                return Poll::Ready(Some(Ok(Frame::data(data))));
            }
            if let Err(refusal) = self.split_frame(data) {
                return Poll::Ready(Some(Err(refusal)));
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        self.ready.is_empty() && self.is_between_messages() && self.body.is_end_stream()
    }
}

#[cfg(test)]
mod tests {
    use futures_util::stream;
    use futures_util::{FutureExt, StreamExt};
    use http_body_util::{BodyExt, StreamBody};

    use super::super::budget::{MAX_WAITING_CALLS, MemoryBudgets};
    use super::*;

    fn message(length: u32, sent: &[u8]) -> Vec<u8> {
        [&[0][..], &length.to_be_bytes(), sent].concat()
    }

    /// A body that returns these frames and then waits forever.
    fn body(frames: &[&[u8]], budgets: &MemoryBudgets) -> BoundedBody {
        let frames: Vec<_> =
            frames.iter().map(|data| Ok::<_, Status>(Frame::data(Bytes::copy_from_slice(data)))).collect();
        let body = Body::new(StreamBody::new(stream::iter(frames).chain(stream::pending())));
        BoundedBody::new(body, budgets.of(AccessClass::Open).clone(), 1 << 30)
    }

    async fn next(body: &mut BoundedBody) -> Result<Vec<u8>, Code> {
        let frame = body.frame().await.unwrap().map_err(|status| status.code())?;
        Ok(frame.into_data().unwrap().to_vec())
    }

    #[tokio::test(start_paused = true)]
    async fn a_message_is_passed_on_once_it_is_complete() {
        let budgets = MemoryBudgets::of_node();
        let (first, second) = (message(3, b"abc"), message(2, b"de"));
        let both = [&first[..], &second].concat();
        let mut split = body(&[&first, &both[..4], &both[4..7], &both[7..]], &budgets);
        assert_eq!(next(&mut split).await.unwrap(), first, "a complete frame is passed on unchanged");
        let mut rest = Vec::new();
        while rest.len() < both.len() {
            rest.extend(next(&mut split).await.unwrap());
        }
        assert_eq!(rest, both);

        let mut partial = body(&[&message(1 << 20, b"a")], &budgets);
        assert_eq!(next(&mut partial).await, Err(Code::DeadlineExceeded), "the message never completes");
        let mut too_large = body(&[&message(1 << 31, b"a")], &budgets);
        assert_eq!(next(&mut too_large).await, Err(Code::OutOfRange));
    }

    #[tokio::test(start_paused = true)]
    async fn incomplete_messages_use_the_memory_budget_until_they_are_complete_or_dropped() {
        let budgets = MemoryBudgets::of_node().of_connection();
        let part = message(1 << 20, &[0; 200 << 10]);
        let mut first = body(&[&part], &budgets);
        let waits = tokio::time::timeout(Duration::from_secs(1), next(&mut first)).await;
        assert!(waits.is_err());
        assert_eq!(next(&mut body(&[&part], &budgets)).await, Err(Code::ResourceExhausted));
        drop(first);
        assert_eq!(next(&mut body(&[&part], &budgets)).await, Err(Code::DeadlineExceeded));

        // Each frame ends within a message.
        let messages = message(100 << 10, &[0; 100 << 10]).repeat(8);
        let frames: Vec<_> = messages.chunks(70 << 10).collect();
        let mut stream = body(&frames, &budgets);
        let mut passed_on = 0;
        while passed_on < messages.len() {
            passed_on += next(&mut stream).await.unwrap().len();
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_message_is_not_charged_while_it_is_executed() {
        let budgets = MemoryBudgets::of_node().of_connection();
        let whole = message(200 << 10, &[0; 200 << 10]);
        let frames: Vec<_> = whole.chunks(70 << 10).collect();
        for call in &mut [body(&frames, &budgets), body(&frames, &budgets)] {
            let mut passed_on = 0;
            while passed_on < whole.len() {
                passed_on += next(call).await.unwrap().len();
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn idle_unauthenticated_calls_do_not_block_new_ones() {
        let budgets = MemoryBudgets::of_node();
        let whole = message(0, &[]);
        let mut calls: Vec<_> =
            (0..=MAX_WAITING_CALLS).map(|_| body(&[&whole], &budgets.of_connection())).collect();
        for call in &mut calls {
            assert_eq!(next(call).await.unwrap(), whole);
            assert!(next(call).now_or_never().is_none(), "the request has not ended");
        }
        assert_eq!(next(&mut calls[0]).await, Err(Code::ResourceExhausted), "the oldest call ends");
        assert!(calls[1..].iter_mut().all(|call| next(call).now_or_never().is_none()));
    }

    fn watch(info: &ConnectionInfo) -> Option<MemoryCharge> {
        let mut request = Request::new(Body::empty());
        *request.uri_mut() = http::Uri::from_static(WATCH_RPC);
        request.extensions_mut().insert(info.clone());
        charge_watcher(&request).ok().flatten()
    }

    #[test]
    fn health_watchers_are_limited_per_connection_and_authentication_raises_the_limit() {
        let node = MemoryBudgets::of_node();
        let connect = |_| {
            ConnectionInfo::new(([127, 0, 0, 1], 50051).into(), None, Some(Arc::new(node.of_connection())))
        };
        let connections: Vec<_> = (0..100).map(connect).collect();
        let watchers = |info| std::iter::from_fn(|| watch(info)).collect::<Vec<_>>();
        let charges: Vec<_> = connections.iter().map(watchers).collect();
        assert!(charges.iter().all(|charges| charges.len() == 16));
        connections[0].set_authenticated();
        assert!(watch(&connections[0]).is_some());
    }
}
