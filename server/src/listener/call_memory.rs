//! Decides which account of the memory budget pays for a gRPC call.
//!
//! | call | account |
//! |---|---|
//! | a client's call | the account of its connection. An eviction closes the connection |
//! | a call that a member makes for one of its clients | its own account, because clients share the connection |
//! | other calls of members | the account for replication |
//! | health checks and reflection without authentication | the account for unauthenticated callers |

use std::sync::Arc;

use bytes::Bytes;
use elastickv_store::{MemoryAccount, MemoryBudget, MemoryCharge};
use http::Request;
use http_body_util::BodyExt;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tonic::body::Body;

use super::bounded_body::{BodyLimits, BoundedBody, CALL_BYTES, WaitingCalls, busy};
use super::caller::Caller;
use super::connection::ConnectionInfo;
use crate::error_response::ErrorResponse;
use crate::listener::access::{AccessClass, CALL_RPC};

const WATCH_RPC: &str = "/grpc.health.v1.Health/Watch";
/// Health checks and reflection only send the name of a service.
const MAX_OPEN_MESSAGE_BYTES: usize = 16 << 10;
/// The number of `Health/Watch` calls on an unauthenticated connection. With a limit for the whole node, one client
/// could block all other clients.
const MAX_UNAUTHENTICATED_WATCHERS: usize = 16;
/// A key of a read needs two bytes in a message, and 32 bytes after decoding.
const DECODED_READ_FACTOR: usize = 16;
/// Smaller parts of a response are not charged. The limit for concurrent calls bounds their memory.
const MIN_CHARGED_FRAME_BYTES: usize = 1 << 10;

#[derive(Debug)]
pub struct ConnectionMemory {
    budget: MemoryBudget,
    pub(super) account: MemoryAccount,
    waiting_calls: Arc<WaitingCalls>,
    watchers: Arc<Semaphore>,
}

impl ConnectionMemory {
    pub(super) fn new(budget: MemoryBudget, waiting_calls: Arc<WaitingCalls>) -> Self {
        let watchers = Arc::new(Semaphore::new(MAX_UNAUTHENTICATED_WATCHERS));
        Self { account: budget.new_account(), budget, waiting_calls, watchers }
    }
}

/// The memory of one call. It stays charged until this value and the response are dropped.
#[derive(Debug, Default)]
pub struct CallMemory {
    /// `None` if a test disables the limits.
    request: Option<(Arc<MemoryCharge>, BodyLimits)>,
    charges_response: bool,
    watcher_charge: Option<MemoryCharge>,
    watcher_permit: Option<OwnedSemaphorePermit>,
}

impl CallMemory {
    pub fn new(request: &Request<Body>, class: AccessClass, caller: &Caller) -> Self {
        let Some(info) = request.extensions().get::<ConnectionInfo>() else { return Self::default() };
        let Some(memory) = &info.memory else { return Self::default() };
        let (mut limits, mut charges_response) = (BodyLimits::default(), true);
        match class {
            AccessClass::Open => limits.max_bytes = MAX_OPEN_MESSAGE_BYTES,
            // Decoding copies the request of a procedure.
            AccessClass::Peer => limits.decoded_factor = 2,
            AccessClass::Read => limits.decoded_factor = DECODED_READ_FACTOR,
            _ => {}
        }
        let charge = match class {
            AccessClass::Open if !info.is_authenticated() => {
                limits.waiting_calls = Some(memory.waiting_calls.clone());
                (limits.decoded_factor, charges_response) = (0, false);
                memory.budget.unauthenticated().new_charge()
            }
            AccessClass::Peer if caller.path != CALL_RPC => {
                (limits.decoded_factor, charges_response) = (0, false);
                memory.budget.replication().new_charge()
            }
            AccessClass::Peer => memory.budget.new_account().new_charge(),
            _ => memory.account.new_charge(),
        };
        Self { request: Some((Arc::new(charge), limits)), charges_response, ..Self::default() }
    }

    /// Limits `Health/Watch` calls, because they can last forever.
    pub fn for_watcher(mut self, request: &Request<Body>) -> Result<Self, ErrorResponse> {
        if request.uri().path() == WATCH_RPC
            && let Some(info) = request.extensions().get::<ConnectionInfo>()
            && let Some(memory) = &info.memory
        {
            if info.is_authenticated() {
                self.watcher_charge = Some(memory.account.reserve(CALL_BYTES).map_err(|_| busy())?);
            } else {
                self.watcher_permit = Some(memory.watchers.clone().try_acquire_owned().map_err(|_| busy())?);
            }
        }
        Ok(self)
    }

    pub fn bound_request(&self, request: Request<Body>) -> Request<Body> {
        let Some((charge, limits)) = self.request.clone() else { return request };
        request.map(|body| Body::new(BoundedBody::new(body, charge, limits)))
    }

    /// Charges each part of the response until it is sent.
    pub fn charge_response(self, body: Body) -> Body {
        let Self { request, charges_response, watcher_charge, watcher_permit } = self;
        let Some((request, _)) = request.filter(|_| charges_response || watcher_permit.is_some()) else {
            return body;
        };
        let account = request.account().clone();
        // The gRPC library keeps the buffer of the largest message until the stream ends.
        let mut largest = Bytes::new();
        let mut charge = move |data: Bytes| {
            let _kept = (&request, &watcher_charge, &watcher_permit);
            if data.len() < MIN_CHARGED_FRAME_BYTES {
                return data;
            }
            let data = account.attach(data);
            if data.len() > largest.len() {
                largest = data.clone();
            }
            data
        };
        Body::new(body.map_frame(move |frame| frame.map_data(&mut charge)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn watch(info: &ConnectionInfo) -> Option<CallMemory> {
        let mut request = Request::new(Body::empty());
        *request.uri_mut() = http::Uri::from_static(WATCH_RPC);
        request.extensions_mut().insert(info.clone());
        CallMemory::new(&request, AccessClass::Open, &Caller::default()).for_watcher(&request).ok()
    }

    #[test]
    fn health_watchers_are_limited_per_connection_and_authentication_raises_the_limit() {
        let budget = MemoryBudget::new(1 << 20);
        let connect = |_| {
            let memory = Arc::new(ConnectionMemory::new(budget.clone(), Arc::default()));
            ConnectionInfo::new(([127, 0, 0, 1], 50051).into(), None, Some(memory))
        };
        let connections: Vec<_> = (0..100).map(connect).collect();
        let watchers = |info| std::iter::from_fn(|| watch(info)).collect::<Vec<_>>();
        let calls: Vec<_> = connections.iter().map(watchers).collect();
        assert!(calls.iter().all(|calls| calls.len() == MAX_UNAUTHENTICATED_WATCHERS));
        connections[0].set_authenticated();
        assert!(watch(&connections[0]).is_some());
    }
}
