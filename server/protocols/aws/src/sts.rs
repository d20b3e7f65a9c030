//! The two operations of the Security Token Service (STS) that the SDKs need for a web identity (ADR 119).
//!
//! Each port of an AWS protocol answers them, so one `AWS_ENDPOINT_URL` is enough. The name of a role is the name of a
//! user. A request is a form, and its response is XML.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use bytes::Bytes;
use elastickv_access::{
    AuthenticationError, FETCHING_KEYS, Identity, SessionError, SessionRequest, TemporaryCredentials,
    UNMAPPED_TOKEN,
};
use elastickv_sys::random;
use http::request::Parts;
use http::{Method, Response, header};
use http_body_util::Full;
use hyper::body::Incoming;
use jiff::Timestamp;
use quick_xml::escape::escape;

use crate::{ACCOUNT, FinishedRequest, HttpConnection, Refusal, RefusalKind, Service, Signature};

const SERVICE: Service = Service { name: "sts", signed_headers: &["Host"] };
const NAMESPACE: &str = "https://sts.amazonaws.com/doc/2011-06-15/";
const VERSION_PARAMETER: &[u8] = b"Version=2011-06-15";
const ASSUME_ROLE: &str = "AssumeRoleWithWebIdentity";
const GET_IDENTITY: &str = "GetCallerIdentity";
/// AWS accepts tokens of up to 20,000 characters.
const MAX_BODY_BYTES: usize = 32 << 10;
const DURATION_SECONDS: RangeInclusive<u32> = 900..=43_200;
const SESSION_NAME_BYTES: RangeInclusive<usize> = 2..=64;

type Parameters<'a> = BTreeMap<Cow<'a, str>, Cow<'a, str>>;

struct StsError {
    status: u16,
    code: &'static str,
    message: String,
}

fn error(status: u16, code: &'static str, message: impl Into<String>) -> StsError {
    StsError { status, code, message: message.into() }
}

fn invalid(message: impl Into<String>) -> StsError {
    error(400, "ValidationError", message)
}

impl From<Refusal> for StsError {
    fn from(Refusal { kind, message }: Refusal) -> Self {
        let (status, code) = match kind {
            RefusalKind::MissingAuthenticationToken => (403, "MissingAuthenticationToken"),
            RefusalKind::IncompleteSignature => (400, "IncompleteSignature"),
            RefusalKind::InvalidSignature | RefusalKind::WrongTime => (403, "SignatureDoesNotMatch"),
            RefusalKind::UnrecognizedClient => (403, "InvalidClientTokenId"),
            RefusalKind::ExpiredToken => (403, "ExpiredToken"),
            RefusalKind::AccessDenied => (403, "AccessDenied"),
            RefusalKind::Throttled => (400, "Throttling"),
        };
        Self { status, code, message }
    }
}

fn names_version(form: &[u8]) -> bool {
    form.len() <= MAX_BODY_BYTES && form.split(|byte| *byte == b'&').any(|pair| pair == VERSION_PARAMETER)
}

/// Whether the head of a request fits STS. No request of S3 or DynamoDB has such a head.
pub fn may_be_call(request: &Parts) -> bool {
    if request.uri.path() != "/" || request.headers.contains_key("x-amz-target") {
        return false;
    }
    let content_type = crate::header(request, "content-type").unwrap_or_default();
    match request.uri.query() {
        Some(query) => names_version(query.as_bytes()),
        None => {
            request.method == Method::POST && content_type.starts_with("application/x-www-form-urlencoded")
        }
    }
}

/// The forms of SQS differ only in their version.
pub fn is_call(request: &Parts, body: &[u8]) -> bool {
    may_be_call(request) && (request.uri.query().is_some() || names_version(body))
}

pub async fn read_and_respond(
    connection: &HttpConnection,
    request: &Parts,
    body: Incoming,
) -> http::Result<Response<Full<Bytes>>> {
    match connection.read_body(body).await {
        Ok(body) => respond(connection, request, &body.bytes).await,
        Err(status) => Response::builder().status(status).body(Full::default()),
    }
}

pub async fn respond(
    connection: &HttpConnection,
    request: &Parts,
    body: &[u8],
) -> http::Result<Response<Full<Bytes>>> {
    let port = &connection.port;
    let started = port.clock.now();
    let (operation, result) = execute(connection, request, body).await;
    port.statistics.request_finished(FinishedRequest {
        operation,
        result: result.as_ref().map_or_else(|error| error.code, |_| "Ok").to_owned(),
        took: port.clock.now().since(started),
        reflects_load: false,
    });
    let request_id = hex::encode(random::fast_bytes::<16>());
    let id = element("RequestId", &request_id);
    let (status, root, content) = match result {
        Ok(content) => {
            let content =
                parent(&format!("{operation}Result"), &[content]) + &parent("ResponseMetadata", &[id]);
            (200, operation, content)
        }
        Err(StsError { status, code, message }) => {
            let details = [element("Type", "Sender"), element("Code", code), element("Message", &message)];
            (status, "Error", parent("Error", &details) + &id)
        }
    };
    // Without a signature, each request needs a connection of its own. So the limits for handshakes apply to it.
    Response::builder()
        .status(status)
        .header("x-amzn-requestid", request_id)
        .header(header::CONTENT_TYPE, "text/xml")
        .header(header::CONNECTION, "close")
        .body(format!("<{root}Response xmlns=\"{NAMESPACE}\">{content}</{root}Response>\n").into())
}

/// Also returns the name of the operation.
async fn execute(
    connection: &HttpConnection,
    request: &Parts,
    body: &[u8],
) -> (&'static str, Result<String, StsError>) {
    if body.len() > MAX_BODY_BYTES {
        return ("Unknown", Err(invalid("The request is too large.")));
    }
    let query = request.uri.query().unwrap_or_default().as_bytes();
    let parameters = Parameters::from_iter(form_urlencoded::parse(query).chain(form_urlencoded::parse(body)));
    match parameters.get("Action").map(|action| &**action) {
        Some(ASSUME_ROLE) => (ASSUME_ROLE, assume_role(connection, &parameters).await),
        Some(GET_IDENTITY) => (GET_IDENTITY, get_identity(connection, request, body)),
        _ => {
            let text = format!("elastickv supports only {ASSUME_ROLE} and {GET_IDENTITY} of STS.");
            ("Unknown", Err(error(400, "InvalidAction", text)))
        }
    }
}

fn get_identity(connection: &HttpConnection, request: &Parts, body: &[u8]) -> Result<String, StsError> {
    let identity = connection.authenticate(&Signature::parse(SERVICE, request)?, body, GET_IDENTITY)?;
    let (id, arn) = principal(&identity);
    Ok([element("Arn", &arn), element("UserId", &id), element("Account", ACCOUNT)].concat())
}

/// The id and the ARN of a caller.
fn principal(identity: &Identity) -> (String, String) {
    let session = match identity {
        Identity::User(user) => user.login.as_ref().and_then(|login| login.session.as_deref()),
        _ => None,
    };
    match (identity.name(), session) {
        (Some(user), Some(session)) => {
            (format!("{user}:{session}"), format!("arn:aws:sts::{ACCOUNT}:assumed-role/{user}/{session}"))
        }
        (Some(user), None) => (user.to_owned(), format!("arn:aws:iam::{ACCOUNT}:user/{user}")),
        (None, _) => (ACCOUNT.to_owned(), format!("arn:aws:iam::{ACCOUNT}:root")),
    }
}

fn session_request<'a>(parameters: &'a Parameters<'_>) -> Result<SessionRequest<'a>, StsError> {
    let get = |name: &str| parameters.get(name).map(|value| &**value);
    let required =
        |name: &str| get(name).ok_or_else(|| invalid(format!("The parameter {name} is required.")));
    // A policy takes permissions away, so it must not be ignored.
    if parameters.keys().any(|name| name == "Policy" || name.starts_with("PolicyArns.")) {
        return Err(invalid("elastickv has no session policies. Map the token to a user with fewer grants."));
    }
    let roles = format!("arn:aws:iam::{ACCOUNT}:role/");
    let user = required("RoleArn")?.strip_prefix(&roles);
    let user = user.ok_or_else(|| invalid(format!("RoleArn must have the form {roles}USER.")))?;
    let session_name = required("RoleSessionName")?;
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"_+=,.@-".contains(&byte);
    if !SESSION_NAME_BYTES.contains(&session_name.len()) || !session_name.bytes().all(is_allowed) {
        return Err(invalid("RoleSessionName must have 2 to 64 letters, digits and characters of _+=,.@-"));
    }
    let parse_seconds = |text: &str| {
        let seconds = text.parse().ok().filter(|seconds| DURATION_SECONDS.contains(seconds));
        seconds.ok_or_else(|| invalid("DurationSeconds must be between 900 and 43200."))
    };
    let seconds = get("DurationSeconds").map(parse_seconds).transpose()?;
    // The SDKs send the whole file, with its final line break.
    Ok(SessionRequest { token: required("WebIdentityToken")?.trim(), user, session_name, seconds })
}

async fn assume_role(connection: &HttpConnection, parameters: &Parameters<'_>) -> Result<String, StsError> {
    let port = &connection.port;
    let access = port.store.access();
    let request = session_request(parameters)?;
    if !access.requires_authentication() {
        let text = "This node has no TLS, so it checks no tokens. Use any access key.";
        return Err(error(400, "InvalidIdentityToken", text));
    }
    access.wait_for_key(request.token).await;
    let (actor, response) = match access.begin_session(&request, port.clock.unix_ms(), &*port.random) {
        Ok(credentials) => {
            let admitted = credentials.identity.admit_request();
            admitted.map_err(|(_, limit)| error(400, "Throttling", limit.to_string()))?;
            return Ok(session_xml(&credentials));
        }
        Err(SessionError::TooLong { max_seconds }) => {
            return Err(invalid(format!(
                "DurationSeconds exceeds the limit of the issuer, which is {max_seconds}."
            )));
        }
        Err(SessionError::OtherUser(login)) => {
            (Some(login.actor()), denied("no mapping gives the token the user in RoleArn"))
        }
        Err(SessionError::Token(refused)) => {
            let response = token_error(&refused);
            (refused.actor, response)
        }
    };
    access.audit_failed_login(actor.as_deref(), connection.address, ASSUME_ROLE);
    Err(response)
}

fn denied(reason: &str) -> StsError {
    error(403, "AccessDenied", format!("Not authorized to perform sts:{ASSUME_ROLE} ({reason})"))
}

fn token_error(AuthenticationError { why, message, .. }: &AuthenticationError) -> StsError {
    match *why {
        AuthenticationError::TOKEN_EXPIRED => error(400, "ExpiredTokenException", message),
        FETCHING_KEYS => error(400, "IDPCommunicationError", message),
        UNMAPPED_TOKEN => denied(message),
        _ => error(400, "InvalidIdentityToken", message),
    }
}

fn session_xml(session: &TemporaryCredentials) -> String {
    let end = Timestamp::from_second((session.expires_ms / 1000).cast_signed()).unwrap_or_default();
    let credentials = [
        element("AccessKeyId", &session.access_key_id),
        element("SecretAccessKey", &session.secret_access_key),
        element("SessionToken", &session.session_token),
        element("Expiration", &end.to_string()),
    ];
    let (id, arn) = principal(&session.identity);
    [
        parent("Credentials", &credentials),
        parent("AssumedRoleUser", &[element("AssumedRoleId", &id), element("Arn", &arn)]),
        element("SubjectFromWebIdentityToken", &session.subject),
        element("Audience", &session.audience),
        element("Provider", &session.issuer_url),
    ]
    .concat()
}

/// XML cannot contain most control characters.
fn element(name: &str, text: &str) -> String {
    format!("<{name}>{}</{name}>", escape(text.replace(char::is_control, "")))
}

fn parent(name: &str, children: &[String]) -> String {
    format!("<{name}>{}</{name}>", children.concat())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_requests_of_other_protocols_are_left_alone() {
        let check = |method: &str, uri: &str, body: &str| {
            let request = http::Request::builder().method(method).uri(uri);
            let request = request.header("content-type", "application/x-www-form-urlencoded; charset=utf-8");
            is_call(&request.body(()).unwrap().into_parts().0, body.as_bytes())
        };
        assert!(check("POST", "/", "Action=GetCallerIdentity&Version=2011-06-15"));
        assert!(check("GET", "/?Action=GetCallerIdentity&Version=2011-06-15", ""));
        assert!(!check("POST", "/", "Action=ListQueues&Version=2012-11-05"));
        assert!(!check("POST", "/?delete", "Version=2011-06-15"));
        assert!(!check("GET", "/bucket?Version=2011-06-15", ""));
    }

    #[test]
    fn a_request_with_a_policy_or_a_wrong_parameter_is_refused() {
        let valid =
            "RoleArn=arn:aws:iam::123456789012:role/shop&RoleSessionName=job&WebIdentityToken=a.b.c%0A";
        let parse = |more: &str| {
            let form = format!("{valid}&{more}");
            let parameters = Parameters::from_iter(form_urlencoded::parse(form.as_bytes()));
            session_request(&parameters).ok().map(|it| format!("{} {} {:?}", it.user, it.token, it.seconds))
        };
        assert_eq!(parse("DurationSeconds=900").unwrap(), "shop a.b.c Some(900)");
        for wrong in [
            "Policy={}",
            "PolicyArns.member.1.arn=a",
            "DurationSeconds=899",
            "RoleSessionName=a/b",
            "RoleArn=shop",
        ] {
            assert_eq!(parse(wrong), None, "{wrong}");
        }
    }
}
