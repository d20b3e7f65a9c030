//! Client connections.
//!
//! In TLS 1.3, the client finishes the handshake before the server has checked the client's certificate. If the server
//! rejects the certificate, the client gets a TLS alert instead of the first response. The client may already have sent
//! a request, but the server has not read that request. A [`RejectionAwareStream`] records the alert, so that callers
//! can distinguish a rejected certificate from a broken connection.

use std::io;
use std::path::Path;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};

use elastickv_sys::private_files::OthersAccess;
use elastickv_types::NodeName;
use http::Uri;
use hyper_util::rt::TokioIo;
use rustls::ClientConfig;
use rustls::client::Resumption;
use rustls::crypto::aws_lc_rs;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use crate::names::first_expiry_ms;
use crate::{ReloadingCertificates, TlsError, pem_files};

/// The reason why the server rejected this client. It is empty if there was no rejection.
#[derive(Clone, Debug, Default)]
pub struct HandshakeRejection(Arc<OnceLock<String>>);

impl HandshakeRejection {
    pub fn get(&self) -> Option<&str> {
        self.0.get().map(String::as_str)
    }
}

/// A connection that records why the server rejected the client.
#[derive(Debug)]
pub struct RejectionAwareStream<S> {
    stream: S,
    /// Whether the server has sent application data, which means that it accepted the client.
    accepted: bool,
    reason: HandshakeRejection,
}

/// Checks whether the first data from a server is a rejection.
trait RejectionAlert {
    fn rejection(read: &io::Result<()>, first: Option<u8>) -> Option<String>;
}

impl RejectionAlert for TlsStream<TcpStream> {
    fn rejection(read: &io::Result<()>, _: Option<u8>) -> Option<String> {
        match read.as_ref().err()?.get_ref()?.downcast_ref::<rustls::Error>()? {
            rustls::Error::AlertReceived(alert) => {
                Some(format!("the server rejected the certificate: {alert:?}"))
            }
            _ => None,
        }
    }
}

/// The rejection of a client that connects without TLS.
pub const TLS_REQUIRED: &str = "the server requires TLS";

/// The first byte of a TLS alert. An HTTP/2 response cannot be mistaken for an alert, because its first byte is 0.
const ALERT: u8 = 21;

/// A server that expects TLS answers a plaintext request with a TLS alert, and does not process the request.
impl RejectionAlert for TcpStream {
    fn rejection(_: &io::Result<()>, first: Option<u8>) -> Option<String> {
        (first == Some(ALERT)).then(|| TLS_REQUIRED.to_owned())
    }
}

impl<S: AsyncRead + RejectionAlert + Unpin> AsyncRead for RejectionAwareStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = into.filled().len();
        let read = ready!(Pin::new(&mut self.stream).poll_read(cx, into));
        let first = into.filled().get(before).copied();
        if !self.accepted
            && let Some(rejection) = S::rejection(&read, first)
        {
            self.reason.0.get_or_init(|| rejection);
        }
        self.accepted |= first.is_some();
        Poll::Ready(read)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for RejectionAwareStream<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }
}

/// Connects to the host and port of a URI without TLS.
pub async fn dial_plaintext(
    uri: Uri,
    reason: HandshakeRejection,
) -> io::Result<TokioIo<RejectionAwareStream<TcpStream>>> {
    Ok(TokioIo::new(RejectionAwareStream { stream: connect_tcp(&uri).await?, accepted: false, reason }))
}

/// Whether a connection failed in the TLS handshake.
pub fn is_handshake_error(error: &io::Error) -> bool {
    error.get_ref().is_some_and(|inner| inner.is::<rustls::Error>())
}

async fn dial(
    uri: &Uri,
    config: Arc<ClientConfig>,
    name: ServerName<'static>,
    reason: HandshakeRejection,
) -> io::Result<TokioIo<RejectionAwareStream<TlsStream<TcpStream>>>> {
    let stream = TlsConnector::from(config).connect(name, connect_tcp(uri).await?).await?;
    Ok(TokioIo::new(RejectionAwareStream { stream, accepted: false, reason }))
}

async fn connect_tcp(uri: &Uri) -> io::Result<TcpStream> {
    let no_host = || io::Error::new(io::ErrorKind::InvalidInput, "the address has no host");
    let port = uri.port_u16().ok_or_else(no_host)?;
    let tcp = TcpStream::connect((strip_brackets(uri.host().ok_or_else(no_host)?), port)).await?;
    tcp.set_nodelay(true)?;
    Ok(tcp)
}

/// Removes the brackets around an IPv6 address.
fn strip_brackets(host: &str) -> &str {
    host.strip_circumfix('[', ']').unwrap_or(host)
}

/// The TLS settings of a client: trusted certificate authorities, and an optional client certificate.
#[derive(Clone, Debug)]
pub struct Dialer {
    config: Arc<ClientConfig>,
    /// The name that the server's certificate must contain. `None` means the host name.
    server_name: Option<ServerName<'static>>,
    not_after_ms: Option<u64>,
}

impl Dialer {
    pub fn load(
        authority: &Path,
        own: Option<(&Path, &Path)>,
        server_name: Option<&str>,
    ) -> Result<Self, TlsError> {
        let roots = pem_files::roots(authority, &pem_files::read(authority, OthersAccess::ReadAnyOwner)?)?;
        let builder = ClientConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()))
            .with_safe_default_protocol_versions()
            .map_err(TlsError::setup)?
            .with_root_certificates(roots);
        let mut not_after_ms = None;
        let mut config = match own {
            None => builder.with_no_client_auth(),
            Some((certificate, key)) => {
                let chain =
                    pem_files::certificates(certificate, &pem_files::read(certificate, OthersAccess::Read)?)?;
                not_after_ms = first_expiry_ms(chain.iter());
                let private = zeroize::Zeroizing::new(pem_files::read(key, OthersAccess::Nothing)?);
                let private = pem_files::key(key, &private)?;
                let config = builder.with_client_auth_cert(chain, private);
                config.map_err(|error| TlsError::key_mismatch(certificate, key, error))?
            }
        };
        config.alpn_protocols = vec![b"h2".to_vec()];
        config.resumption = Resumption::disabled();
        let server_name = server_name.map(parse_server_name).transpose()?;
        Ok(Self { config: Arc::new(config), server_name, not_after_ms })
    }

    /// When the client certificate expires, in Unix milliseconds.
    pub fn not_after_ms(&self) -> Option<u64> {
        self.not_after_ms
    }

    /// Connects to the host and port of a URI.
    pub async fn dial(
        self,
        uri: Uri,
        reason: HandshakeRejection,
    ) -> io::Result<TokioIo<RejectionAwareStream<TlsStream<TcpStream>>>> {
        let name = match self.server_name {
            Some(name) => name,
            None => parse_server_name(strip_brackets(uri.host().unwrap_or_default()))
                .map_err(|error| io::Error::new(io::ErrorKind::InvalidInput, error.to_string()))?,
        };
        dial(&uri, self.config, name, reason).await
    }
}

fn parse_server_name(text: &str) -> Result<ServerName<'static>, TlsError> {
    ServerName::try_from(text.to_owned()).map_err(|_| TlsError::ServerName { name: text.to_owned() })
}

/// Connects to one other node. Each new connection uses the current certificates.
#[derive(Clone, Debug)]
pub struct NodeDialer {
    pub certificates: Arc<ReloadingCertificates>,
    pub expected: NodeName,
}

impl NodeDialer {
    pub async fn dial(self, uri: Uri) -> io::Result<TokioIo<RejectionAwareStream<TlsStream<TcpStream>>>> {
        let config = self.certificates.client_config(&self.expected).map_err(io::Error::other)?;
        // TLS requires a server name, so pass a fixed one. The verifier checks the URI in the certificate instead.
        let name = ServerName::try_from(NODE_SERVER_NAME).map_err(io::Error::other)?;
        dial(&uri, config, name, HandshakeRejection::default()).await
    }
}

const NODE_SERVER_NAME: &str = "node.elastickv";
