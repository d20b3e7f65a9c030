//! Sends Raft append requests over a gRPC stream. A stream is much cheaper than one call per request.
//!
//! A stream carries one request at a time. The receiver ends each stream after a short time. So a sender that loses its
//! authorization cannot keep using the stream.

use std::time::Duration;

use elastickv_proto::v1;
use elastickv_proto::v1::peer_client::PeerClient;
use futures_util::stream;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tonic::transport::Channel;
use tonic::{Status, Streaming};

/// How long the receiver accepts requests on a stream. In an idle cluster, one stream carries several heartbeats.
pub const APPEND_STREAM_LIFETIME: Duration = Duration::from_secs(1);
/// The sender stops this much earlier than the receiver, so that its last request arrives in time.
const SENDER_MARGIN: Duration = Duration::from_millis(20);

#[derive(Debug)]
pub struct AppendStream {
    requests: mpsc::UnboundedSender<v1::AppendRequest>,
    responses: Streaming<v1::AppendResponse>,
    usable_until: Instant,
}

impl AppendStream {
    /// Opens a stream with its first request.
    pub async fn open(
        mut peer: PeerClient<Channel>,
        first: v1::AppendRequest,
    ) -> Result<(Self, v1::AppendResponse), Status> {
        let usable_until = Instant::now() + APPEND_STREAM_LIFETIME - SENDER_MARGIN;
        let (requests, mut queue) = mpsc::unbounded_channel();
        drop(requests.send(first));
        let mut responses =
            peer.stream_appends(stream::poll_fn(move |cx| queue.poll_recv(cx))).await?.into_inner();
        let response = responses.message().await?;
        Ok((
            Self { requests, responses, usable_until },
            response.ok_or_else(|| Status::unavailable("no response"))?,
        ))
    }

    /// Returns `None` if the stream has ended. Appends are idempotent, so the caller can retry on a new stream. A
    /// rejected request also ends the stream. In that case, the retry returns the reason for the rejection.
    pub async fn send(mut self, request: &v1::AppendRequest) -> Option<(Self, v1::AppendResponse)> {
        if Instant::now() >= self.usable_until {
            return None;
        }
        self.requests.send(request.clone()).ok()?;
        let response = self.responses.message().await.ok()??;
        Some((self, response))
    }
}
