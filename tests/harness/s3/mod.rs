//! A client for the S3 protocol, and histories of its use. The client never retries a request.

pub mod events;
pub mod histories;
mod proxy;
mod signature;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use elastickv_proto::v1;
use elastickv_types::Span;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::time::{Instant, timeout};
use tokio_rustls::TlsConnector;

use crate::client::NodeClient;
use crate::dynamodb::Credentials;
use crate::endpoint::{Endpoint, Stream};
use crate::wait::TIMEOUT;
pub use proxy::Proxy;
pub use signature::{SignedRequest, UNSIGNED_PAYLOAD, sha256};

/// The size of the server's chunks.
pub const CHUNK_BYTES: usize = 512 << 10;
const MAX_IDLE_TIME: Duration = Duration::from_secs(2);

pub type Headers<'a> = &'a [(&'a str, &'a str)];

pub struct Connection(pub BufReader<Box<dyn Stream>>);

pub struct S3Client {
    endpoint: Endpoint,
    pub credentials: Credentials,
    tls: Option<Arc<ClientConfig>>,
    idle: Option<(Connection, Instant)>,
}

#[derive(Clone)]
pub struct Response {
    pub status: u16,
    /// The names are in lower case.
    pub headers: BTreeMap<String, String>,
    pub body: Vec<u8>,
}

impl S3Client {
    pub fn new(endpoint: impl Into<Endpoint>) -> Self {
        Self { endpoint: endpoint.into(), credentials: Credentials::default(), tls: None, idle: None }
    }

    pub fn with_credentials(self, credentials: Credentials) -> Self {
        Self { credentials, ..self }
    }

    pub fn with_tls(self, config: Arc<ClientConfig>) -> Self {
        Self { tls: Some(config), ..self }
    }

    /// `line` is the method and the target, such as `GET /bucket/key?tagging`. The target must be escaped.
    pub fn sign(&self, line: &str, headers: Headers<'_>) -> SignedRequest {
        SignedRequest::new(&self.credentials, &self.endpoint.address.to_string(), line, headers)
    }

    /// An error response is returned like any other response.
    pub async fn call(
        &mut self,
        line: &str,
        headers: Headers<'_>,
        body: impl AsRef<[u8]>,
    ) -> Result<Response> {
        let head = self.sign(line, headers).head(body.as_ref().len());
        self.send(&head, body.as_ref()).await
    }

    /// An error response is an error.
    pub async fn run(&mut self, line: &str, body: impl AsRef<[u8]>) -> Result<Response> {
        self.call(line, &[], body).await?.success().with_context(|| format!("{line} failed"))
    }

    /// A request without a signature.
    pub async fn call_anonymously(
        &mut self,
        line: &str,
        headers: Headers<'_>,
        body: &[u8],
    ) -> Result<Response> {
        let host = self.endpoint.address.to_string();
        let all = BTreeMap::from_iter([("host", host.as_str())].iter().chain(headers).copied());
        let headers = String::from_iter(all.iter().map(|(name, value)| format!("{name}: {value}\r\n")));
        self.send(&format!("{line} HTTP/1.1\r\n{headers}content-length: {}\r\n\r\n", body.len()), body).await
    }

    pub async fn send(&mut self, head: &str, body: &[u8]) -> Result<Response> {
        let exchange = async {
            let mut connection = match self.idle.take() {
                Some((connection, last_use)) if last_use.elapsed() < MAX_IDLE_TIME => connection,
                _ => self.connect().await?,
            };
            // A server may reject a request and close the connection before it has read the whole body.
            let sent =
                async { connection.write(head.as_bytes()).await.and(connection.write(body).await) }.await;
            let mut response = connection.read_head().await?;
            if !head.starts_with("HEAD") {
                connection.read_body(&mut response).await?;
            }
            if sent.is_ok() && response.header("connection") != "close" {
                self.idle = Some((connection, Instant::now()));
            }
            Ok(response)
        };
        timeout(TIMEOUT, exchange).await.context("the server does not answer")?
    }

    /// A new connection, on which the head of a request was sent.
    pub async fn begin(&self, line: &str, headers: Headers<'_>, length: usize) -> Result<Connection> {
        let mut connection = self.connect().await?;
        connection.write(self.sign(line, headers).head(length).as_bytes()).await.map(|()| connection)
    }

    pub async fn connect(&self) -> Result<Connection> {
        let stream = self.endpoint.connect().await?;
        let Some(config) = self.tls.clone() else { return Ok(Connection(BufReader::new(stream))) };
        let name = ServerName::IpAddress(self.endpoint.address.ip().into());
        Ok(Connection(BufReader::new(Box::new(TlsConnector::from(config).connect(name, stream).await?))))
    }

    /// Follows the pages of a listing of version 1. Returns the keys and the common prefixes of each.
    pub async fn list(&mut self, bucket: &str, parameters: &str) -> Result<Vec<String>> {
        let (mut names, mut marker) = (Vec::new(), String::new());
        loop {
            let page = self.run(&format!("GET /{bucket}?marker={marker}&{parameters}"), "").await?;
            let mut found = page.all("Key");
            found.extend(page.all("CommonPrefixes").iter().flat_map(|it| elements(it, "Prefix")));
            found.sort();
            let next = page.all("NextMarker").pop().or(found.last().cloned());
            names.extend(found);
            if page.first("IsTruncated")? == "false" {
                return Ok(names);
            }
            marker = next.context("the listing makes no progress")?.replace('/', "%2F");
        }
    }
}

impl Connection {
    pub async fn write(&mut self, bytes: &[u8]) -> Result<()> {
        self.0.write_all(bytes).await?;
        Ok(self.0.flush().await?)
    }

    async fn read_line(&mut self) -> Result<String> {
        let mut line = String::new();
        self.0.read_line(&mut line).await?;
        Ok(line.strip_suffix("\r\n").context("the server has closed the connection")?.to_owned())
    }

    pub async fn read_head(&mut self) -> Result<Response> {
        let status = self.read_line().await?.split(' ').nth(1).context("no status")?.parse()?;
        let mut headers = BTreeMap::new();
        while let Some((name, value)) = self.read_line().await?.split_once(':') {
            headers.insert(name.to_ascii_lowercase(), value.trim().to_owned());
        }
        Ok(Response { status, headers, body: Vec::new() })
    }

    pub async fn read_body(&mut self, response: &mut Response) -> Result<()> {
        if response.header("transfer-encoding") != "chunked" {
            response.body = vec![0; response.header("content-length").parse().unwrap_or(0)];
            return Ok(self.0.read_exact(&mut response.body).await.map(drop)?);
        }
        loop {
            let mut chunk = vec![0; usize::from_str_radix(&self.read_line().await?, 16)?];
            self.0.read_exact(&mut chunk).await?;
            self.read_line().await?;
            if chunk.is_empty() {
                return Ok(());
            }
            response.body.extend(chunk);
        }
    }

    pub async fn read_response(&mut self) -> Result<Response> {
        let mut response = self.read_head().await?;
        self.read_body(&mut response).await.map(|()| response)
    }
}

/// The contents of all XML elements with a name.
pub fn elements(xml: &str, name: &str) -> Vec<String> {
    let end = format!("</{name}>");
    xml.split(&format!("<{name}>"))
        .skip(1)
        .filter_map(|rest| Some(rest.split_once(&end)?.0.to_owned()))
        .collect()
}

impl Response {
    pub fn success(self) -> Result<Self> {
        ensure!(self.status < 300, "{self:?}");
        Ok(self)
    }

    /// Empty if the header is missing.
    pub fn header(&self, name: &str) -> &str {
        self.headers.get(name).map_or("", String::as_str)
    }

    pub fn all(&self, element: &str) -> Vec<String> {
        elements(&String::from_utf8_lossy(&self.body), element)
    }

    pub fn first(&self, element: &str) -> Result<String> {
        self.all(element).into_iter().next().with_context(|| format!("no {element} in {self:?}"))
    }

    pub fn expect_error(&self, code: &str) -> Result<()> {
        ensure!(self.status >= 400 && self.all("Code") == [code], "expected {code}, but got {self:?}");
        Ok(())
    }
}

/// The keys and the timestamps of the rows with a prefix.
pub async fn rows(node: &NodeClient, prefix: &[u8]) -> Result<Vec<(Bytes, u64)>> {
    let Span { start, end } = Span::with_prefix(prefix);
    let range = Some(v1::KeyRange { start, end });
    let mut request = v1::ScanRequest { range, keys_only: true, ..Default::default() };
    let mut rows = Vec::new();
    loop {
        let page = node.as_internal().scan(request.clone()).await?;
        rows.extend(page.pairs.into_iter().map(|pair| (pair.key, pair.commit_ts)));
        if page.next_token.is_empty() {
            return Ok(rows);
        }
        request = v1::ScanRequest { token: page.next_token, ts: page.ts, ..request };
    }
}

impl std::fmt::Debug for Response {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "status {}: {:.600}", self.status, String::from_utf8_lossy(&self.body))
    }
}

impl std::fmt::Debug for S3Client {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "S3Client({:?})", self.endpoint)
    }
}

impl std::fmt::Debug for Connection {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Connection")
    }
}
