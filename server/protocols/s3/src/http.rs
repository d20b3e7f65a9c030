//! Turns an HTTP request into a call of an operation.
//!
//! A request passes these steps in order: the address, the route, CORS, authentication, authorization, and the
//! operation. Only the operation reads the body. So a client that sends `Expect: 100-continue` learns of a refusal
//! before it uploads its data.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use elastickv_aws::{self as aws, FinishedRequest, HttpConnection, HttpHandler, Port, S3Signature};
use elastickv_sys::clock::MonotonicTime;
use elastickv_sys::random;
use futures_util::TryStreamExt;
use http::request::Parts;
use http::{HeaderName, HeaderValue, Method, Response};
use http_body_util::combinators::BoxBody;
use http_body_util::{BodyExt, Full, StreamBody};
use hyper::body::{Body, Frame, Incoming};
use percent_encoding::percent_decode_str;

use crate::access::{RequiredGrant, finish_audit};
use crate::api::{self, MAX_INLINE_BYTES};
use crate::error::{Code, Error, Result};
use crate::payload::Payload;
use crate::request::{ReplyBody, S3Reply, S3Request, check_key, is_bucket_name};
use crate::service::S3Service;
use crate::settings::{Setting, cors_headers};
use crate::storage::{BucketId, ShardId};
use crate::xml::element;

/// The beginnings of the headers that ask for something that we do not enforce.
const UNSUPPORTED_HEADERS: [(&str, &str); 8] = [
    ("x-amz-server-side-encryption-customer-", "keys of clients (SSE-C)"),
    ("x-amz-copy-source-server-side-encryption-", "keys of clients (SSE-C)"),
    ("x-amz-server-side-encryption-context", "encryption contexts"),
    ("x-amz-grant-", "grants in ACLs"),
    ("x-amz-mfa", "MFA"),
    ("x-amz-write-offset-", "appends to objects"),
    ("x-amz-if-match-", "conditions on sizes and times"),
    ("x-amz-rename-source", "renames"),
];

impl HttpHandler for S3Service {
    type Body = BoxBody<Bytes, Error>;

    fn port(&self) -> &Arc<Port> {
        &self.port
    }

    async fn respond(
        &self,
        connection: &HttpConnection,
        request: http::Request<Incoming>,
    ) -> http::Result<Response<Self::Body>> {
        let began = self.port.clock.now();
        let (parts, body) = request.into_parts();
        if aws::sts::may_be_call(&parts) {
            let response = Box::pin(aws::sts::read_and_respond(connection, &parts, body)).await?;
            return Ok(response.map(|body| body.map_err(|never| match never {}).boxed()));
        }
        let length = body.size_hint().exact();
        let body = body.into_data_stream().map_err(|_| Code::IncompleteBody.into());
        let mut request = S3Request {
            service: self,
            connection,
            operation: &api::UNKNOWN,
            id: format!("{:016X}", random::fast_u64()),
            headers: parts.headers.clone(),
            query: aws::query_parameters(&parts).map(|(name, value)| (name.into(), value.into())).collect(),
            uses_tls: match aws::header(&parts, "x-forwarded-proto") {
                Some("https") => true,
                Some("http") => false,
                _ => self.settings.uses_tls,
            },
            bucket_url: String::new(),
            bucket: String::new(),
            key: String::new(),
            bucket_id: BucketId::default(),
            caller: None,
            missing_grant: None,
            needs_public_object: false.into(),
            audit: None.into(),
            payload: Payload::new(Box::pin(body), length),
            charge: connection.transfer().memory.new_charge(),
        };
        let mut cors = Vec::new();
        let result = request.run(&parts, &mut cors).await;
        // Only the object itself can show that a client without a grant may know about the bucket.
        let is_hidden = |error: &Error| {
            request.needs_public_object.load(Relaxed) && ![500, 503].contains(&error.code.status())
        };
        let result = result
            .map_err(|error| request.missing_grant.clone().filter(|_| is_hidden(&error)).unwrap_or(error));
        if result.is_ok() {
            connection.transfer().record_progress();
        }
        request.record(&result, began);
        let mut reply = result.unwrap_or_else(|error| request.error_reply(&parts.method, error));
        for (name, value) in cors {
            reply = reply.header(name, value);
        }
        reply = reply.header("x-amz-request-id", &request.id);
        if parts.headers.contains_key("expect") && (length == Some(0) || !request.payload.has_begun()) {
            // The client has got no "100 Continue". botocore would misread the next response on this connection.
            reply = reply.header("connection", "close");
        } else {
            // If the node closed the connection while the client is sending, the client would not see the reply.
            request.payload.discard().await;
        }
        reply.head.body(match reply.body {
            ReplyBody::Complete(bytes) => {
                Full::new(connection.charge_response(bytes)).map_err(|never| match never {}).boxed()
            }
            ReplyBody::Stream(stream) => StreamBody::new(stream.map_ok(Frame::data)).boxed(),
        })
    }
}

/// The bucket in a host name of the form `BUCKET.DOMAIN` or `BUCKET.localhost`.
fn bucket_in_host<'a>(host: &'a str, domain: Option<&str>) -> Option<&'a str> {
    if Some(host) == domain {
        return None;
    }
    let mut suffixes = domain.into_iter().chain(["localhost"]);
    let bucket = suffixes.find_map(|suffix| host.strip_suffix(suffix)?.strip_suffix('.'))?;
    is_bucket_name(bucket).then_some(bucket)
}

impl S3Request<'_> {
    /// Sets `cors` as early as possible, because an error response needs these headers too.
    async fn run(&mut self, parts: &Parts, cors: &mut Vec<(&'static str, String)>) -> Result<S3Reply> {
        let is_virtual_host = self.read_address(parts)?;
        self.add_query_headers(parts)?;
        self.operation = api::route(&parts.method, self)?;
        *cors = self.check_origin(parts).await?;
        let access = self.operation.access;
        if access != RequiredGrant::Unsigned {
            let host_bucket = is_virtual_host.then_some(self.bucket.as_str());
            match S3Signature::parse(parts, host_bucket, api::is_signed_parameter)? {
                Some(signature) => {
                    let (caller, verifier) = self.authenticate(&signature)?;
                    self.caller = Some(caller);
                    self.begin_audit_if_needed().await?;
                    if let Err(missing_grant) = self.authorize(access) {
                        self.authorize_anyone(missing_grant).await?;
                    }
                    self.payload.expect_hashes(&self.headers, verifier)?;
                }
                None => self.authorize_anyone(Code::AccessDenied.into()).await?,
            }
            self.prepare().await?;
            self.tell_journal().await?;
        }
        (self.operation.run)(self).await
    }

    /// A presigned URL has its `x-amz-*` headers and its conditions in the query. As in the signature, the last of
    /// several equal parameters counts, and an `x-amz-*` header comes before all of them.
    fn add_query_headers(&mut self, parts: &Parts) -> Result<()> {
        let parameters = aws::query_parameters(parts).map(|(name, value)| (name.to_ascii_lowercase(), value));
        for (name, value) in BTreeMap::from_iter(parameters) {
            if ["if-match", "if-none-match"].contains(&name.as_str()) {
                // Such a header need not be signed, so it must not replace the condition.
                self.headers.remove(&name);
            } else if !name.starts_with("x-amz-") {
                continue;
            }
            // The SDK for JavaScript presigns uploads with the checksum of an empty body.
            let is_placeholder = name == "x-amz-checksum-crc32" && value == "AAAAAA==";
            if !is_placeholder {
                self.add_header(&name, &value)?;
            }
        }
        Ok(())
    }

    /// Sets the bucket and the key. Returns whether the bucket is in the name of the host.
    fn read_address(&mut self, parts: &Parts) -> Result<bool> {
        let host = aws::header(parts, "host").unwrap_or("localhost");
        let name = host.split_once(':').map_or(host, |(name, _port)| name).to_ascii_lowercase();
        let domain = self.service.settings.domain.as_deref();
        let in_host = bucket_in_host(&name, domain);
        let path = parts.uri.path().strip_prefix('/').unwrap_or_default();
        let (bucket, key) = match in_host {
            Some(bucket) => (bucket, path),
            None => path.split_once('/').unwrap_or((path, "")),
        };
        self.key = percent_decode_str(key).decode_utf8().map_err(|_| Code::InvalidURI)?.into_owned();
        self.bucket = bucket.to_owned();
        if !path.is_empty() && !is_bucket_name(bucket) {
            let is_creation = parts.method == Method::PUT && key.is_empty() && self.query.is_empty();
            return Err(if is_creation { Code::InvalidBucketName } else { Code::NoSuchBucket }.into());
        }
        if !key.is_empty() {
            check_key(&self.key)?;
        }
        let scheme = if self.uses_tls { "https" } else { "http" };
        self.bucket_url = if in_host.is_some() {
            format!("{scheme}://{host}/")
        } else {
            format!("{scheme}://{host}/{bucket}/")
        };
        // A web page can make its own name resolve to this node. It then needs no CORS, and sends no origin.
        let is_known_host = in_host.is_some() || Some(name.as_str()) == domain || aws::is_local_host(parts);
        if !is_known_host && !self.store().access().requires_authentication() {
            let text = "A node without authentication refuses unknown host names. Use an IP address, or set s3-domain.";
            return Err(Code::AccessDenied.with(text));
        }
        Ok(in_host.is_some())
    }

    /// An existing header stays as it is.
    pub fn add_header(&mut self, name: &str, value: &str) -> Result<()> {
        let invalid = || Error::argument(name, value, "The name or the value is not valid in a header.");
        let value = HeaderValue::try_from(value).map_err(|_| invalid())?;
        let entry = self.headers.try_entry(HeaderName::try_from(name).map_err(|_| invalid())?);
        entry.map_err(|_| invalid())?.or_insert(value);
        Ok(())
    }

    /// Returns the CORS headers of the response. On a node without authentication, they are a web page's only permission.
    async fn check_origin(&self, parts: &Parts) -> Result<Vec<(&'static str, String)>> {
        let is_preflight = parts.method == Method::OPTIONS;
        let Some(origin) = self.header("origin") else {
            let missing =
                || Code::InvalidRequest.with("Insufficient information. Origin request header needed.");
            return if is_preflight { Err(missing()) } else { Ok(Vec::new()) };
        };
        let bucket = match self.service.access_settings(&self.bucket).await {
            Err(error) if error.code == Code::NoSuchBucket => None,
            result => Some(result?),
        };
        let requested = |name| self.header(name).filter(|_| is_preflight);
        let method = requested("access-control-request-method").unwrap_or(parts.method.as_str());
        let headers = requested("access-control-request-headers").unwrap_or_default();
        let rules = bucket.as_ref().and_then(|bucket| bucket.documents.get(&Setting::Cors));
        match rules.and_then(|rules| cors_headers(rules, origin, method, headers)) {
            Some(headers) => Ok(headers),
            None if is_preflight || !self.store().access().requires_authentication() => {
                Err(Code::AccessForbidden.into())
            }
            None => Ok(Vec::new()),
        }
    }

    /// The last step before an authorized request runs. It refuses unsupported headers, sets the id of the bucket,
    /// and checks whether the bucket requires TLS.
    pub(crate) async fn prepare(&mut self) -> Result<()> {
        for name in self.headers.keys().map(HeaderName::as_str).filter(|name| name.starts_with("x-amz-")) {
            if let Some((_, feature)) =
                UNSUPPORTED_HEADERS.iter().find(|(prefix, _)| name.starts_with(prefix))
            {
                return Err(Error::unsupported(feature).detail("Header", name));
            }
            if name.ends_with("-expected-bucket-owner") && self.header(name) != Some(aws::ACCOUNT) {
                return Err(Code::AccessDenied.into());
            }
        }
        // For this operation, the header is the checksum of the object.
        if self.operation.name != "CompleteMultipartUpload" {
            self.payload.expect_checksum(&self.headers)?;
        }
        self.bucket_id = self.service.bucket_id(&self.bucket).await?;
        let is_available = |shard: &ShardId| !self.store().seems_unavailable(&shard.partition());
        let any_shard = if self.key.is_empty() { self.bucket_id.shards().find(is_available) } else { None };
        self.check_transport(any_shard.unwrap_or_else(|| self.object().shard())).await
    }

    /// Updates the metrics, and writes the audit log.
    fn record(&self, result: &Result<S3Reply>, began: MonotonicTime) {
        let Port { clock, statistics, store, .. } = &*self.service.port;
        let operation = self.operation.name;
        if let Some(audit) = self.audit.lock().take() {
            finish_audit(audit, result);
        } else if let (Some(caller), Err(Error { code: Code::AccessDenied, .. })) = (&self.caller, result) {
            store.access().audit_refusal(&caller.identity, self.connection.address, operation);
        }
        let is_quick =
            ["PutObject", "DeleteObject"].contains(&operation) && self.payload.position <= MAX_INLINE_BYTES;
        statistics.request_finished(FinishedRequest {
            operation,
            result: result.as_ref().map_or_else(Error::to_string, |_| "Ok".to_owned()),
            took: clock.now().since(began),
            reflects_load: result.is_ok() && is_quick,
        });
    }

    fn error_reply(&self, method: &Method, Error { code, message, details, headers }: Error) -> S3Reply {
        let subject = match code {
            _ if details.iter().any(|(name, _)| name == "Key" || name == "BucketName") => None,
            Code::NoSuchKey | Code::NoSuchVersion => Some(("Key", self.key.as_str())),
            Code::NoSuchUpload => self.parameter("uploadId").map(|id| ("UploadId", id)),
            Code::MethodNotAllowed => Some(("Method", method.as_str())),
            Code::InvalidBucketName => Some(("BucketName", self.bucket.as_str())),
            _ => [404, 409].contains(&code.status()).then_some(("BucketName", self.bucket.as_str())),
        };
        let subject = subject.map(|(name, value)| (name.to_owned(), value.to_owned()));
        let document = element("Error").with("Code", format!("{code:?}")).with("Message", message);
        let document =
            subject.into_iter().chain(details).fold(document, |all, (name, value)| all.with(name, value));
        let reply = S3Reply::xml(&document.with("RequestId", &self.id)).status(code.status());
        headers.iter().fold(reply, |reply, (name, value)| reply.header(name, value))
    }
}
