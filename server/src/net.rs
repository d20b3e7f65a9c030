//! Configuration of all listeners and outbound connections.

use std::error::Error;
use std::net::SocketAddr;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use elastickv_tls::{HandshakeRejection, NodeDialer, dial_plaintext};
use elastickv_types::PeerAddress;
use futures_util::future::{BoxFuture, FutureExt, TryFutureExt};
use http::{Request, Response};
use hyper_util::rt::TokioIo;
use tokio::net::{TcpListener, TcpSocket};
use tonic::Status;
use tonic::body::Body;
use tonic::transport::Endpoint;
use tower::ServiceExt;

use crate::coalesce::CoalescedStream;
use crate::exit::StopReason;

/// This timeout must be longer than the TLS handshake timeout of a crowded listener.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
const KEEP_ALIVE: Duration = Duration::from_secs(5);
/// Large enough for a replication message or a page of a scan.
pub const LARGEST_MESSAGE: usize = 72 << 20;
const STREAM_WINDOW: u32 = 2 << 20;
const CONNECTION_WINDOW: u32 = 8 << 20;
/// Concurrent calls per connection. Clients queue further calls.
pub const MAX_STREAMS: u32 = 1024;
/// Connections that wait until they are accepted. The kernel drops further ones, and their clients retry only after a
/// second. A flood fills the default of 128 during any short stall of the node.
const BACKLOG: u32 = 4096;

/// Binds the port. Connections wait until they are accepted.
pub(crate) fn listen(address: SocketAddr) -> Result<Arc<TcpListener>, StopReason> {
    bind(address).map(Arc::new).map_err(|error| {
        let what = format!("cannot listen on {address}: {error}");
        let advice = match error.kind() {
            std::io::ErrorKind::AddrNotAvailable => "choose an address of this machine",
            _ => "stop the process that uses it, or choose another address",
        };
        StopReason::refused("AddressInUse", what, advice)
    })
}

fn bind(address: SocketAddr) -> std::io::Result<TcpListener> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

/// The maximum size of request metadata. Each entry counts as its length plus 32 bytes.
const MAX_HEADER_BYTES: u32 = 8 << 10;

pub fn server() -> tonic::transport::Server {
    tonic::transport::Server::builder()
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .max_concurrent_streams(MAX_STREAMS)
        .http2_max_header_list_size(MAX_HEADER_BYTES)
        .http2_keepalive_interval(Some(KEEP_ALIVE))
        .tcp_nodelay(true)
}

type ChannelFuture = BoxFuture<'static, Result<Response<Body>, Status>>;

/// Carries gRPC calls to another node.
#[derive(Clone, derive_more::Debug)]
#[debug("Channel")]
pub struct Channel(Arc<dyn Fn(Request<Body>) -> ChannelFuture + Send + Sync>);

impl Channel {
    pub fn new(call: impl Fn(Request<Body>) -> ChannelFuture + Send + Sync + 'static) -> Self {
        Self(Arc::new(call))
    }
}

impl tower::Service<Request<Body>> for Channel {
    type Response = Response<Body>;
    type Error = Status;
    type Future = ChannelFuture;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Status>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> ChannelFuture {
        self.0(request)
    }
}

/// Returns a channel that connects on first use and reconnects after a failure.
pub fn channel(address: &PeerAddress, dialer: Option<NodeDialer>) -> Result<Channel, String> {
    let endpoint = Endpoint::from_shared(format!("http://{address}")).map_err(|error| error.to_string())?;
    let endpoint = endpoint
        .connect_timeout(CONNECT_TIMEOUT)
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .http2_keep_alive_interval(KEEP_ALIVE)
        .keep_alive_timeout(KEEP_ALIVE)
        .keep_alive_while_idle(true)
        // The data of cancelled calls counts as errors. So clients could make this node close the connection.
        .http2_max_local_error_reset_streams(None);
    let channel = match dialer {
        Some(dialer) => endpoint.connect_with_connector_lazy(tower::service_fn(move |uri| {
            dialer.clone().dial(uri).map_ok(coalesced)
        })),
        None => endpoint.connect_with_connector_lazy(tower::service_fn(|uri| {
            dial_plaintext(uri, HandshakeRejection::default()).map_ok(coalesced)
        })),
    };
    Ok(Channel::new(move |request| {
        channel.clone().oneshot(request).map_err(|error| Status::from_error(error.into())).boxed()
    }))
}

fn coalesced<S>(connection: TokioIo<S>) -> TokioIo<CoalescedStream<S>> {
    TokioIo::new(CoalescedStream::new(connection.into_inner()))
}

/// Whether a call failed before a connection was established, so that nothing was sent.
pub fn never_sent(status: &Status) -> bool {
    std::iter::successors(status.source(), |error| (*error).source())
        .any(|error| error.is::<tonic::ConnectError>())
}
