//! The connections for the procedure calls to one member.
//!
//! A call can wait for hours, so it must never queue behind other calls. Each call has a stream to itself. Afterwards,
//! the next call can reuse that stream (ADR 77).

use std::sync::Arc;

use bytes::Bytes;
use elastickv_fsm::serialized;
use elastickv_proto::v1;
use elastickv_store::{MemoryBudget, MemoryExhausted, StoreError, TransportError};
use elastickv_types::ErrorReason;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tonic::Status;

use super::connections::{Connector, client};
use super::request_stream::RequestStream;
use crate::error_response::reason;
use crate::listener::{charge_responses, is_refused_response};
use crate::net::{self, Channel};

const MAX_CONNECTIONS: usize = 16;
/// A cancelled call keeps its stream for a moment. So this limit is below the number of streams.
const CALLS_PER_CONNECTION: usize = net::MAX_STREAMS as usize - 24;
/// An idle stream keeps the buffers of its largest messages. These two limits bound that memory.
const MAX_IDLE_STREAMS: usize = 64;
const MAX_REUSED_MESSAGE_BYTES: usize = 64 << 10;

type CallStream = RequestStream<v1::CallRequest, v1::CallResponse>;

#[derive(Debug)]
pub struct CallConnections {
    connector: Connector,
    /// Each connection with its free streams.
    connections: Mutex<Vec<(Channel, Arc<Semaphore>)>>,
    idle: Mutex<Vec<(StreamPermit, CallStream)>>,
}

/// The permission to have one open stream on a connection.
#[derive(Debug)]
struct StreamPermit {
    channel: Channel,
    _permit: OwnedSemaphorePermit,
}

impl CallConnections {
    pub fn new(connector: Connector) -> Self {
        Self { connector, connections: Mutex::default(), idle: Mutex::default() }
    }

    /// The member executes the request at most once.
    pub(crate) async fn call(
        &self,
        request: v1::CallRequest,
        memory: &MemoryBudget,
    ) -> Result<Bytes, TransportError> {
        let next_idle = || self.idle.lock().pop();
        while let Some((permit, stream)) = next_idle() {
            if let Some(result) = stream.send(request.clone()).await {
                return self.finish(&request, permit, result);
            }
        }
        let permit = self.acquire()?;
        let mut peer = client(charge_responses(permit.channel.clone(), memory));
        let result = CallStream::open(request.clone(), |requests| peer.call(requests)).await;
        self.finish(&request, permit, result)
    }

    /// Returns the response, and keeps the stream for the next call.
    fn finish(
        &self,
        request: &v1::CallRequest,
        permit: StreamPermit,
        result: Result<(CallStream, v1::CallResponse), Status>,
    ) -> Result<Bytes, TransportError> {
        let (stream, v1::CallResponse { response, is_error }) =
            result.map_err(|status| transport_error(&status))?;
        let is_small = request.request.len().max(response.len()) <= MAX_REUSED_MESSAGE_BYTES;
        let mut idle = self.idle.lock();
        if is_small && idle.len() < MAX_IDLE_STREAMS {
            idle.push((permit, stream));
        } else {
            stream.close();
        }
        if is_error {
            return Err(
                serialized::decode(&response).map_or(TransportError::ConnectionLost, TransportError::Failed)
            );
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
            let channel = self.connector.connect().map_err(|_| TransportError::NotSent)?;
            connections.push((channel, Arc::new(Semaphore::new(CALLS_PER_CONNECTION))));
        }
    }
}

/// A status with a reason comes from the checks that precede a call. The errors of a procedure are in its response.
fn transport_error(status: &Status) -> TransportError {
    match reason(status) {
        Some(reason) if reason == ErrorReason::NotReady.name() => TransportError::NotSent,
        Some(reason) if reason == ErrorReason::Busy.name() => TransportError::Failed(MemoryExhausted.into()),
        Some(reason) => {
            TransportError::Failed(StoreError::Refused { reason, message: status.message().to_owned() })
        }
        None if is_refused_response(status) => TransportError::NoMemory,
        None if net::never_sent(status) => TransportError::NotSent,
        None => TransportError::ConnectionLost,
    }
}

#[cfg(test)]
mod tests;
