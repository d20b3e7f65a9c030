//! A listener that accepts connections and completes their TLS handshakes.
//!
//! Handshakes run in parallel. Their number and duration are limited. Otherwise, a client could block other clients by
//! opening connections and sending nothing.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use elastickv_tls::{PresentedCertificate, ReloadingCertificates, ServerConfig};
use futures_util::stream;
use futures_util::{FutureExt, Stream, StreamExt};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

use super::call_memory::ConnectionMemory;
use super::connection::{ConnectionInfo, InboundConnection};
use super::connection_limit::ConnectionLimit;
use super::handshakes::{HandshakeSlot, HandshakeSlots};

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a rejected client may take to read the error.
const READ_ERROR_TIMEOUT: Duration = Duration::from_secs(1);
/// Delay after an error of the listener itself.
const RETRY_DELAY: Duration = Duration::from_millis(50);

#[derive(Clone, Debug)]
pub struct Listener {
    pub socket: Arc<TcpListener>,
    /// `None` without TLS.
    pub certificates: Option<Arc<ReloadingCertificates>>,
    /// Returns the TLS configuration for the protocol of this listener.
    pub tls_config: fn(&ReloadingCertificates) -> Arc<ServerConfig>,
    pub limit: Arc<ConnectionLimit>,
}

impl Listener {
    /// Returns connections in the order in which their handshakes finish. Dropping the stream cancels pending
    /// handshakes, but the socket stays open.
    pub fn connections(&self) -> impl Stream<Item = io::Result<InboundConnection>> + Send + use<> {
        let slots = HandshakeSlots::new(self.limit.handshakes);
        let handshakes = stream::unfold((self.clone(), slots), |(listener, mut slots)| async move {
            let accepted = listener.accept().await;
            let handshake = listener.clone().establish(accepted, slots.acquire().await).boxed();
            Some((handshake, (listener, slots)))
        });
        // With one more than the slots, the listener keeps accepting while all slots are in use.
        handshakes.buffer_unordered(self.limit.handshakes + 1).filter_map(std::future::ready).map(Ok)
    }

    async fn accept(&self) -> (TcpStream, SocketAddr) {
        loop {
            match self.socket.accept().await {
                Ok(accepted) => return accepted,
                // A typical cause is too many open files. Retry slowly, and limit the number of log lines.
                Err(error) => self.limit.log_rejected(&error.to_string()),
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    /// Returns the current TLS configuration and the version number of the certificate files. The number is read first.
    /// So if the files change meanwhile, an old configuration never gets the new number.
    fn config(&self) -> Option<(Arc<ServerConfig>, u64)> {
        let certificates = self.certificates.as_ref()?;
        let generation = certificates.generation();
        Some(((self.tls_config)(certificates), generation))
    }

    async fn establish(
        self,
        (stream, address): (TcpStream, SocketAddr),
        slot: Arc<HandshakeSlot>,
    ) -> Option<InboundConnection> {
        // If the socket is closed already, the first read reports the error.
        drop(stream.set_nodelay(true));
        let Some(config) = self.config() else {
            let info = ConnectionInfo::new(address, None, self.limit.new_memory());
            return Some(InboundConnection::new(stream, info, self.limit.acquire()?));
        };
        let handshake = async {
            stream.peek(&mut [0]).await?;
            slot.record_data();
            tls_handshake(config, stream, address, self.limit.new_memory()).await
        };
        let result = tokio::select! {
            biased;
            result = handshake => Some(result),
            _ = tokio::time::timeout(HANDSHAKE_TIMEOUT, slot.evicted()) => None,
        };
        match result {
            Some(Ok((stream, info))) => {
                if let Some((files, presented)) = self.certificates.as_ref().zip(info.certificate.as_ref()) {
                    files.client_expiries().record(&presented.names);
                }
                let permit = match info.certificate {
                    Some(_) => self.limit.acquire()?,
                    None => self.limit.acquire_without_certificate()?,
                };
                return Some(InboundConnection::new(stream, info, permit).requiring_authentication());
            }
            Some(Err(error)) if error.kind() == io::ErrorKind::UnexpectedEof => {
                tracing::debug!(%address, "a connection ended before its TLS handshake");
            }
            Some(Err(error)) => {
                let suppressed = self.limit.may_log()?;
                tracing::warn!(%address, %error, suppressed, "a TLS handshake failed");
            }
            None => {
                let suppressed = self.limit.may_log()?;
                tracing::warn!(%address, suppressed, "a TLS handshake took too long; the connection is closed");
            }
        }
        None
    }
}

async fn tls_handshake(
    (config, generation): (Arc<ServerConfig>, u64),
    stream: TcpStream,
    address: SocketAddr,
    memory: Option<Arc<ConnectionMemory>>,
) -> io::Result<(TlsStream<TcpStream>, ConnectionInfo)> {
    let stream = match TlsAcceptor::from(config).accept(stream).into_fallible().await {
        Ok(stream) => stream,
        Err((error, stream)) => {
            drop(tokio::time::timeout(READ_ERROR_TIMEOUT, wait_until_closed(stream)).await);
            return Err(error);
        }
    };
    let (_, session) = stream.get_ref();
    let certificate = PresentedCertificate::read(session.peer_certificates().unwrap_or_default(), generation);
    let certificate =
        certificate.map_err(|reason| io::Error::new(io::ErrorKind::InvalidData, reason))?.map(Arc::new);
    Ok((stream, ConnectionInfo::new(address, certificate, memory)))
}

/// Reads until the client closes the connection. Closing a socket with unread data resets the connection. The client
/// would then lose the TLS alert that explains the error.
async fn wait_until_closed(mut stream: TcpStream) -> io::Result<()> {
    stream.shutdown().await?;
    let mut unread = [0; 1024];
    while stream.read(&mut unread).await? > 0 {}
    Ok(())
}
