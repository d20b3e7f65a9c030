//! The gRPC connection of the load generator. It makes unary calls, and is the same for elastickv and for etcd.
//!
//! The load generator shares the CPUs with the servers, so its own cost makes all servers look more alike. A tonic
//! channel passes each call through two queues, and sends each request with its own system call. This module uses the
//! HTTP/2 library directly, and sends all waiting requests together, as the gRPC library of Go does.

use std::future::poll_fn;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bytes::{BufMut, Bytes, BytesMut};
use h2::client::SendRequest;
use http::header::{CONTENT_TYPE, TE};
use http::uri::{Authority, PathAndQuery, Scheme};
use http::{HeaderValue, Request, Uri};
use prost::Message;
use tokio::net::TcpStream;
use tonic::{Code, Status};

const CALL_TIMEOUT: Duration = Duration::from_secs(20);
const BUFFER_BYTES: usize = 64 << 10;
const WINDOW_BYTES: u32 = 4 << 20;
/// Each message starts with a compression flag and its length.
const PREFIX_BYTES: usize = 5;

/// Clones share the connection. A closed connection is not opened again.
#[derive(Clone, Debug)]
pub struct GrpcConnection {
    sender: SendRequest<Bytes>,
    authority: Authority,
}

impl GrpcConnection {
    pub async fn open(address: &str) -> Result<Self> {
        let mut socket =
            TcpStream::connect(address).await.with_context(|| format!("cannot connect to {address}"))?;
        socket.set_nodelay(true)?;
        // h2 flushes after each request. The pipe collects these requests until the copying task runs.
        let (client_end, mut socket_end) = tokio::io::duplex(BUFFER_BYTES);
        tokio::spawn(async move {
            tokio::io::copy_bidirectional_with_sizes(&mut socket_end, &mut socket, BUFFER_BYTES, BUFFER_BYTES)
                .await
        });
        let mut settings = h2::client::Builder::new();
        settings.initial_window_size(WINDOW_BYTES).initial_connection_window_size(WINDOW_BYTES);
        let (sender, connection) = settings.handshake(client_end).await?;
        tokio::spawn(connection);
        Ok(Self { sender, authority: address.parse()? })
    }

    pub async fn call<A: Message + Default>(
        &mut self,
        path: &'static str,
        request: impl Message,
    ) -> Result<A> {
        // On a closed connection, calls fail at once. A client that repeats them must not block its thread.
        tokio::task::coop::consume_budget().await;
        let mut body = BytesMut::with_capacity(PREFIX_BYTES + request.encoded_len());
        body.put_u8(0);
        body.put_u32(request.encoded_len().try_into()?);
        request.encode(&mut body)?;
        let response = tokio::time::timeout(CALL_TIMEOUT, self.exchange(path, body.freeze())).await??;
        ensure!(response.len() >= PREFIX_BYTES, "the response has no message");
        Ok(A::decode(response.slice(PREFIX_BYTES..))?)
    }

    async fn exchange(&mut self, path: &'static str, body: Bytes) -> Result<Bytes> {
        let uri = Uri::builder().scheme(Scheme::HTTP).authority(self.authority.clone());
        let request = Request::post(uri.path_and_query(PathAndQuery::from_static(path)).build()?)
            .header(CONTENT_TYPE, HeaderValue::from_static("application/grpc"))
            .header(TE, HeaderValue::from_static("trailers"));
        poll_fn(|cx| self.sender.poll_ready(cx)).await?;
        let (response, mut stream) = self.sender.send_request(request.body(())?, false)?;
        stream.send_data(body, true)?;

        let (head, mut stream) = response.await?.into_parts();
        let mut body = BytesMut::new();
        while let Some(chunk) = stream.data().await.transpose()? {
            stream.flow_control().release_capacity(chunk.len())?;
            body.extend_from_slice(&chunk);
        }
        // An error can have its status in the headers.
        let trailers = stream.trailers().await?.unwrap_or(head.headers);
        let status = Status::from_header_map(&trailers).context("the response has no status")?;
        ensure!(status.code() == Code::Ok, status);
        Ok(body.freeze())
    }
}
