//! Executes operations on the leader of their home, with an [`Executor`].
//!
//! S3 and SQS use [`elastickv_aws::Commands`], whose commands depend only on their arguments and on the rows. An
//! operation of DynamoDB needs more, so it is a [`Job`] of its own. It uses the caches of the leader, and its body is
//! parsed once, before it enters a lane. It can also name extra keys for its lane, and decline an outdated route.

mod routing;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use elastickv_access::Permissions;
use elastickv_aws::{ParsedBody, Port, parse_json};
use elastickv_store::{
    Batch, CallKind, Executor, Freshness, Home, Job, Procedure, ReadPace, RequestNumber, RunOutcome, Store,
    StoreError, Transaction,
};
use elastickv_types::Span;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use crate::error::{Error, Exception, Result};
use crate::operations::{self, Operation, TableAccess};
use crate::storage::{Database, DatabaseContext};
use routing::{Route, TableCache};

/// What a node sends to a leader. The node has already checked the roles of the client, but not its grants.
#[derive(Clone, PartialEq, derive_more::Debug, Default, Serialize, Deserialize)]
#[debug("OperationCall({operation})")]
pub struct OperationCall {
    pub operation: String,
    pub body: Bytes,
    pub region: String,
    pub number: RequestNumber,
    pub permissions: Permissions,
}

#[derive(derive_more::Debug, Serialize, Deserialize)]
#[debug("RoutedCall({call:?})")]
pub struct RoutedCall {
    call: OperationCall,
    route: Route,
    /// If false, the leader commits nothing.
    may_write: bool,
}

#[derive(Clone, PartialEq, derive_more::Debug, Default, Serialize, Deserialize)]
#[debug("OperationResponse({status})")]
pub struct OperationResponse {
    pub status: u32,
    pub body: Bytes,
    /// The name of the exception, or empty after a success.
    pub exception: String,
}

/// Every node has this procedure, because every node can become a leader.
#[derive(Debug)]
pub struct RunOperation {
    pub store: Store,
    pub executor: Executor,
    pub shared: Arc<DatabaseContext>,
    tables: Arc<TableCache>,
    schema_changes: Notify,
}

/// A call whose body is parsed.
struct ParsedCall {
    routed: Arc<RoutedCall>,
    operation: &'static Operation,
    body: ParsedBody,
    shared: Arc<DatabaseContext>,
}

/// The response, and whether the route was made with an outdated definition of the table. There is no response if the
/// home of a write belongs to a deleted table, because the cleanup of that table would delete the stored response.
type Answer = (Option<OperationResponse>, bool);

impl OperationResponse {
    pub fn is(&self, exception: Exception) -> bool {
        self.status != 200 && self.exception == exception.name()
    }
}

impl From<Result<Bytes>> for OperationResponse {
    fn from(result: Result<Bytes>) -> Self {
        result.map_or_else(Self::from, |body| Self { status: 200, body, exception: String::new() })
    }
}

impl From<Error> for OperationResponse {
    fn from(error: Error) -> Self {
        let status = error.status().into();
        let exception = error.exception.name();
        error.into_body().finish().map_or_else(Self::from, |body| Self { status, body, exception })
    }
}

impl RunOperation {
    pub fn start(port: &Port, gc_retention: Duration) -> Arc<Self> {
        let store = port.store.clone();
        let shared = Arc::new(DatabaseContext::new(port, gc_retention));
        let executor = Executor::new(store.executors(), "dynamodb-writer");
        let tables = TableCache::start(&store, executor.clone(), shared.clone());
        let procedure = Arc::new(Self { store, executor, shared, tables, schema_changes: Notify::new() });
        procedure.store.register(procedure.clone());
        procedure
    }

    /// Executes a call on the leader of its home. `access` is what the client is authorized for.
    pub async fn call(&self, call: OperationCall, access: TableAccess) -> OperationResponse {
        self.route_and_call(call, matches!(access, TableAccess::Write | TableAccess::Schema))
            .await
            .unwrap_or_else(OperationResponse::from)
    }

    async fn route_and_call(&self, call: OperationCall, may_write: bool) -> Result<OperationResponse> {
        let (route, table) = self.tables.route(&self.store, &call, may_write).await?;
        let kind = if may_write { CallKind::RepeatableWrite } else { CallKind::LongRead };
        let mut routed = Arc::new(RoutedCall { call, route, may_write });
        loop {
            let (response, is_outdated) =
                self.store.call_home(self, &routed.route.home, &routed, kind).await?;
            if let Some(table) = table.as_ref().filter(|_| is_outdated) {
                self.tables.forget(table);
            }
            match response {
                Some(response) => return Ok(response),
                None => {
                    routed = Arc::new(RoutedCall {
                        call: routed.call.clone(),
                        route: Route::DEFINITIONS,
                        may_write,
                    })
                }
            }
        }
    }

    /// Waits until this node executes an operation with [`TableAccess::Schema`]. An operation since the last call counts.
    pub async fn schema_changed(&self) {
        self.schema_changes.notified().await;
    }
}

impl Procedure for RunOperation {
    const NAME: &'static str = "dynamodb.execute";
    type Request = Arc<RoutedCall>;
    type Response = Answer;

    async fn execute(
        &self,
        place: elastickv_store::Call<'_>,
        routed: &Arc<RoutedCall>,
    ) -> Result<Answer, StoreError> {
        let parsed = match self.parse(routed.clone()) {
            Ok(parsed) => parsed,
            Err(error) => return Ok((Some(error.into()), false)),
        };
        let home = Home::of_call(place, &routed.route.home);
        let access = parsed.operation.access;
        if !routed.may_write {
            let parsed = Arc::new(parsed);
            let pace = ReadPace::Sliced(self.store.request_timeout());
            return self
                .executor
                .read(home, Freshness::Acknowledged, pace, move |rows| parsed.answer(rows))
                .await;
        }
        let answer = self.executor.write_once(home, place.origin, routed.call.number, parsed).await;
        if access == TableAccess::Schema {
            self.schema_changes.notify_one();
        }
        Ok(answer?.unwrap_or_else(|| (Some(lost_response().into()), false)))
    }
}

impl RunOperation {
    fn parse(&self, routed: Arc<RoutedCall>) -> Result<ParsedCall> {
        let operation = operations::find(&routed.call.operation);
        let operation = operation.ok_or_else(|| Error::new(Exception::UnknownOperation, ""))?;
        let body = parse_json(&routed.call.body, self.store.memory())?;
        Ok(ParsedCall { routed, operation, body, shared: self.shared.clone() })
    }
}

impl ParsedCall {
    fn answer(&self, rows: &Transaction) -> Answer {
        let RoutedCall { call, route, .. } = &*self.routed;
        let mut db = Database::for_client(rows, &self.shared, &call.region, &call.permissions);
        let mut is_outdated = false;
        let mut run = || {
            if let Some(revision) = route.revision {
                is_outdated = db.use_copy_in(&route.home)? != Some(revision);
            }
            let body = rows.request(|| self.operation.run(&db, &self.body.json));
            rows.meter().release();
            let body = body?;
            rows.meter().charge_result(body.len())?;
            Ok(body)
        };
        let result: Result<Bytes> = if self.routed.may_write { rows.savepoint(run) } else { run() };
        (Some(result.into()), is_outdated)
    }
}

impl Job for ParsedCall {
    type Output = Answer;

    /// An error is sent after the commit too, because a failed condition may depend on an earlier write of the batch.
    fn run(&mut self, rows: &Transaction, _: &Batch<'_>) -> Result<RunOutcome<Answer>, StoreError> {
        let Route { home, revision, .. } = &self.routed.route;
        if revision.is_some()
            && matches!(Database::for_background(rows, &self.shared).use_copy_in(home), Ok(None))
        {
            return Ok(RunOutcome::Declined((None, true)));
        }
        Ok(RunOutcome::Done(self.answer(rows)))
    }

    fn time_limit(&self) -> Duration {
        self.shared.time_limit
    }

    fn extra_keys(&self) -> Option<Span> {
        self.routed.route.extra_keys.clone()
    }
}

pub fn lost_response() -> Error {
    Error::new(
        Exception::InternalServerError,
        "The response to this request was lost; its outcome is unknown",
    )
}
