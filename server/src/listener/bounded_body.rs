//! Charges the messages that this node receives to the memory budget.
//!
//! ```text
//! message   compressed u8 ‖ length u32 ‖ length bytes      repeated, in frames of any size
//! ```
//!
//! The gRPC library allocates memory for a whole message as soon as it has read the length field. So a client could
//! make the node allocate gigabytes by sending a few bytes. To prevent this, `BoundedBody` buffers each message until
//! it is complete. Most messages arrive in a single frame and need no buffering.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use elastickv_store::{MEMORY_UNIT_BYTES, MemoryBudget, MemoryCharge, MemoryExhausted};
use elastickv_types::ErrorReason;
use http_body::Frame;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::Sleep;
use tonic::body::Body;
use tonic::{Code, Status};
use tower::Service;

use crate::error_response::ErrorResponse;
use crate::net::{Channel, LARGEST_MESSAGE};

const PREFIX_BYTES: usize = 5;
/// The memory that a call needs while it waits for its client.
pub(super) const CALL_BYTES: usize = 16 << 10;
/// The number of unauthenticated calls that may wait for the rest of their requests. Each call may also need 8 KiB for
/// its headers.
const MAX_WAITING_CALLS: usize = 64;
const REFUSED_RESPONSE: &str = "the response does not fit into the memory budget";
/// Maximum time for receiving a message.
const MESSAGE_TIMEOUT: Duration = Duration::from_mins(1);

type NextFrame = Option<Result<Frame<Bytes>, Status>>;

/// Unauthenticated calls that wait for the rest of their requests.
///
/// If too many calls wait, the oldest call is ended. A real health check waits only briefly and is rarely the
/// oldest. So an attacker cannot block health checks by keeping calls open.
#[derive(Debug, Default)]
pub struct WaitingCalls(Mutex<VecDeque<oneshot::Sender<()>>>);

impl WaitingCalls {
    /// Adds a call. The call must end when the receiver is ready.
    fn add(&self) -> oneshot::Receiver<()> {
        let (call, evicted) = oneshot::channel();
        let mut calls = self.0.lock();
        if calls.len() >= MAX_WAITING_CALLS {
            calls.retain(|call| !call.is_closed());
        }
        if calls.len() >= MAX_WAITING_CALLS {
            calls.pop_front();
        }
        calls.push_back(call);
        evicted
    }
}

#[derive(Clone, Debug)]
pub(super) struct BodyLimits {
    pub max_bytes: usize,
    /// A complete message stays charged with this multiple of its size, until the call ends.
    pub decoded_factor: usize,
    /// Set for an unauthenticated call. The list limits how many calls wait, so waiting is not charged.
    pub waiting_calls: Option<Arc<WaitingCalls>>,
    /// The error for a message that does not fit into the memory budget.
    pub refusal: fn() -> Status,
}

impl Default for BodyLimits {
    fn default() -> Self {
        Self { max_bytes: LARGEST_MESSAGE, decoded_factor: 1, waiting_calls: None, refusal: || busy().into() }
    }
}

/// Returns a channel for one call on behalf of a client. Its responses are charged while they arrive.
pub fn charge_responses(channel: Channel, memory: &MemoryBudget) -> Channel {
    let charge = Arc::new(memory.new_account().new_charge());
    Channel::new(move |request| {
        let (response, charge) = (channel.clone().call(request), charge.clone());
        let refusal = || Status::resource_exhausted(REFUSED_RESPONSE);
        let limits = BodyLimits { refusal, ..BodyLimits::default() };
        let bound = move |body| {
            Body::new(BoundedBody { is_response: true, ..BoundedBody::new(body, charge, limits) })
        };
        Box::pin(async move { Ok(response.await?.map(bound)) })
    })
}

/// Whether [`charge_responses`] has dropped the response. The other member has executed the call.
pub fn is_refused_response(status: &Status) -> bool {
    status.code() == Code::ResourceExhausted && status.message() == REFUSED_RESPONSE
}

pub(super) struct BoundedBody {
    body: Body,
    limits: BodyLimits,
    /// The call may keep this charge after the body is dropped.
    charge: Arc<MemoryCharge>,
    /// The charge for the largest complete message. The gRPC library keeps the buffer of that message.
    decoded_bytes: usize,
    /// The received part of the next message, with its prefix.
    partial: Vec<u8>,
    /// The rest of the current frame.
    unread: Bytes,
    /// Becomes ready when this call must end, because too many unauthenticated calls are waiting.
    evicted: Option<oneshot::Receiver<()>>,
    timeout: Option<Pin<Box<Sleep>>>,
    /// True after the first message has arrived. From then on, there is no timeout between messages.
    has_first_message: bool,
    /// Waiting for a response needs no limit, because the caller has one.
    is_response: bool,
}

impl BoundedBody {
    pub fn new(body: Body, charge: Arc<MemoryCharge>, limits: BodyLimits) -> Self {
        Self {
            body,
            limits,
            charge,
            decoded_bytes: 0,
            partial: Vec::new(),
            unread: Bytes::new(),
            evicted: None,
            timeout: None,
            has_first_message: false,
            is_response: false,
        }
    }

    fn is_between_messages(&self) -> bool {
        self.partial.is_empty()
    }

    fn set_charge(&self, extra_bytes: usize) -> Result<(), Status> {
        self.charge.resize(self.decoded_bytes + extra_bytes).map_err(|_| (self.limits.refusal)())
    }

    /// Consumes the current frame up to the end of a message. Returns the message if it is complete.
    fn next_message(&mut self) -> Result<Option<Bytes>, Status> {
        let is_whole = self.is_between_messages() && is_one_message(&self.unread);
        if is_whole && self.unread.len() <= self.limits.max_bytes {
            return Ok(Some(std::mem::take(&mut self.unread)));
        }
        loop {
            let length = announced_length(&self.partial).unwrap_or(0);
            if length > self.limits.max_bytes {
                let text = format!("the message has {length} bytes; the limit is {}", self.limits.max_bytes);
                return Err(Status::out_of_range(text));
            }
            let (received, total) = (self.partial.len(), PREFIX_BYTES + length);
            if received == total {
                return Ok(Some(std::mem::take(&mut self.partial).into()));
            }
            if self.unread.is_empty() {
                // An empty part of the frame would keep the socket's whole read buffer in memory.
                self.unread = Bytes::new();
                return Ok(None);
            }
            let part = self.unread.split_to(self.unread.len().min(total - received));
            if received + part.len() > self.partial.capacity() {
                // The capacity doubles, but never exceeds the announced length.
                let capacity = total.min(received + part.len().max(received));
                self.set_charge(capacity)?;
                self.partial.reserve_exact(capacity - received);
            }
            self.partial.extend_from_slice(&part);
        }
    }

    fn pass_on(&mut self, message: Bytes) -> Result<Frame<Bytes>, Status> {
        // A small request must always fit.
        let factor = if message.len() < MEMORY_UNIT_BYTES { 1 } else { self.limits.decoded_factor };
        self.decoded_bytes = self.decoded_bytes.max(message.len() * factor.min(self.limits.decoded_factor));
        self.set_charge(0)?;
        self.has_first_message = true;
        self.timeout = None;
        Ok(Frame::data(message))
    }

    fn may_wait(&mut self, cx: &mut Context<'_>) -> bool {
        let Some(calls) = &self.limits.waiting_calls else {
            return self.set_charge(self.partial.capacity() + CALL_BYTES).is_ok();
        };
        let evicted = self.evicted.get_or_insert_with(|| calls.add());
        !evicted.is_terminated() && Pin::new(evicted).poll(cx).is_pending()
    }

    fn wait(&mut self, cx: &mut Context<'_>) -> Poll<NextFrame> {
        if self.is_response {
            return Poll::Pending;
        }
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

pub(super) fn busy() -> ErrorResponse {
    ErrorResponse::new(Code::ResourceExhausted, ErrorReason::Busy, MemoryExhausted)
        .with("retry_after_ms", 100)
}

impl http_body::Body for BoundedBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<NextFrame> {
        loop {
            if let Some(message) = self.next_message()? {
                return Poll::Ready(Some(self.pass_on(message)));
            }
            let Poll::Ready(frame) = Pin::new(&mut self.body).poll_frame(cx) else { return self.wait(cx) };
            self.unread = match frame {
                Some(Ok(frame)) => match frame.into_data() {
                    Ok(data) => data,
                    Err(trailers) => return Poll::Ready(Some(Ok(trailers))),
                },
                None if !self.is_between_messages() => {
                    self.partial = Vec::new();
                    let error = Status::internal("the stream ended in the middle of a message");
                    return Poll::Ready(Some(Err(error)));
                }
                end => return Poll::Ready(end),
            };
        }
    }

    fn is_end_stream(&self) -> bool {
        self.unread.is_empty() && self.is_between_messages() && self.body.is_end_stream()
    }
}

#[cfg(test)]
mod tests {
    use futures_util::stream;
    use futures_util::{FutureExt, StreamExt};
    use http_body_util::{BodyExt, StreamBody};

    use super::*;

    fn message(length: u32, sent: &[u8]) -> Vec<u8> {
        [&[0][..], &length.to_be_bytes(), sent].concat()
    }

    /// A body that returns these frames and then waits forever.
    fn body(frames: &[&[u8]], memory: &MemoryBudget, limits: BodyLimits) -> BoundedBody {
        let frames: Vec<_> =
            frames.iter().map(|data| Ok::<_, Status>(Frame::data(Bytes::copy_from_slice(data)))).collect();
        let body = Body::new(StreamBody::new(stream::iter(frames).chain(stream::pending())));
        BoundedBody::new(body, Arc::new(memory.unauthenticated().new_charge()), limits)
    }

    async fn next(body: &mut BoundedBody) -> Result<Vec<u8>, Code> {
        let frame = body.frame().await.unwrap().map_err(|status| status.code())?;
        Ok(frame.into_data().unwrap().to_vec())
    }

    #[tokio::test(start_paused = true)]
    async fn a_message_is_passed_on_once_it_is_complete() {
        let memory = MemoryBudget::new(1 << 30);
        let body = |frames: &[&[u8]]| body(frames, &memory, BodyLimits::default());
        let (first, second) = (message(3, b"abc"), message(2, b"de"));
        let both = [&first[..], &second].concat();
        let mut split = body(&[&first, &both[..4], &both[4..7], &both[7..]]);
        for expected in [&first, &first, &second] {
            assert_eq!(&next(&mut split).await.unwrap(), expected);
        }

        let mut partial = body(&[&message(1 << 20, b"a")]);
        assert_eq!(next(&mut partial).await, Err(Code::DeadlineExceeded), "the message never completes");
        let mut too_large = body(&[&message(1 << 31, b"a")]);
        assert_eq!(next(&mut too_large).await, Err(Code::OutOfRange));
    }

    #[tokio::test(start_paused = true)]
    async fn messages_use_the_memory_budget_until_their_calls_end() {
        let memory = MemoryBudget::new(8 * (256 << 10));
        let body = |frames: &[&[u8]]| body(frames, &memory, BodyLimits::default());
        let part = message(1 << 20, &[0; 200 << 10]);
        let mut first = body(&[&part]);
        assert!(next(&mut first).now_or_never().is_none());
        assert_eq!(next(&mut body(&[&part])).await, Err(Code::ResourceExhausted));
        drop(first);
        assert_eq!(next(&mut body(&[&part])).await, Err(Code::DeadlineExceeded));

        // Each frame ends within a message.
        let one = message(100 << 10, &[0; 100 << 10]);
        let messages = one.repeat(8);
        let mut stream = body(&messages.chunks(70 << 10).collect::<Vec<_>>());
        for _ in 0..8 {
            assert!(next(&mut stream).await.unwrap() == one);
        }
        assert_eq!(memory.unauthenticated().bytes(), one.len(), "the message is being executed");
    }

    #[tokio::test(start_paused = true)]
    async fn idle_unauthenticated_calls_do_not_block_new_ones() {
        let memory = MemoryBudget::new(1 << 30);
        let limits = BodyLimits { waiting_calls: Some(Arc::default()), ..BodyLimits::default() };
        let whole = message(0, &[]);
        let mut calls: Vec<_> =
            (0..=MAX_WAITING_CALLS).map(|_| body(&[&whole], &memory, limits.clone())).collect();
        for call in &mut calls {
            assert_eq!(next(call).await.unwrap(), whole);
            assert!(next(call).now_or_never().is_none(), "the request has not ended");
        }
        assert_eq!(next(&mut calls[0]).await, Err(Code::ResourceExhausted), "the oldest call ends");
        assert!(calls[1..].iter_mut().all(|call| next(call).now_or_never().is_none()));
    }
}
