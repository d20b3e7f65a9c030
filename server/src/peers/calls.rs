//! The connections for the procedure calls to one member.
//!
//! A call can wait for hours, so it must never queue behind other calls. Each call has a stream to itself. Afterwards,
//! the next call can reuse that stream (ADR 58).

use std::sync::Arc;

use bytes::Bytes;
use elastickv_proto::v1;
use elastickv_proto::v1::peer_client::PeerClient;
use elastickv_store::{MemoryBudget, StoreError, TransportError};
use elastickv_tls::NodeDialer;
use elastickv_types::PeerAddress;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tonic::transport::Channel;
use tonic::{Code, Status};

use super::forwarding::transport_error;
use super::request_stream::RequestStream;
use crate::listener::BoundedChannel;
use crate::net;

const MAX_CONNECTIONS: usize = 16;
/// A cancelled call keeps its stream for a moment. So this limit is below the number of streams.
const CALLS_PER_CONNECTION: usize = net::MAX_STREAMS as usize - 24;
/// An idle stream keeps the buffers of its largest messages. These two limits bound that memory.
const MAX_IDLE_STREAMS: usize = 64;
const MAX_REUSED_MESSAGE_BYTES: usize = 64 << 10;

type CallStream = RequestStream<v1::CallRequest, v1::CallResponse>;

#[derive(Debug)]
pub struct CallConnections {
    address: PeerAddress,
    dialer: Option<NodeDialer>,
    /// Each connection with its free streams.
    connections: Mutex<Vec<(Channel, Arc<Semaphore>)>>,
    idle: Mutex<Vec<(StreamPermit, CallStream)>>,
    support: Mutex<StreamSupport>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum StreamSupport {
    /// Each call is a separate RPC until one succeeds. Before that, an older release without TLS closes the connection
    /// after many unknown RPCs.
    #[default]
    Unknown,
    Assumed,
    /// The member runs an older release, which needs one RPC for each call.
    Missing,
}

/// The permission to have one open stream on a connection.
#[derive(Debug)]
struct StreamPermit {
    channel: Channel,
    _permit: OwnedSemaphorePermit,
}

impl CallConnections {
    pub fn new(address: PeerAddress, dialer: Option<NodeDialer>) -> Self {
        let (connections, idle, support) = Default::default();
        Self { address, dialer, connections, idle, support }
    }

    /// The member executes the request at most once.
    pub async fn call(
        &self,
        request: v1::CallRequest,
        memory: &MemoryBudget,
    ) -> Result<Bytes, TransportError> {
        let result = self.send(request, memory).await;
        let mut support = self.support.lock();
        *support = match (&result, *support) {
            (Ok(_), StreamSupport::Unknown) => StreamSupport::Assumed,
            // The member may restart with another release.
            (Err(TransportError::NotSent | TransportError::ConnectionLost), _) => StreamSupport::Unknown,
            (_, unchanged) => unchanged,
        };
        result
    }

    async fn send(&self, request: v1::CallRequest, memory: &MemoryBudget) -> Result<Bytes, TransportError> {
        let next_idle = || self.idle.lock().pop();
        while let Some((permit, stream)) = next_idle() {
            if let Some(result) = stream.send(request.clone()).await {
                return self.finish(&request, permit, result);
            }
        }
        let permit = self.acquire()?;
        let mut peer = PeerClient::new(BoundedChannel::new(permit.channel.clone(), memory))
            .max_decoding_message_size(net::LARGEST_MESSAGE)
            .max_encoding_message_size(net::LARGEST_MESSAGE);
        if *self.support.lock() == StreamSupport::Assumed {
            match CallStream::open(request.clone(), |requests| peer.stream_calls(requests)).await {
                Err(status) if status.code() == Code::Unimplemented => {
                    *self.support.lock() = StreamSupport::Missing
                }
                result => return self.finish(&request, permit, result),
            }
        }
        let procedure = request.procedure.clone();
        let response = peer.call(request).await.map_err(|status| match status.code() {
            Code::Unimplemented => TransportError::Failed(StoreError::UnknownProcedure(procedure)),
            _ => transport_error(&status),
        })?;
        Ok(response.into_inner().response)
    }

    /// Returns the response, and keeps the stream for the next call.
    fn finish(
        &self,
        request: &v1::CallRequest,
        permit: StreamPermit,
        result: Result<(CallStream, v1::CallResponse), Status>,
    ) -> Result<Bytes, TransportError> {
        let (stream, v1::CallResponse { response }) = result.map_err(|status| transport_error(&status))?;
        let is_small = request.request.len().max(response.len()) <= MAX_REUSED_MESSAGE_BYTES;
        let mut idle = self.idle.lock();
        match is_small && idle.len() < MAX_IDLE_STREAMS {
            true => idle.push((permit, stream)),
            false => stream.close(),
        }
        Ok(response)
    }

    fn acquire(&self) -> Result<StreamPermit, TransportError> {
        let try_acquire = |(channel, streams): &(Channel, Arc<Semaphore>)| {
            let permit = streams.clone().try_acquire_owned().ok()?;
            Some(StreamPermit { channel: channel.clone(), _permit: permit })
        };
        let mut connections = self.connections.lock();
        loop {
            if let Some(permit) = connections.iter().find_map(try_acquire) {
                return Ok(permit);
            }
            if connections.len() >= MAX_CONNECTIONS {
                return Err(TransportError::Failed(StoreError::TooManyCalls));
            }
            let channel = net::channel(&self.address, self.dialer.clone());
            let channel = channel.map_err(|_| TransportError::NotSent)?;
            connections.push((channel, Arc::new(Semaphore::new(CALLS_PER_CONNECTION))));
        }
    }
}

#[cfg(test)]
mod tests;
