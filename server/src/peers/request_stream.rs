//! Sends requests to another member over a gRPC stream. A stream is much cheaper than one RPC per request.
//!
//! A stream carries one request at a time. The receiver ends each stream after a short time. So a sender that loses its
//! authorization cannot keep using the stream. A failed request ends the stream too.

use std::time::Duration;

use elastickv_types::ErrorReason;
use futures_util::stream::{self, BoxStream};
use futures_util::{FutureExt, StreamExt};
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::{Code, Response, Status, Streaming};

use crate::error_response::{ErrorResponse, reason};

/// How long the receiver accepts requests on a stream. In an idle cluster, one stream carries several heartbeats.
pub const STREAM_LIFETIME: Duration = Duration::from_secs(1);
/// The sender stops this much earlier than the receiver, so that its last request arrives in time.
const SENDER_MARGIN: Duration = Duration::from_millis(20);

/// A stream for requests of type `Q` and responses of type `R`. Dropping it cancels the current request.
#[derive(derive_more::Debug)]
#[debug("RequestStream")]
pub struct RequestStream<Q, R> {
    requests: mpsc::UnboundedSender<Q>,
    responses: Streaming<R>,
    usable_until: Instant,
}

impl<Q, R: Send + 'static> RequestStream<Q, R> {
    /// Opens a stream with its first request. `start` starts the RPC.
    pub(crate) async fn open<F>(
        first: Q,
        start: impl FnOnce(UnboundedReceiverStream<Q>) -> F,
    ) -> Result<(Self, R), Status>
    where
        F: Future<Output = Result<Response<Streaming<R>>, Status>>,
    {
        let usable_until = Instant::now() + STREAM_LIFETIME - SENDER_MARGIN;
        let (requests, queue) = mpsc::unbounded_channel();
        drop(requests.send(first));
        let responses = start(queue.into()).await?.into_inner();
        Self { requests, responses, usable_until }.receive().await
    }

    /// Returns `None` if the stream has ended and the receiver has certainly not executed the request.
    pub(crate) async fn send(mut self, request: Q) -> Option<Result<(Self, R), Status>> {
        if Instant::now() >= self.usable_until || self.responses.message().now_or_never().is_some() {
            self.close();
            return None;
        }
        self.requests.send(request).ok()?;
        match self.receive().await {
            Err(status) if reason(&status).as_deref() == Some(ErrorReason::StreamExpired.name()) => None,
            result => Some(result),
        }
    }

    /// Ends the stream without a reset. After too many resets, the HTTP/2 library would close the whole connection.
    pub fn close(self) {
        let mut responses = self.responses;
        elastickv_sys::task::spawn(async move { drop(responses.message().await) });
    }

    async fn receive(mut self) -> Result<(Self, R), Status> {
        // The stream can also end without an error if the receiver has failed while it executed the request.
        let response = self.responses.message().await?.ok_or_else(|| Status::unavailable("no response"))?;
        Ok((self, response))
    }
}

/// Answers the requests of a stream in order, until `expired` is ready. A request that has begun is still answered.
pub(crate) async fn answer_stream<Q, R, F>(
    mut requests: Streaming<Q>,
    expired: impl Future<Output = ()> + Send + 'static,
    answer: impl Fn(Q) -> F + Send + 'static,
) -> Result<Response<BoxStream<'static, Result<R, Status>>>, Status>
where
    Q: Send + 'static,
    R: Send + 'static,
    F: Future<Output = Result<R, Status>> + Send + 'static,
{
    // A successful response ends the throttling of the connection. So check the first request before responding.
    let first =
        requests.message().await?.ok_or_else(|| ErrorResponse::malformed("the stream has no request"))?;
    let first = answer(first).await?;
    let later = requests.take_until(expired).then(move |request| {
        let response = request.map(&answer);
        async move { response?.await }
    });
    let end = async {
        Err(ErrorResponse::new(Code::Unavailable, ErrorReason::StreamExpired, "open a new stream").into())
    };
    Ok(Response::new(stream::iter([Ok(first)]).chain(later).chain(stream::once(end)).boxed()))
}
