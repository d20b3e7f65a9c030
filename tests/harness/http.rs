//! A minimal client for a server's HTTP listener.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

const DEADLINE: Duration = Duration::from_secs(10);

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct HttpResponse {
    pub status: u16,
    pub body: String,
}

/// Request `path` from `address` (`host:port`).
pub async fn get(address: &str, path: &str) -> Result<HttpResponse> {
    let response = tokio::time::timeout(DEADLINE, async {
        let stream = TcpStream::connect(address).await.with_context(|| format!("cannot reach {address}"))?;
        exchange(stream, address, path, "").await
    });
    response.await.with_context(|| format!("no answer from {address}{path} within {DEADLINE:?}"))?
}

/// Like [`get`], over TLS and with an optional bearer token.
pub async fn get_with_tls(
    address: &str,
    path: &str,
    config: Arc<ClientConfig>,
    token: Option<&str>,
) -> Result<HttpResponse> {
    let header = token.map_or_default(|token| format!("Authorization: Bearer {token}\r\n"));
    let response = tokio::time::timeout(DEADLINE, async {
        let stream = TcpStream::connect(address).await?;
        let name = ServerName::IpAddress(address.parse::<SocketAddr>()?.ip().into());
        exchange(TlsConnector::from(config).connect(name, stream).await?, address, path, &header).await
    });
    response.await.with_context(|| format!("no answer from {address}{path} within {DEADLINE:?}"))?
}

async fn exchange(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    address: &str,
    path: &str,
    headers: &str,
) -> Result<HttpResponse> {
    let request = format!("GET {path} HTTP/1.1\r\nHost: {address}\r\n{headers}Connection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await?;
    let mut response = Vec::new();
    stream.read_to_end(&mut response).await?;
    parse(&String::from_utf8_lossy(&response))
        .with_context(|| format!("invalid HTTP response from {address}{path}"))
}

fn parse(response: &str) -> Option<HttpResponse> {
    let (head, body) = response.split_once("\r\n\r\n")?;
    let status = head.split(' ').nth(1)?.parse().ok()?;
    let chunked = head.to_ascii_lowercase().contains("transfer-encoding: chunked");
    let body = if chunked { join_chunks(body)? } else { body.to_owned() };
    Some(HttpResponse { status, body })
}

fn join_chunks(mut rest: &str) -> Option<String> {
    let mut body = String::new();
    loop {
        let (size, after) = rest.split_once("\r\n")?;
        let size = usize::from_str_radix(size.split(';').next()?.trim(), 16).ok()?;
        if size == 0 {
            return Some(body);
        }
        body.push_str(after.get(..size)?);
        rest = after.get(size..)?.strip_prefix("\r\n")?;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plain_and_chunked_responses_are_parsed() {
        let plain = parse("HTTP/1.1 503 Service Unavailable\r\nContent-Length: 4\r\n\r\nno\nq");
        assert_eq!(plain, Some(HttpResponse { status: 503, body: "no\nq".to_owned() }));
        let chunked =
            parse("HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n2\r\nde\r\n0\r\n\r\n");
        assert_eq!(chunked, Some(HttpResponse { status: 200, body: "abcde".to_owned() }));
        assert_eq!(parse("nonsense"), None);
    }
}
