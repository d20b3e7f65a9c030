//! A listener that accepts connections and completes their TLS handshakes.
//!
//! Handshakes run in parallel. Their number and duration are limited. Otherwise, a client could block other clients by
//! opening connections and sending nothing. A busy client may need many seconds, so the limit is short only while all
//! slots for handshakes are in use.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use elastickv_tls::{PresentedCertificate, ReloadingCertificates, ServerConfig};
use futures_util::stream;
use futures_util::{FutureExt, Stream, StreamExt};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

use super::call_memory::ConnectionMemory;
use super::connection::{ConnectionInfo, InboundConnection};
use super::connection_limit::ConnectionLimit;

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(30);
/// The timeout while all slots are in use. It is shorter than the connect timeout of members, so a stalled handshake
/// ends before a waiting member gives up.
const CROWDED_HANDSHAKE_TIMEOUT: Duration = Duration::from_millis(1500);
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
        let listener = self.clone();
        let used_slots = watch::Sender::new(0);
        let establish = move |accepted| {
            let (listener, used_slots) = (listener.clone(), used_slots.clone());
            async move {
                used_slots.send_modify(|used| *used += 1);
                let timeout = handshake_timeout(used_slots.subscribe(), listener.limit.handshakes);
                let connection = listener.establish(accepted, timeout).await;
                used_slots.send_modify(|used| *used -= 1);
                connection
            }
            .boxed()
        };
        stream::unfold(self.clone(), |listener| async move { Some((listener.accept().await, listener)) })
            .map(establish)
            .buffer_unordered(self.limit.handshakes)
            .filter_map(std::future::ready)
            .map(Ok)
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
        timeout: impl Future<Output = ()>,
    ) -> Option<InboundConnection> {
        // If the socket is closed already, the first read reports the error.
        drop(stream.set_nodelay(true));
        let Some(config) = self.config() else {
            let info = ConnectionInfo::new(address, None, self.limit.new_memory());
            return Some(InboundConnection::new(stream, info, self.limit.acquire()?));
        };
        let handshake = tls_handshake(config, stream, address, self.limit.new_memory());
        let result = tokio::select! {
            biased;
            result = handshake => Some(result),
            () = timeout => None,
        };
        match result {
            Some(Ok((stream, info))) => {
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

/// Returns when a handshake must end.
async fn handshake_timeout(mut used_slots: watch::Receiver<usize>, slots: usize) {
    let crowded = async {
        tokio::time::sleep(CROWDED_HANDSHAKE_TIMEOUT).await;
        drop(used_slots.wait_for(|used| *used >= slots).await);
    };
    drop(tokio::time::timeout(HANDSHAKE_TIMEOUT, crowded).await);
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

#[cfg(test)]
mod tests {
    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_slow_handshake_ends_early_only_if_all_slots_are_in_use() {
        let secs = Duration::from_secs;
        for (full_after, expected) in
            [(secs(0), CROWDED_HANDSHAKE_TIMEOUT), (secs(5), secs(5)), (secs(60), HANDSHAKE_TIMEOUT)]
        {
            let (used_slots, started) = (watch::Sender::new(1), Instant::now());
            let fill = tokio::time::sleep(full_after).map(|()| used_slots.send_replace(2));
            let timeout = handshake_timeout(used_slots.subscribe(), 2).map(|()| started.elapsed());
            assert_eq!(tokio::join!(timeout, fill).0, expected);
        }
    }
}
