//! The HTTPS and JSON client for all KMS services. `HTTPS_PROXY` and `NO_PROXY` configure the proxy.

use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use base64::Engine;
use bytes::Bytes;
use elastickv_sys::task;
use http::header::CONTENT_TYPE;
use http::request::Builder;
use http::{HeaderValue, Request, Response, StatusCode, Uri};
use serde_json::Value;
use tokio::sync::oneshot;
use ureq::tls::{Certificate, RootCerts, TlsConfig};
use ureq::{Agent, AsSendBody, Body};
use zeroize::Zeroizing;

use super::error::{KmsError, KmsProblem, KmsResult};
use super::{Plaintext, variable};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const MAX_RESPONSE_BYTES: u64 = 1 << 20;
const MAX_MESSAGE_CHARS: usize = 300;

/// The default metadata services of the clouds. Each flag records whether the service has ever answered this process.
///
/// If a request fails after an earlier answer, the service has an outage. If the service has never answered, this
/// machine is probably not in that cloud. The error is then "no credentials".
static METADATA_HOSTS: [(&str, AtomicBool); 3] = [
    ("169.254.169.254", AtomicBool::new(false)),
    ("[fd00:ec2::254]", AtomicBool::new(false)),
    ("metadata.google.internal", AtomicBool::new(false)),
];

pub(super) fn is_metadata_host(url: &Uri) -> bool {
    METADATA_HOSTS.iter().any(|(host, _)| url.host() == Some(*host))
}

#[derive(Clone, Debug)]
pub(super) struct HttpClient(Agent);

impl HttpClient {
    /// `ca_variable` is an environment variable with the path of a CA file. If it is not set, the system CAs are used.
    pub fn new(ca_variable: &str) -> KmsResult<Self> {
        let roots = match variable(ca_variable) {
            None => rustls_native_certs::load_native_certs().certs,
            Some(path) => {
                let roots = rustls_native_certs::load_certs_from_paths(Some(Path::new(&path)), None).certs;
                if roots.is_empty() {
                    let detail = format!("{ca_variable}: cannot read a certificate from {path}");
                    return Err(KmsProblem::Settings.because(detail));
                }
                roots
            }
        };
        let roots = roots.iter().map(|root| Certificate::from_der(root).to_owned()).collect();
        let tls = TlsConfig::builder()
            .root_certs(RootCerts::Specific(Arc::new(roots)))
            .unversioned_rustls_crypto_provider(Arc::new(rustls::crypto::aws_lc_rs::default_provider()));
        let config = Agent::config_builder()
            .tls_config(tls.build())
            .http_status_as_error(false)
            // A redirect would send keys and tokens to another host.
            .max_redirects(0)
            .timeout_connect(Some(CONNECT_TIMEOUT))
            .timeout_global(Some(REQUEST_TIMEOUT))
            .user_agent("elastickv");
        Ok(Self(config.build().into()))
    }

    /// Sends a request from a separate thread, so that a slow request cannot delay the exit of the process.
    pub async fn send(&self, request: Request<Bytes>) -> KmsResult<Response<Bytes>> {
        let host = request.uri().host().unwrap_or_default().to_owned();
        let (agent, (sender, receiver)) = (self.0.clone(), oneshot::channel());
        let exchange = move || -> Result<_, ureq::Error> {
            let (parts, body) = request.into_parts();
            let response = match body.is_empty() && parts.method == http::Method::GET {
                true => run(&agent, Request::from_parts(parts, ())),
                false => run(&agent, Request::from_parts(parts, &body[..])),
            };
            let (parts, body) = response?.into_parts();
            let body = body.into_with_config().limit(MAX_RESPONSE_BYTES).read_to_vec()?;
            Ok(Response::from_parts(parts, Bytes::from_owner(Zeroizing::new(body))))
        };
        let failed =
            |error: &dyn std::error::Error| KmsProblem::Unreachable.because(format!("{host}: {error}"));
        task::thread("kms", move || drop(sender.send(exchange()))).map_err(|error| failed(&error))?;
        let response = receiver.await.map_err(|error| failed(&error))?.map_err(|error| failed(&error));
        match METADATA_HOSTS.iter().find(|(name, _)| *name == host) {
            Some((_, has_answered)) if !has_answered.fetch_or(response.is_ok(), Ordering::Relaxed) => {
                response.map_err(|error| KmsProblem::NoCredentials.because(error.detail))
            }
            _ => response,
        }
    }

    /// Makes a call. Error messages do not contain `secrets` or the values of sensitive headers, even if a service or a
    /// proxy quotes the request.
    pub async fn call(&self, request: Request<Bytes>, secrets: &[&str]) -> KmsResult<KmsReply> {
        let headers = request.headers().values().filter(|value| value.is_sensitive());
        let tokens = headers.filter_map(|value| value.to_str().ok()?.rsplit(' ').next());
        let secrets = tokens.chain(secrets.iter().copied()).filter(|secret| !secret.is_empty());
        let secrets = secrets.map(|secret| Zeroizing::new(secret.to_owned())).collect();
        let response = self.send(request).await?;
        let json = serde_json::from_slice(response.body()).unwrap_or_default();
        Ok(KmsReply { status: response.status(), json, secrets })
    }
}

/// Plain HTTP is only for localhost and metadata services. It bypasses the proxy, which could read the secrets.
fn run(agent: &Agent, request: Request<impl AsSendBody>) -> Result<Response<Body>, ureq::Error> {
    match request.uri().scheme_str() {
        Some("https") => agent.run(request),
        _ => agent.run(agent.configure_request(request).proxy(None).build()),
    }
}

pub(super) struct KmsReply {
    pub status: StatusCode,
    /// `Null` if the body is not JSON.
    pub json: Value,
    secrets: Vec<Zeroizing<String>>,
}

impl KmsReply {
    /// The text at a JSON pointer, or an empty text.
    pub fn text(&self, pointer: &str) -> &str {
        self.json.pointer(pointer).and_then(Value::as_str).unwrap_or_default()
    }

    pub fn required(&self, pointer: &str) -> KmsResult<&str> {
        let text = Some(self.text(pointer)).filter(|text| !text.is_empty());
        text.ok_or_else(|| KmsProblem::BadResponse.because(format!("{pointer} is missing")))
    }

    pub fn decode(&self, pointer: &str, base64: &impl Engine) -> KmsResult<Plaintext> {
        let decoded = base64.decode(self.required(pointer)?).map(Zeroizing::new);
        decoded.map_err(|_| KmsProblem::BadResponse.because(format!("{pointer} is not Base64")))
    }

    /// Builds the error of a failed call. If `problem` is `None`, the HTTP status determines the problem.
    pub fn error(&self, call: &str, problem: Option<KmsProblem>, message: &str) -> KmsError {
        let problem = problem.unwrap_or(match self.status.as_u16() {
            429 => KmsProblem::Throttled,
            408 | 500.. => KmsProblem::Unreachable,
            _ if !self.json.is_object() => KmsProblem::BadResponse,
            401 => KmsProblem::CredentialsRejected,
            403 => KmsProblem::PermissionDenied,
            404 => KmsProblem::KeyNotFound,
            _ => KmsProblem::Rejected,
        });
        let hide = |message: String, secret: &Zeroizing<String>| message.replace(secret.as_str(), "[secret]");
        let message = self.secrets.iter().fold(message.to_owned(), hide);
        let words: Vec<_> = message.split(|c: char| c.is_whitespace() || c.is_control()).collect();
        let words: Vec<_> = words.into_iter().filter(|word| !word.is_empty()).collect();
        let message: String = words.join(" ").chars().take(MAX_MESSAGE_CHARS).collect();
        problem.because(format!("{call}: HTTP {} {message}", self.status.as_u16()).trim_end())
    }
}

/// Returns the URL in the first of these environment variables that is set, without a trailing slash.
pub(super) fn endpoint(variables: &[&str]) -> KmsResult<Option<String>> {
    let Some((name, url)) = variables.iter().find_map(|name| Some((name, variable(name)?))) else {
        return Ok(None);
    };
    match url.parse().is_ok_and(|url| is_secure(&url)) {
        true => Ok(Some(url.trim_end_matches('/').to_owned())),
        false => {
            Err(KmsProblem::Settings.because(format!("{name} must be an https URL, or http on localhost")))
        }
    }
}

fn is_secure(url: &Uri) -> bool {
    let host = url.host().unwrap_or_default().trim_matches(['[', ']']);
    let is_local = host == "localhost" || host.parse().is_ok_and(|address: IpAddr| address.is_loopback());
    url.scheme_str() == Some("https") || (url.scheme_str() == Some("http") && is_local)
}

pub(super) fn post_json(url: String) -> Builder {
    Request::post(url).header(CONTENT_TYPE, "application/json")
}

pub(super) fn with_body(request: Builder, body: impl ToString) -> KmsResult<Request<Bytes>> {
    let body = Bytes::from_owner(Zeroizing::new(body.to_string().into_bytes()));
    request.body(body).map_err(|error| KmsProblem::Settings.because(error.to_string()))
}

/// The value of a header that contains a credential.
pub(super) fn sensitive(value: &str) -> KmsResult<HeaderValue> {
    let invalid = |_| KmsProblem::CredentialsRejected.because("the token contains invalid characters");
    let mut value = HeaderValue::from_str(value).map_err(invalid)?;
    value.set_sensitive(true);
    Ok(value)
}
