//! Turns an HTTP request into a call on the leader (the protocol "JSON 1.0" of AWS).

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use elastickv_access::{Action, CallEffect, Identity, Resource, ResourceKind, Role, Subject};
use elastickv_aws::{
    self as aws, FinishedRequest, HttpConnection, HttpHandler, Port, Refusal, RefusalKind, Service, Signature,
};
use elastickv_sys::random;
use http::request::Parts;
use http::{Method, Request, StatusCode, header};
use http_body_util::Full;
use hyper::body::Incoming;
use serde::Deserialize;
use serde::de::{self, Deserializer, IgnoredAny, SeqAccess, Visitor};

use crate::error::{Error, Exception, Result};
use crate::executor::{OperationCall, OperationResponse};
use crate::operations::settings::DESCRIBE_ENDPOINTS;
use crate::operations::{self, Operation, TableAccess, statements};
use crate::service::DynamodbService;
use crate::table::resource_of;

/// Without a signed target, an attacker could turn a GetItem into a DeleteItem.
pub const SERVICE: Service = Service { name: "dynamodb", signed_headers: &["Host", "X-Amz-Target"] };
const TARGET_PREFIXES: [&str; 2] = ["DynamoDB_20120810.", "DynamoDBStreams_20120810."];
const AMZ_JSON: &str = "application/x-amz-json-1.0";
const PLAIN_JSON: &str = "application/json";
const HEALTHY: &str = "healthy: dynamodb.us-east-1.amazonaws.com ";
const REQUEST_ID_LENGTH: usize = 52;
/// Far more than any operation accepts.
const MAX_INSPECTED_STATEMENTS: usize = 1000;

type AdmittedCall = (OperationCall, TableAccess, Identity);

struct Exchange<'a> {
    service: &'a DynamodbService,
    connection: &'a HttpConnection,
    request: &'a Parts,
    request_id: &'a str,
    operation: Option<&'static Operation>,
}

impl From<Refusal> for Error {
    fn from(Refusal { kind, message }: Refusal) -> Self {
        let exception = match kind {
            RefusalKind::MissingAuthenticationToken => Exception::MissingAuthenticationToken,
            RefusalKind::IncompleteSignature => Exception::IncompleteSignature,
            RefusalKind::InvalidSignature | RefusalKind::WrongTime => Exception::InvalidSignature,
            RefusalKind::UnrecognizedClient => Exception::UnrecognizedClient,
            RefusalKind::ExpiredToken => Exception::ExpiredToken,
            RefusalKind::AccessDenied => Exception::AccessDenied,
            RefusalKind::Throttled => Exception::Throttling,
        };
        Self::new(exception, message)
    }
}

impl HttpHandler for DynamodbService {
    type Body = Full<Bytes>;

    fn port(&self) -> &Arc<Port> {
        &self.port
    }

    async fn respond(
        &self,
        connection: &HttpConnection,
        request: Request<Incoming>,
    ) -> http::Result<http::Response<Full<Bytes>>> {
        let (request, body) = request.into_parts();
        if aws::sts::may_be_call(&request) {
            return Box::pin(aws::sts::read_and_respond(connection, &request, body)).await;
        }
        let request_id = new_request_id();
        let response = http::Response::builder().header("x-amzn-requestid", &request_id);
        let target = aws::header(&request, "x-amz-target").unwrap_or_default();
        let operation =
            TARGET_PREFIXES.iter().find_map(|prefix| operations::find(target.strip_prefix(prefix)?));
        let exchange =
            Exchange { service: self, connection, request: &request, request_id: &request_id, operation };
        let OperationResponse { status, body, .. } =
            match request.method == Method::GET && request.uri.path() == "/" {
                true => plain_response(StatusCode::OK, HEALTHY, ""),
                false => exchange.run(body).await,
            };
        response
            .status(u16::try_from(status).unwrap_or(500))
            .header(header::CONTENT_TYPE, json_type(&request).unwrap_or(PLAIN_JSON))
            .header("x-amz-crc32", elastickv_crc::crc32(&body))
            .body(Full::new(connection.charge_response(body)))
    }
}

impl Exchange<'_> {
    async fn run(&self, body: Incoming) -> OperationResponse {
        let port = &self.service.port;
        let body = self.connection.read_body(body).await;
        let started = port.clock.now();
        let response = match &body {
            Ok(body) => self.execute(&body.bytes).await,
            Err(StatusCode::SERVICE_UNAVAILABLE) => {
                Error::new(Exception::ServiceUnavailable, "Too many large requests are in progress").into()
            }
            Err(status @ StatusCode::PAYLOAD_TOO_LARGE) => plain_response(*status, "", "RequestTooLarge"),
            Err(status) => plain_response(*status, "", "IncompleteRequest"),
        };
        let is_short =
            |operation: &Operation| matches!(operation.access, TableAccess::Read | TableAccess::Write);
        port.statistics.request_finished(FinishedRequest {
            operation: self.operation.map_or("Unknown", |operation| operation.name),
            result: if response.status == 200 { "Ok".to_owned() } else { response.exception.clone() },
            took: port.clock.now().since(started),
            reflects_load: response.status == 200 && self.operation.is_some_and(is_short),
        });
        response
    }

    async fn execute(&self, body: &Bytes) -> OperationResponse {
        let is_json = body.is_empty() || json_type(self.request).is_some();
        if self.request.method != Method::POST || self.request.uri.path() != "/" || !is_json {
            let exception = Exception::UnknownOperation.name();
            return plain_response(StatusCode::NOT_FOUND, "<UnknownOperationException/>\n", &exception);
        }
        match self.admit(body).and_then(|admitted| self.note_marked_tables(admitted)) {
            Ok((call, TableAccess::Schema, identity)) => {
                Box::pin(self.call_audited(call, &identity)).await.unwrap_or_else(Into::into)
            }
            Ok((call, access, identity)) => {
                let response = self.service.executor.call(call, access).await;
                if let Some(operation) = self.operation.filter(|_| response.is(Exception::AccessDenied)) {
                    self.service.port.store.access().audit_refusal(
                        &identity,
                        self.connection.address,
                        operation.name,
                    );
                }
                response
            }
            // AWS reports invalid JSON first. For an admitted call, the leader finds this error.
            Err(_) if !body.is_empty() && serde_json::from_slice::<IgnoredAny>(body).is_err() => {
                Error::serialization("").into()
            }
            Err(error) => error.into(),
        }
    }

    async fn call_audited(&self, call: OperationCall, identity: &Identity) -> Result<OperationResponse> {
        let store = &self.service.port.store;
        let hasher = store.names().hasher().await?;
        let subject = named_tables(&aws::parse_json(&call.body, store.memory())?.json, &call.operation)
            .fold(Subject::default(), |subject, name| subject.and(hasher.subject("table", name)));
        let address = self.connection.address;
        let mut audit =
            store.access().begin_audit(identity, address, &call.operation, self.request_id, subject);
        if let Some(effect) = effect_of(&call.operation)
            && let Err(refusal) = store.journal().announce(&mut audit, effect).await
        {
            audit.failed("NotRecorded");
            return Err(refusal.into());
        }
        let response = self.service.executor.call(call, TableAccess::Schema).await;
        audit.ended_with_status(response.status.try_into().unwrap_or(500), &response.exception);
        Ok(response)
    }

    fn note_marked_tables(&self, admitted: AdmittedCall) -> Result<AdmittedCall> {
        let store = &self.service.port.store;
        let (call, access, identity) = &admitted;
        if let Some(marks) = store.access().marks() {
            let is_read = matches!(access, TableAccess::Read | TableAccess::Scan);
            let action = if is_read { Action::Read } else { Action::Write };
            for table in tables_of_items(&aws::parse_json(&call.body, store.memory())?.json, &call.operation)
            {
                marks.note(identity, action, Resource::named(ResourceKind::Table, table.as_bytes()));
            }
        }
        Ok(admitted)
    }

    fn admit(&self, body: &Bytes) -> Result<AdmittedCall> {
        let operation = self.operation.ok_or_else(|| Error::new(Exception::UnknownOperation, ""))?;
        let signature = Signature::parse(SERVICE, self.request)?;
        let region = signature.region()?.to_owned();
        let identity = self.connection.authenticate(&signature, body, operation.name)?;
        let access = if operation.access == TableAccess::Statements {
            statement_access(body)
        } else {
            operation.access
        };
        self.authorize(identity.clone(), operation.name, access)?;
        let body = match operation.name {
            DESCRIBE_ENDPOINTS => serde_json::json!(aws::header(self.request, "host")).to_string().into(),
            _ => body.clone(),
        };
        let call = OperationCall {
            operation: operation.name.to_owned(),
            body,
            region,
            number: self.connection.next_number(),
            permissions: identity.permissions().clone(),
        };
        Ok((call, access, identity))
    }

    /// A write also needs the role `read`, because conditions and return values reveal data.
    fn authorize(&self, identity: Identity, call: &str, access: TableAccess) -> Result<()> {
        let service = self.service;
        let address = &self.connection.address;
        let is_read = matches!(access, TableAccess::Read | TableAccess::Scan);
        let roles: &[Role] = if is_read { &[Role::Read] } else { &[Role::Read, Role::Write] };
        service.port.store.access().authorize_identified(identity, roles, call, *address).map_err(
            |reason| {
                Error::new(
                    Exception::AccessDenied,
                    format!("User is not authorized to perform: dynamodb:{call} ({reason})"),
                )
            },
        )?;
        Ok(())
    }
}

/// The body of a PartiQL operation. No memory budget applies yet, so the listed statements are not stored.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Statements {
    statement: Option<String>,
    statements: OnlyReads,
    transact_statements: OnlyReads,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ListedStatement {
    statement: Option<String>,
}

/// A list of statements. Its deserialization fails at the first write, and if the list is too long.
#[derive(Default)]
struct OnlyReads;

impl<'de> Deserialize<'de> for OnlyReads {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_seq(Self)
    }
}

impl<'de> Visitor<'de> for OnlyReads {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a short list of SELECT statements")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Self, A::Error> {
        for _ in 0..=MAX_INSPECTED_STATEMENTS {
            match list.next_element()? {
                None => return Ok(self),
                Some(ListedStatement { statement }) if statement.as_deref().is_none_or(is_select) => {}
                Some(_) => break,
            }
        }
        Err(de::Error::invalid_value(de::Unexpected::Seq, &self))
    }
}

/// The tables of an audited operation. Other members do not count, because a client could mislead the audit with them.
fn named_tables<'a>(body: &'a serde_json::Value, operation: &str) -> impl Iterator<Item = &'a str> + use<'a> {
    let members: &[&str] = match operation {
        "DeleteBackup" => &["BackupArn"],
        "RestoreTableFromBackup" => &["TargetTableName", "BackupArn"],
        "RestoreTableToPointInTime" => &["TargetTableName", "SourceTableName", "SourceTableArn"],
        _ if operation.contains("Resource") => &["ResourceArn"],
        _ => &["TableName"],
    };
    // An ARN ends with `table/NAME`, or with `table/NAME/backup/ID`.
    members.iter().filter_map(|member| {
        let text = body.get(member)?.as_str()?;
        if *member == "BackupArn" {
            return resource_of(text).split('/').nth(1);
        }
        Some(table_in(text))
    })
}

/// Accepts a name, or the ARN of a table or of one of its parts.
fn table_in(text: &str) -> &str {
    text.split_once(":table/").and_then(|(_, rest)| rest.split('/').next()).unwrap_or(text)
}

/// How an operation on definitions depends on the journal. Applications repeat `CreateTable`, so it is only summarized.
fn effect_of(operation: &str) -> Option<CallEffect> {
    match operation {
        "CreateTable" => None,
        "DeleteTable" => Some(CallEffect::DestroysData),
        _ => Some(CallEffect::Changes),
    }
}

/// The tables whose items a request can reveal.
fn tables_of_items(body: &serde_json::Value, operation: &str) -> BTreeSet<String> {
    let listed = |member| body.get(member).and_then(|list| list.as_array()).into_iter().flatten();
    let name_in = |part: &serde_json::Value, member| Some(part.get(member)?.as_str()?.to_owned());
    let names: Vec<String> = match operation {
        "GetItem" | "PutItem" | "UpdateItem" | "DeleteItem" | "Query" | "Scan" => {
            name_in(body, "TableName").into_iter().collect()
        }
        "BatchGetItem" | "BatchWriteItem" => {
            let tables = body.get("RequestItems").and_then(|items| items.as_object());
            tables.into_iter().flat_map(|tables| tables.keys().cloned()).collect()
        }
        "TransactGetItems" | "TransactWriteItems" => {
            let actions =
                listed("TransactItems").filter_map(|item| item.as_object()).flat_map(|item| item.values());
            actions.filter_map(|action| name_in(action, "TableName")).collect()
        }
        "ExecuteStatement" | "BatchExecuteStatement" | "ExecuteTransaction" => {
            let all = listed("Statements").chain(listed("TransactStatements")).take(MAX_INSPECTED_STATEMENTS);
            all.chain([body]).filter_map(statements::table_of).collect()
        }
        "GetRecords" => {
            let iterator = name_in(body, "ShardIterator").unwrap_or_default();
            resource_of(&iterator).split('/').nth(1).map(str::to_owned).into_iter().collect()
        }
        _ => Vec::new(),
    };
    names.iter().map(|name| table_in(name).to_owned()).collect()
}

fn is_select(statement: &str) -> bool {
    crate::partiql::skip_blanks(statement).get(..6).is_some_and(|word| word.eq_ignore_ascii_case("select"))
}

fn statement_access(body: &[u8]) -> TableAccess {
    match serde_json::from_slice(body) {
        Ok(Statements { statement, .. }) if statement.as_deref().is_none_or(is_select) => TableAccess::Scan,
        _ => TableAccess::Write,
    }
}

fn json_type(request: &Parts) -> Option<&'static str> {
    let given = aws::header(request, "content-type")?.split(';').next()?.trim();
    [AMZ_JSON, PLAIN_JSON].into_iter().find(|known| given.eq_ignore_ascii_case(known))
}

/// `result` is a label for the metrics.
fn plain_response(status: StatusCode, body: &'static str, result: &str) -> OperationResponse {
    OperationResponse { status: status.as_u16().into(), body: body.into(), exception: result.to_owned() }
}

/// Upper-case letters and digits, with the same length as on AWS.
fn new_request_id() -> String {
    format!("{:0>REQUEST_ID_LENGTH$}", format!("{:016X}{:016X}", random::fast_u64(), random::fast_u64()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_select_statements_are_reads() {
        for (body, expected) in [
            (r#"{"Statement": " select * FROM t"}"#, TableAccess::Scan),
            (r#"{"Statements": [{"Statement": "SELECT a FROM t"}]}"#, TableAccess::Scan),
            (r#"{"Statement": "DELETE FROM t"}"#, TableAccess::Write),
            (r#"{"Statement": "SELECT a FROM t", "Statement": "DELETE FROM t"}"#, TableAccess::Write),
            (
                r#"{"Statement": "SELECT a FROM t", "Statements": [{"Statement": "UPDATE t"}]}"#,
                TableAccess::Write,
            ),
            (
                r#"{"TransactStatements": [{"Statement": "SELECT a"}, {"Statement": "INSERT"}]}"#,
                TableAccess::Write,
            ),
        ] {
            assert_eq!(statement_access(body.as_bytes()), expected, "{body}");
        }
    }

    #[test]
    fn a_long_list_of_statements_is_not_inspected() {
        for (count, expected) in [
            (MAX_INSPECTED_STATEMENTS, TableAccess::Scan),
            (MAX_INSPECTED_STATEMENTS + 1, TableAccess::Write),
        ] {
            let body = format!(r#"{{"Statements": [{}]}}"#, vec!["{}"; count].join(","));
            assert_eq!(statement_access(body.as_bytes()), expected);
        }
    }
}
