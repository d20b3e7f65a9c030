//! Executes operations on the leader.
//!
//! Reads run in parallel, each on its own snapshot. All writes go to the [`writer`].

mod parsing;
mod writer;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use elastickv_store::{
    CallKind, CallOrigin, EarlierResponse, Freshness, MemoryBudget, Procedure, Store, StoreError, Transaction,
};
use elastickv_sys::random::SharedRandom;
use elastickv_sys::task;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use crate::error::{Error, Exception, Result};
use crate::operations::{self, Access, Operation};
use crate::storage::{Database, RecordKind, SharedState};
use parsing::ParsedBody;
use writer::Writer;

/// Larger responses are not stored. If such a response is lost, the client gets an error.
const MAX_STORED_BYTES: usize = 4 << 20;

/// What a node sends to the leader. The node has already checked the roles of the client.
#[derive(Clone, PartialEq, derive_more::Debug, Default, Serialize, Deserialize)]
#[debug("Call({operation})")]
pub struct Call {
    pub operation: String,
    pub body: Bytes,
    pub region: String,
    /// A random id of the connection, with 16 bytes.
    pub session: Bytes,
    /// Increases with each request of the connection. A connection has at most one request in flight.
    pub sequence: u64,
    /// Set by [`Executor::call`]. If false, the leader commits nothing.
    pub may_write: bool,
}

#[derive(Clone, PartialEq, derive_more::Debug, Default, Serialize, Deserialize)]
#[debug("Response({status})")]
pub struct Response {
    pub status: u32,
    pub body: Bytes,
    /// The name of the exception, or empty after a success.
    pub exception: String,
}

/// Every node has an executor, because every node can become the leader.
#[derive(Debug)]
pub struct Executor {
    pub store: Store,
    shared: Arc<SharedState>,
    writer: Writer,
    schema_changes: Notify,
}

/// A call whose body is parsed.
struct ParsedCall {
    call: Arc<Call>,
    operation: &'static Operation,
    body: ParsedBody,
}

impl From<Result<Bytes>> for Response {
    fn from(result: Result<Bytes>) -> Self {
        result.map_or_else(Self::from, |body| Self { status: 200, body, exception: String::new() })
    }
}

impl From<Error> for Response {
    fn from(error: Error) -> Self {
        let (status, exception) = (error.status().into(), error.exception.name());
        error.into_body().finish().map_or_else(Self::from, |body| Self { status, body, exception })
    }
}

impl Executor {
    pub fn start(store: Store, random: SharedRandom, gc_retention: Duration) -> io::Result<Arc<Self>> {
        let shared = Arc::new(SharedState::new(random, gc_retention, store.request_timeout()));
        let writer = Writer::start(store.clone())?;
        let executor = Arc::new(Self { store, shared, writer, schema_changes: Notify::new() });
        executor.store.register(executor.clone());
        Ok(executor)
    }

    /// Executes a call on the leader. `access` is what the client is authorized for.
    pub async fn call(&self, call: Call, access: Access) -> Response {
        let may_write = matches!(access, Access::Write | Access::Schema);
        let kind = if may_write { CallKind::RepeatableWrite } else { CallKind::LongRead };
        let response = self.store.call_leader(self, &Arc::new(Call { may_write, ..call }), kind).await;
        response.unwrap_or_else(|error| Error::from(error).into())
    }

    /// Runs background work on a snapshot. Unless the snapshot is stale, this node must be the leader.
    pub async fn read<T: Send + 'static>(
        &self,
        freshness: Freshness,
        work: impl FnOnce(&Database<'_>) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let (shared, pending) = (self.shared.clone(), self.store.begin_local(freshness).await?);
        let read = move || work(&Database::for_background(&pending.open()?, &shared));
        task::blocking_for_client(read).await.map_err(|_| StoreError::Stopping)?
    }

    /// Runs background work that writes. This node must be the leader. The work may run several times.
    pub async fn write<T: Send + 'static>(
        &self,
        work: impl Fn(&Database<'_>) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let shared = self.shared.clone();
        let output =
            self.writer.run(move |rows| rows.savepoint(|| work(&Database::for_background(rows, &shared))));
        output.await?.unwrap_or_else(|| Err(lost_response()))
    }

    /// Waits until this node executes an operation with [`Access::Schema`]. An operation since the last call counts.
    pub async fn schema_changed(&self) {
        self.schema_changes.notified().await;
    }
}

impl Procedure for Executor {
    const NAME: &'static str = "dynamodb.execute";
    type Request = Arc<Call>;
    type Response = Response;

    async fn execute(
        &self,
        place: elastickv_store::Call<'_>,
        call: &Arc<Call>,
    ) -> Result<Response, StoreError> {
        let origin = place.origin;
        let parsed = match ParsedCall::new(call.clone(), self.store.memory()) {
            Ok(parsed) => Arc::new(parsed),
            Err(error) => return Ok(error.into()),
        };
        let (access, may_write, shared) =
            (parsed.operation.access, parsed.call.may_write, self.shared.clone());
        if !may_write {
            let read = move |rows: &Transaction| parsed.run(rows, &shared).into();
            return self.store.read_local(Freshness::Acknowledged, self.store.request_timeout(), read).await;
        }
        let response = self.writer.run(move |rows| parsed.write(rows, &shared, origin)).await;
        if access == Access::Schema {
            self.schema_changes.notify_one();
        }
        Ok(response?.unwrap_or_else(|| lost_response().into()))
    }
}

impl ParsedCall {
    fn new(call: Arc<Call>, memory: &MemoryBudget) -> Result<Self> {
        let operation =
            operations::find(&call.operation).ok_or_else(|| Error::new(Exception::UnknownOperation, ""))?;
        let body = parsing::parse(&call.body, memory)?;
        Ok(Self { call, operation, body })
    }

    fn run(&self, rows: &Transaction, shared: &SharedState) -> Result<Bytes> {
        let body =
            self.operation.run(&Database::for_client(rows, shared, &self.call.region), &self.body.json);
        rows.meter().release();
        let body = body?;
        rows.meter().charge_result(body.len())?;
        Ok(body)
    }

    fn write(&self, rows: &Transaction, shared: &SharedState, origin: CallOrigin) -> Response {
        let run = || rows.savepoint(|| self.run(rows, shared)).into();
        match origin {
            CallOrigin::Local => run(),
            CallOrigin::Forwarded | CallOrigin::Repeated => {
                rows.savepoint(|| self.at_most_once(rows, run)).unwrap_or_else(Response::from)
            }
        }
    }

    /// A forwarded call may arrive twice. An error is stored too: the first attempt may still be on its way to the log,
    /// and it must not commit after the client has seen the error. The stored row makes the two attempts conflict.
    fn at_most_once(&self, rows: &Transaction, run: impl FnOnce() -> Response) -> Result<Response> {
        let (key, sequence) = (RecordKind::Response.key(&self.call.session), self.call.sequence);
        match rows.earlier_response(&key, sequence)? {
            Some(EarlierResponse::Found(response)) => return Ok(response),
            Some(EarlierResponse::Lost) => return Err(lost_response()),
            None => {}
        }
        let response = run();
        let stored =
            if response.body.len() <= MAX_STORED_BYTES { &response } else { &lost_response().into() };
        rows.store_response(key, sequence, stored)?;
        Ok(response)
    }
}

fn lost_response() -> Error {
    Error::new(
        Exception::InternalServerError,
        "The response to this request was lost; its outcome is unknown",
    )
}
