//! An accepted connection, and the identity of its client.

use std::fmt::Debug;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use elastickv_access::ConnectionSlot;
use elastickv_tls::PresentedCertificate;
use futures_util::future::{BoxFuture, Fuse, FusedFuture, FutureExt};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::Sleep;
use tonic::transport::server::Connected;

use super::call_memory::ConnectionMemory;
use super::connection_limit::ConnectionPermit;
use super::throttle::{CallCounter, ReadThrottle};
use crate::coalesce::WriteCoalescer;

/// How long a connection may stay open without authentication.
const AUTHENTICATION_TIMEOUT: Duration = Duration::from_secs(10);

/// Information about the client of a connection. Handlers find this value in the extensions of a request.
#[derive(Clone, Debug)]
pub struct ConnectionInfo {
    pub address: SocketAddr,
    /// The client certificate, validated during the handshake.
    pub certificate: Option<Arc<PresentedCertificate>>,
    /// The memory limits of this connection. `None` if a test disables them.
    pub(super) memory: Option<Arc<ConnectionMemory>>,
    /// True after a call on this connection was authenticated.
    authenticated: Arc<AtomicBool>,
    pub calls: Arc<CallCounter>,
    pub user_slot: Arc<ConnectionSlot>,
}

impl ConnectionInfo {
    pub fn new(
        address: SocketAddr,
        certificate: Option<Arc<PresentedCertificate>>,
        memory: Option<Arc<ConnectionMemory>>,
    ) -> Self {
        Self {
            address,
            certificate,
            memory,
            authenticated: Arc::default(),
            calls: Arc::default(),
            user_slot: Arc::default(),
        }
    }

    pub fn set_authenticated(&self) {
        self.authenticated.store(true, Ordering::Relaxed);
    }

    pub(super) fn is_authenticated(&self) -> bool {
        self.certificate.is_some() || self.authenticated.load(Ordering::Relaxed)
    }
}

/// A TCP connection, with or without TLS.
pub trait ClientStream: AsyncRead + AsyncWrite + Send + Debug {}

impl<T: AsyncRead + AsyncWrite + Send + Debug> ClientStream for T {}

#[derive(derive_more::Debug)]
pub struct InboundConnection {
    stream: Pin<Box<dyn ClientStream>>,
    pub info: ConnectionInfo,
    /// The deadline for authentication. A connection that misses it is closed.
    authentication_timeout: Option<Pin<Box<Sleep>>>,
    /// Ends when the connection must close, because it uses too much memory.
    #[debug(skip)]
    evicted: Option<Fuse<BoxFuture<'static, ()>>>,
    throttle: ReadThrottle,
    coalescer: WriteCoalescer,
    /// Counts the connection until it is closed.
    _permit: ConnectionPermit,
}

impl InboundConnection {
    pub fn new(stream: impl ClientStream + 'static, info: ConnectionInfo, permit: ConnectionPermit) -> Self {
        let (throttle, coalescer) = (ReadThrottle::new(), WriteCoalescer::default());
        let account = info.memory.as_ref().map(|memory| memory.account.clone());
        Self {
            evicted: account.map(|account| async move { account.evicted().await }.boxed().fuse()),
            stream: Box::pin(stream),
            info,
            authentication_timeout: None,
            throttle,
            coalescer,
            _permit: permit,
        }
    }

    /// Closes the connection unless it is authenticated in time.
    pub fn requiring_authentication(mut self) -> Self {
        if self.info.certificate.is_none() {
            self.authentication_timeout = Some(Box::pin(tokio::time::sleep(AUTHENTICATION_TIMEOUT)));
        }
        self
    }

    /// Returns the stream without throttle, timeout and write buffer, for a protocol that has its own limits.
    pub fn into_parts(self) -> (Pin<Box<dyn ClientStream>>, ConnectionInfo, ConnectionPermit) {
        (self.stream, self.info, self._permit)
    }

    fn check_eviction(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        let is_evicted = |evicted: &mut Fuse<BoxFuture<'static, ()>>| {
            evicted.is_terminated() || evicted.poll_unpin(cx).is_ready()
        };
        if self.evicted.as_mut().is_some_and(is_evicted) {
            return Err(io::Error::new(io::ErrorKind::OutOfMemory, "the connection uses too much memory"));
        }
        Ok(())
    }

    fn is_timed_out(&mut self, cx: &mut Context<'_>) -> bool {
        if self.authentication_timeout.is_some() && self.info.is_authenticated() {
            self.authentication_timeout = None;
        }
        self.authentication_timeout.as_mut().is_some_and(|end| end.as_mut().poll(cx).is_ready())
    }
}

impl Connected for InboundConnection {
    type ConnectInfo = ConnectionInfo;

    fn connect_info(&self) -> ConnectionInfo {
        self.info.clone()
    }
}

impl AsyncRead for InboundConnection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.check_eviction(cx)?;
        if self.is_timed_out(cx) {
            return Poll::Ready(Ok(()));
        }
        let Self { stream, info, throttle, coalescer, .. } = &mut *self;
        // Reading continues even if the flush has to wait for the client.
        let _pending = coalescer.poll_due_flush(stream.as_mut(), cx)?;
        match info.memory.is_none() || info.is_authenticated() {
            true => stream.as_mut().poll_read(cx, into),
            false => throttle.poll_read(&info.calls, stream.as_mut(), cx, into),
        }
    }
}

impl AsyncWrite for InboundConnection {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[io::IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.check_eviction(cx)?;
        let Self { stream, info, coalescer, .. } = &mut *self;
        // Unknown clients get no buffer, so that they use less memory. A known client never becomes unknown.
        match info.is_authenticated() || info.calls.is_lifted() {
            true => coalescer.poll_write(stream.as_mut(), cx, slices),
            false => stream.as_mut().poll_write_vectored(cx, slices),
        }
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.check_eviction(cx)?;
        let Self { stream, coalescer, .. } = &mut *self;
        coalescer.poll_flush(stream.as_mut(), cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.check_eviction(cx)?;
        let Self { stream, coalescer, .. } = &mut *self;
        ready!(coalescer.poll_flush_now(stream.as_mut(), cx))?;
        stream.as_mut().poll_shutdown(cx)
    }
}
