//! A connection to one server. It does not retry and does not reconnect.

use std::fmt::{self, Write};
use std::net::SocketAddr;
use std::sync::Arc;

use anyhow::{Context, Result};
use bytes::BytesMut;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, BufReader};
use tokio_rustls::TlsConnector;

use super::Reply;
use crate::endpoint::Endpoint;
use crate::wait::TIMEOUT;

type Input = BufReader<Box<dyn AsyncRead + Unpin + Send>>;
type Output = Box<dyn AsyncWrite + Unpin + Send>;

pub struct Connection {
    address: SocketAddr,
    input: Input,
    output: Output,
}

impl Connection {
    pub async fn open(endpoint: impl Into<Endpoint>) -> Result<Self> {
        let endpoint = endpoint.into();
        Ok(Self::over(endpoint.connect().await?, endpoint.address))
    }

    pub async fn open_with_tls(address: SocketAddr, config: Arc<ClientConfig>) -> Result<Self> {
        let name = ServerName::IpAddress(address.ip().into());
        Ok(Self::over(
            TlsConnector::from(config).connect(name, Endpoint::from(address).connect().await?).await?,
            address,
        ))
    }

    fn over(stream: impl AsyncRead + AsyncWrite + Send + 'static, address: SocketAddr) -> Self {
        let (input, output) = tokio::io::split(stream);
        Self { address, input: BufReader::new(Box::new(input)), output: Box::new(output) }
    }

    /// Run a command whose words are separated by spaces. An error reply is an error.
    pub async fn run(&mut self, line: &str) -> Result<Reply> {
        let reply = self.call(&line.split(' ').collect::<Vec<_>>()).await;
        reply.and_then(Reply::success).with_context(|| format!("{line:.80} failed"))
    }

    /// Run a command. An error reply is returned like any other reply.
    pub async fn call(&mut self, words: &[impl AsRef<[u8]>]) -> Result<Reply> {
        self.send(words).await?;
        self.receive().await
    }

    /// Send all commands without waiting for replies, and return one reply for each.
    pub async fn pipeline<W: AsRef<[u8]>>(&mut self, commands: &[impl AsRef<[W]>]) -> Result<Vec<Reply>> {
        let bytes = encode(commands);
        let (input, mut replies) = (&mut self.input, Vec::new());
        let receive_all = async {
            while replies.len() < commands.len() {
                replies.push(receive(input).await?);
            }
            Ok(())
        };
        // The server stops reading if its replies are not read.
        tokio::try_join!(write(&mut self.output, &bytes), receive_all)?;
        Ok(replies)
    }

    pub async fn send(&mut self, words: &[impl AsRef<[u8]>]) -> Result<()> {
        self.send_raw(&encode(&[words])).await
    }

    /// Send bytes that need not be valid commands.
    pub async fn send_raw(&mut self, bytes: &[u8]) -> Result<()> {
        write(&mut self.output, bytes).await
    }

    /// Wait for the next reply or published message.
    pub async fn receive(&mut self) -> Result<Reply> {
        receive(&mut self.input).await
    }
}

impl fmt::Debug for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Connection({})", self.address)
    }
}

async fn write(output: &mut Output, bytes: &[u8]) -> Result<()> {
    let write = async {
        output.write_all(bytes).await?;
        output.flush().await
    };
    Ok(tokio::time::timeout(TIMEOUT, write).await.context("the server does not read")??)
}

async fn receive(input: &mut Input) -> Result<Reply> {
    tokio::time::timeout(TIMEOUT, Reply::read(input)).await.context("the server does not answer")?
}

/// Benchmarks use this function too. It must be fast, or it would limit the throughput of the fastest server.
fn encode<W: AsRef<[u8]>>(commands: &[impl AsRef<[W]>]) -> Vec<u8> {
    let mut bytes = BytesMut::new();
    for words in commands.iter().map(AsRef::as_ref) {
        let _ = write!(bytes, "*{}\r\n", words.len());
        for word in words.iter().map(AsRef::as_ref) {
            let _ = write!(bytes, "${}\r\n", word.len());
            bytes.extend_from_slice(word);
            bytes.extend_from_slice(b"\r\n");
        }
    }
    bytes.into()
}
