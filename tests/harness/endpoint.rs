//! Where a client of an adapter connects: a socket, or a node of a simulated cluster.

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;

use anyhow::{Context, Result};
use tokio::io::{AsyncRead, AsyncWrite, DuplexStream};
use tokio::net::TcpStream;

pub trait Stream: AsyncRead + AsyncWrite + Unpin + Send + Sync {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send + Sync> Stream for T {}

#[derive(Clone)]
pub struct Endpoint {
    pub address: SocketAddr,
    in_memory: Option<Arc<dyn Fn() -> Result<DuplexStream> + Send + Sync>>,
}

impl Endpoint {
    pub fn in_memory(
        address: SocketAddr,
        connect: impl Fn() -> Result<DuplexStream> + Send + Sync + 'static,
    ) -> Self {
        Self { address, in_memory: Some(Arc::new(connect)) }
    }

    pub async fn connect(&self) -> Result<Box<dyn Stream>> {
        if let Some(connect) = &self.in_memory {
            return Ok(Box::new(connect()?));
        }
        let stream = TcpStream::connect(self.address).await;
        let stream = stream.with_context(|| format!("cannot connect to {}", self.address))?;
        stream.set_nodelay(true)?;
        Ok(Box::new(stream))
    }
}

impl From<SocketAddr> for Endpoint {
    fn from(address: SocketAddr) -> Self {
        Self { address, in_memory: None }
    }
}

impl fmt::Debug for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.address)
    }
}
