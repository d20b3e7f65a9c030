//! Turns an HTTP request in the JSON or Query format into a call of an operation.
//!
//! A request with the header `X-Amz-Target` is JSON. Any other request is a form, and gets its response in XML. The
//! operations see only JSON. The node checks the signature and the roles before it parses the body.

use std::sync::Arc;

use bytes::Bytes;
use elastickv_access::{Action, CallEffect, Identity, Resource, ResourceKind, Role};
use elastickv_aws::{self as aws, FinishedRequest, HttpConnection, HttpHandler, Port, Service, Signature};
use elastickv_sys::{random, task};
use http::request::Parts;
use http::{Method, Request, Response, StatusCode, header};
use http_body_util::Full;
use hyper::body::Incoming;
use serde_json::json;

use crate::admin::Administration;
use crate::api::{self, Client, OperationClass, SqsOperation, SqsParameters};
use crate::error::{Code, Error, Result};
use crate::message::{MAX_TRACE_HEADER_BYTES, uuid_text};
use crate::service::SqsService;
use crate::{Json, query};

/// Without a signed target, an attacker could turn a GetQueueAttributes into a DeleteQueue.
const JSON_SERVICE: Service = Service { name: "sqs", signed_headers: &["Host", "X-Amz-Target"] };
const QUERY_SERVICE: Service = Service { name: "sqs", signed_headers: &["Host"] };
/// A larger request would block other async tasks.
const QUICK_BYTES: usize = 256 << 10;

/// One request and its response.
struct Exchange<'a> {
    service: &'a SqsService,
    connection: &'a HttpConnection,
    request: &'a Parts,
    request_id: &'a str,
    is_json: bool,
}

impl HttpHandler for SqsService {
    type Body = Full<Bytes>;

    fn port(&self) -> &Arc<Port> {
        &self.port
    }

    async fn respond(
        &self,
        connection: &HttpConnection,
        request: Request<Incoming>,
    ) -> http::Result<Response<Full<Bytes>>> {
        let (request, body) = request.into_parts();
        let request_id = new_request_id();
        let target = aws::header(&request, "x-amz-target");
        let exchange = Exchange {
            service: self,
            connection,
            request: &request,
            request_id: &request_id,
            is_json: target.is_some(),
        };
        let body = connection.read_body(body).await.map_err(unreadable_body);
        let bytes = body.as_ref().map_or(&[][..], |body| &body.bytes);
        if aws::sts::is_call(&request, bytes) {
            return Box::pin(aws::sts::respond(connection, &request, bytes)).await;
        }
        let action = match target {
            Some(target) => Some(target.trim_prefix("AmazonSQS.")),
            None => query::action(exchange.forms(bytes)),
        };
        let response = Response::builder().header("x-amzn-requestid", &request_id);
        if body.is_ok() && (action.is_none() || ![Method::GET, Method::POST].contains(&request.method)) {
            return response.status(StatusCode::NOT_FOUND).body("<UnknownOperationException/>\n".into());
        }
        let operation = action.and_then(api::find);
        let started = self.port.clock.now();
        let result = match (&body, operation) {
            (Err(error), _) => Err(error.clone()),
            (Ok(_), None) => Err(query::unknown_action(action.unwrap_or_default())),
            (Ok(_), Some(operation)) => exchange.run(operation, bytes).await,
        };
        let name = operation.map_or("Unknown", |operation| operation.name);
        self.port.statistics.request_finished(FinishedRequest {
            operation: name,
            result: result.as_ref().map_or_else(|error| format!("{:?}", error.code), |_| "Ok".to_owned()),
            took: self.port.clock.now().since(started),
            reflects_load: result.is_ok()
                && operation.is_some_and(|operation| operation.access == OperationClass::Write),
        });
        let response = match &result {
            Ok(_) => response,
            Err(Error { code, .. }) => response
                .status(code.status())
                .header("x-amzn-query-error", format!("{};{}", code.query_code(), code.fault())),
        };
        let content_type = if exchange.is_json { "application/x-amz-json-1.0" } else { "text/xml" };
        let encoded = connection.charge_response(exchange.encode(name, result).into());
        response.header(header::CONTENT_TYPE, content_type).body(Full::new(encoded))
    }
}

fn new_request_id() -> String {
    let random = u128::from(random::fast_u64()) << 64 | u128::from(random::fast_u64());
    uuid_text(random.to_be_bytes())
}

/// How an operation on definitions depends on the journal. Applications repeat `CreateQueue`, so it is only summarized.
fn effect_of(operation: &str) -> Option<CallEffect> {
    match operation {
        "CreateQueue" => None,
        "DeleteQueue" | "PurgeQueue" => Some(CallEffect::DestroysData),
        _ => Some(CallEffect::Changes),
    }
}

fn unreadable_body(status: StatusCode) -> Error {
    match status {
        StatusCode::SERVICE_UNAVAILABLE => {
            Code::ServiceUnavailable.with("Too many large requests are in progress.")
        }
        StatusCode::PAYLOAD_TOO_LARGE => Code::InvalidParameterValue.with("The request is too large."),
        _ => Code::MalformedInput.with("The request is incomplete."),
    }
}

impl Exchange<'_> {
    fn forms<'a>(&'a self, body: &'a [u8]) -> [&'a [u8]; 2] {
        [self.request.uri.query().unwrap_or_default().as_bytes(), body]
    }

    async fn run(&self, operation: &'static SqsOperation, body: &[u8]) -> Result<Json> {
        let Self { service, connection, request, .. } = *self;
        let store = &service.port.store;
        // It must exist before the grants are read, so that no revocation is missed.
        let interruption = connection.interruption();
        let signature = Signature::parse(if self.is_json { JSON_SERVICE } else { QUERY_SERVICE }, request)?;
        let identity = connection.authenticate(&signature, body, operation.name)?;
        let identity = self.authorize(identity, operation)?;

        // This value holds the memory charge of the JSON until the request ends.
        let mut parsed = self.is_json.then(|| aws::parse_json(body, store.memory())).transpose()?;
        let json = match &mut parsed {
            Some(parsed) => parsed.json.take(),
            None if body.len() <= QUICK_BYTES => query::parse(self.forms(body))?,
            None => task::in_place(|| query::parse(self.forms(body)))?,
        };
        let mut parameters = SqsParameters::new(json)?;
        if !self.is_json && request.uri.path() != "/" {
            parameters.queue_url.get_or_insert_with(|| request.uri.path().to_owned());
        }
        let is_secure =
            service.settings.uses_tls || aws::header(request, "x-forwarded-proto") == Some("https");
        let client = Client {
            admin: Administration {
                service,
                permissions: identity.permissions(),
                author: store.author(&identity),
            },
            connection,
            interruption,
            scheme: if is_secure { "https" } else { "http" },
            host: aws::header(request, "host").unwrap_or("localhost"),
            region: signature.region()?,
            sender: identity.name().unwrap_or(aws::ACCOUNT),
            trace_header: aws::header(request, "x-amzn-trace-id")
                .filter(|text| text.len() <= MAX_TRACE_HEADER_BYTES),
        };
        let mut audit = None;
        if operation.access == OperationClass::Definition {
            let subject =
                store.names().hasher().await?.subject("queue", &parameters.audited_queue(operation.name));
            let mut call = store.access().begin_audit(
                &identity,
                connection.address,
                operation.name,
                self.request_id,
                subject,
            );
            if let Some(effect) = effect_of(operation.name)
                && let Err(refusal) = store.journal().announce(&mut call, effect).await
            {
                call.failed("NotRecorded");
                return Err(refusal.into());
            }
            audit = Some(call);
        } else if operation.access == OperationClass::Receive
            && let Some(marks) = store.access().marks()
        {
            let queue = parameters.audited_queue(operation.name);
            marks.note(&identity, Action::Read, Resource::named(ResourceKind::Queue, queue.as_bytes()));
        }
        let result = (operation.run)(client, parameters).await;
        if let Some(audit) = audit {
            match &result {
                Ok(_) => audit.succeeded(),
                Err(Error { code, .. }) => audit.ended_with_status(code.status(), &format!("{code:?}")),
            }
        } else if result.as_ref().is_err_and(|error| error.code == Code::AccessDenied) {
            store.access().audit_refusal(&identity, connection.address, operation.name);
        }
        result
    }

    /// Checks the roles. The operation checks the grants, because they depend on its parameters.
    fn authorize(
        &self,
        identity: Identity,
        SqsOperation { name, access, .. }: &SqsOperation,
    ) -> Result<Identity> {
        let store = &self.service.port.store;
        let address = self.connection.address;
        let roles: &[Role] =
            if *access == OperationClass::Read { &[Role::Read] } else { &[Role::Read, Role::Write] };
        let identity = store.access().authorize_identified(identity, roles, name, address);
        identity.map_err(|reason| {
            Code::AccessDenied.with(format!("User is not authorized to perform: sqs:{name} ({reason})"))
        })
    }

    fn encode(&self, operation: &str, result: Result<Json>) -> String {
        match result {
            Ok(Json::Null) if self.is_json => "{}".to_owned(),
            Ok(result) if self.is_json => result.to_string(),
            Ok(result) => query::response(operation, &result, self.request_id),
            Err(Error { code, message }) if self.is_json => {
                json!({"__type": code.json_type(), "message": message}).to_string()
            }
            Err(error) => query::error_response(&error, self.request_id),
        }
    }
}
