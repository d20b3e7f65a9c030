//! Turns an HTTP request into a call on the leader (the protocol "JSON 1.0" of AWS).
//!
//! A web page must not be able to use a node on the machine of its visitor. So the node sends no CORS headers. DNS
//! rebinding avoids CORS, so a node without authentication also refuses the header `Origin`, which browsers add to a
//! POST.

use std::fmt;

use bytes::Bytes;
use elastickv_store::{AuthenticationError, Identity, Role};
use elastickv_sys::random;
use elastickv_sys::safety_rules::SafetyRule;
use http::request::Parts;
use http::{Method, Request, StatusCode, header};
use http_body_util::Full;
use hyper::body::Incoming;
use serde::Deserialize;
use serde::de::{self, Deserializer, IgnoredAny, SeqAccess, Visitor};

use crate::connection::Connection;
use crate::error::{Error, Exception, Result};
use crate::executor::{Call, Response};
use crate::operations::settings::DESCRIBE_ENDPOINTS;
use crate::operations::{self, Access, Operation};
use crate::service::FinishedRequest;
use crate::signature::{self, Signature};

const TARGET_PREFIXES: [&str; 2] = ["DynamoDB_20120810.", "DynamoDBStreams_20120810."];
const AMZ_JSON: &str = "application/x-amz-json-1.0";
const PLAIN_JSON: &str = "application/json";
const HEALTHY: &str = "healthy: dynamodb.us-east-1.amazonaws.com ";
const REQUEST_ID_LENGTH: usize = 52;
/// Far more than any operation accepts.
const MAX_INSPECTED_STATEMENTS: usize = 1000;

struct Exchange<'a> {
    connection: &'a Connection,
    request: &'a Parts,
    request_id: &'a str,
    operation: Option<&'static Operation>,
}

pub async fn respond(
    connection: &Connection,
    request: Request<Incoming>,
) -> http::Result<http::Response<Full<Bytes>>> {
    let ((request, body), request_id) = (request.into_parts(), new_request_id());
    let response = http::Response::builder().header("x-amzn-requestid", &request_id);
    let target = signature::header(&request, "x-amz-target").unwrap_or_default();
    let operation = TARGET_PREFIXES.iter().find_map(|prefix| operations::find(target.strip_prefix(prefix)?));
    let exchange = Exchange { connection, request: &request, request_id: &request_id, operation };
    let Response { status, body, .. } = match request.method == Method::GET && request.uri.path() == "/" {
        true => plain_response(StatusCode::OK, HEALTHY, ""),
        false => exchange.run(body).await,
    };
    response
        .status(u16::try_from(status).unwrap_or(500))
        .header(header::CONTENT_TYPE, json_type(&request).unwrap_or(PLAIN_JSON))
        .header("x-amz-crc32", crc32fast::hash(&body))
        .body(Full::new(connection.charge_response(body)))
}

impl Exchange<'_> {
    async fn run(&self, body: Incoming) -> Response {
        let settings = &self.connection.service.settings;
        let body = self.connection.read_body(body).await;
        let started = settings.clock.now();
        let response = match &body {
            Ok(body) => self.execute(&body.bytes).await,
            Err(StatusCode::SERVICE_UNAVAILABLE) => {
                Error::new(Exception::ServiceUnavailable, "Too many large requests are in progress").into()
            }
            Err(status @ StatusCode::PAYLOAD_TOO_LARGE) => plain_response(*status, "", "RequestTooLarge"),
            Err(status) => plain_response(*status, "", "IncompleteRequest"),
        };
        let is_short = |operation: &Operation| matches!(operation.access, Access::Read | Access::Write);
        settings.statistics.request_finished(FinishedRequest {
            operation: self.operation.map_or("Unknown", |operation| operation.name),
            result: if response.status == 200 { "Ok".to_owned() } else { response.exception.clone() },
            took: settings.clock.now().since(started),
            reflects_load: response.status == 200 && self.operation.is_some_and(is_short),
        });
        response
    }

    async fn execute(&self, body: &Bytes) -> Response {
        let is_json = body.is_empty() || json_type(self.request).is_some();
        if self.request.method != Method::POST || self.request.uri.path() != "/" || !is_json {
            let exception = Exception::UnknownOperation.name();
            return plain_response(StatusCode::NOT_FOUND, "<UnknownOperationException/>\n", &exception);
        }
        match self.admit(body) {
            Ok((call, access)) => self.connection.service.executor.call(call, access).await,
            // AWS reports invalid JSON first. For an admitted call, the leader finds this error.
            Err(_) if !body.is_empty() && serde_json::from_slice::<IgnoredAny>(body).is_err() => {
                Error::serialization("").into()
            }
            Err(error) => error.into(),
        }
    }

    fn admit(&self, body: &Bytes) -> Result<(Call, Access)> {
        let operation = self.operation.ok_or_else(|| Error::new(Exception::UnknownOperation, ""))?;
        let signature = Signature::parse(self.request)?;
        let region = signature.region()?.to_owned();
        let identity = self.authenticate(&signature, body, operation.name)?;
        let access =
            if operation.access == Access::Statements { statement_access(body) } else { operation.access };
        self.authorize(identity, operation.name, access)?;
        let body = match operation.name {
            DESCRIBE_ENDPOINTS => {
                serde_json::json!(signature::header(self.request, "host")).to_string().into()
            }
            _ => body.clone(),
        };
        let call = Call {
            operation: operation.name.to_owned(),
            body,
            region,
            session: self.connection.session.clone(),
            sequence: self.connection.next_sequence(),
            ..Call::default()
        };
        Ok((call, access))
    }

    fn authenticate(&self, signature: &Signature<'_>, body: &[u8], call: &str) -> Result<Identity> {
        let Connection { service, address, .. } = self.connection;
        if !service.store.requires_authentication() {
            return match self.request.headers.contains_key(header::ORIGIN) {
                true => {
                    Err(Error::new(Exception::AccessDenied, "A node without authentication refuses browsers"))
                }
                false => Ok(Identity::Anonymous),
            };
        }
        let key = service.store.access_key(&signature.key_id);
        let secret = key.as_ref().map(|key| key.secret.as_slice());
        let verified = match signature.verify(secret, body, service.settings.clock.unix_ms()) {
            Err(_) if key.is_some() && SafetyRule::Signatures.is_disabled() => Ok(()),
            verified => verified,
        };
        self.connection.set_trusted(verified.is_ok());
        if verified.is_err() {
            // The audit line does not name the key: a client that swaps its id and its secret would leak the secret.
            let refusal =
                AuthenticationError { why: "InvalidSignature", message: String::new(), actor: None };
            drop(service.store.authorize_identified(Err(refusal), &[], call, *address));
        }
        verified?;
        key.map(|key| key.identity).ok_or_else(|| Error::new(Exception::UnrecognizedClient, ""))
    }

    /// A write also needs the role `read`, because conditions and return values reveal data.
    fn authorize(&self, identity: Identity, call: &str, access: Access) -> Result<()> {
        let Connection { service, address, .. } = self.connection;
        let is_read = matches!(access, Access::Read | Access::Scan);
        let roles: &[Role] = if is_read { &[Role::Read] } else { &[Role::Read, Role::Write] };
        let identity =
            service.store.authorize_identified(Ok(identity), roles, call, *address).map_err(|reason| {
                Error::new(
                    Exception::AccessDenied,
                    format!("User is not authorized to perform: dynamodb:{call} ({reason})"),
                )
            })?;
        if access == Access::Schema {
            service.store.audit_change(&identity, *address, call, self.request_id);
        }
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

fn is_select(statement: &str) -> bool {
    crate::partiql::skip_blanks(statement).get(..6).is_some_and(|word| word.eq_ignore_ascii_case("select"))
}

fn statement_access(body: &[u8]) -> Access {
    match serde_json::from_slice(body) {
        Ok(Statements { statement, .. }) if statement.as_deref().is_none_or(is_select) => Access::Scan,
        _ => Access::Write,
    }
}

fn json_type(request: &Parts) -> Option<&'static str> {
    let given = signature::header(request, "content-type")?.split(';').next()?.trim();
    [AMZ_JSON, PLAIN_JSON].into_iter().find(|known| given.eq_ignore_ascii_case(known))
}

/// `result` is a label for the metrics.
fn plain_response(status: StatusCode, body: &'static str, result: &str) -> Response {
    Response { status: status.as_u16().into(), body: body.into(), exception: result.to_owned() }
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
            (r#"{"Statement": " select * FROM t"}"#, Access::Scan),
            (r#"{"Statements": [{"Statement": "SELECT a FROM t"}]}"#, Access::Scan),
            (r#"{"Statement": "DELETE FROM t"}"#, Access::Write),
            (r#"{"Statement": "SELECT a FROM t", "Statement": "DELETE FROM t"}"#, Access::Write),
            (r#"{"Statement": "SELECT a FROM t", "Statements": [{"Statement": "UPDATE t"}]}"#, Access::Write),
            (
                r#"{"TransactStatements": [{"Statement": "SELECT a"}, {"Statement": "INSERT"}]}"#,
                Access::Write,
            ),
        ] {
            assert_eq!(statement_access(body.as_bytes()), expected, "{body}");
        }
    }

    #[test]
    fn a_long_list_of_statements_is_not_inspected() {
        for (count, expected) in
            [(MAX_INSPECTED_STATEMENTS, Access::Scan), (MAX_INSPECTED_STATEMENTS + 1, Access::Write)]
        {
            let body = format!(r#"{{"Statements": [{}]}}"#, vec!["{}"; count].join(","));
            assert_eq!(statement_access(body.as_bytes()), expected);
        }
    }
}
