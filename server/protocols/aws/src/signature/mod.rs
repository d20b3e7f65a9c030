//! Checks the signature of a request (AWS Signature Version 4), with the errors of AWS.
//!
//! A signature is in the `Authorization` header or, for a presigned request, in the query string.

mod s3;

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use aws_lc_rs::{digest, hmac};
use http::request::Parts;
use jiff::Timestamp;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use zeroize::Zeroizing;

use crate::{Refusal, RefusalKind};
pub use s3::{ChunkVerifier, S3Signature};

type Result<T> = std::result::Result<T, Refusal>;

const ALGORITHM: &str = "AWS4-HMAC-SHA256";
const TERMINATOR: &str = "aws4_request";
const SESSION_TOKEN: &str = "x-amz-security-token";
const DATE_FORMAT: &str = "%Y%m%dT%H%M%SZ";
const MAX_SKEW_MINUTES: i64 = 15;
const MAX_REGION_BYTES: usize = 64;
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~');

/// What a protocol demands from a signature.
#[derive(Clone, Copy, Debug)]
pub struct Service {
    pub name: &'static str,
    pub signed_headers: &'static [&'static str],
}

/// The access key that a request claims to be signed with.
#[derive(Clone, derive_more::Debug)]
#[debug("KeyName")]
pub struct KeyName {
    pub id: String,
    pub session_token: Option<String>,
}

impl KeyName {
    /// A presigned request has its session token in the query.
    fn new(id: String, request: &Parts) -> Self {
        let in_query = || {
            let (_, token) =
                query_parameters(request).find(|(name, _)| name.eq_ignore_ascii_case(SESSION_TOKEN))?;
            Some(token.into_owned())
        };
        Self { id, session_token: header(request, SESSION_TOKEN).map(str::to_owned).or_else(in_query) }
    }
}

/// A signature that has all its parts. Nothing is verified yet.
#[derive(derive_more::Debug)]
#[debug("Signature")]
pub struct Signature<'a> {
    service: Service,
    pub(crate) request: &'a Parts,
    algorithm: Cow<'a, str>,
    pub key: KeyName,
    /// The other parts of the credential: day, region, service and terminator.
    scope: [String; 4],
    signed_headers: Cow<'a, str>,
    date: Cow<'a, str>,
    hex: Cow<'a, str>,
    /// The validity of a presigned request.
    expires_seconds: Option<i64>,
}

/// The algorithm, the credential, the signature, the signed headers and the date.
type Fields<'a> = [Cow<'a, str>; 5];

impl<'a> Signature<'a> {
    pub fn parse(service: Service, request: &'a Parts) -> Result<Self> {
        let query: BTreeMap<_, _> = query_parameters(request).collect();
        let [algorithm, credential, hex, signed_headers, date] = match (
            header(request, "authorization"),
            query.contains_key("X-Amz-Algorithm"),
        ) {
            (Some(_), true) => Err(invalid(
                "Found both 'X-Amz-Algorithm' as a query-string param and 'Authorization' as HTTP header.",
            )),
            (None, true) => query_fields(&query),
            (Some(authorization), _) if authorization.starts_with("AWS4-") => {
                header_fields(request, authorization)
            }
            _ => Err(Refusal::new(
                RefusalKind::MissingAuthenticationToken,
                "Request is missing Authentication Token",
            )),
        }?;
        let parts: Vec<_> = credential.trim_end_matches('/').split('/').map(str::to_owned).collect();
        let [key_id, scope @ ..] = <[String; 5]>::try_from(parts).map_err(|_| {
            incomplete(format!(
                "Credential must have exactly 5 slash-delimited elements, e.g. keyid/date/region/service/term, \
                 got '{credential}'"
            ))
        })?;
        let expires_seconds = query.get("X-Amz-Expires").and_then(|seconds| seconds.parse().ok());
        let key = KeyName::new(key_id, request);
        Ok(Self { service, request, algorithm, key, scope, signed_headers, date, hex, expires_seconds })
    }

    /// Any name is accepted that can be part of an ARN.
    pub fn region(&self) -> Result<&str> {
        let [_, region, ..] = &self.scope;
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
        if (1..=MAX_REGION_BYTES).contains(&region.len()) && region.bytes().all(is_allowed) {
            return Ok(region);
        }
        Err(invalid(format!("Credential should be scoped to a valid region, not '{region}'. ")))
    }

    /// `secret` is `None` if the access key is unknown.
    pub fn verify(&self, secret: Option<&[u8]>, body: &[u8], now_ms: u64) -> Result<()> {
        self.check_date(i64::try_from(now_ms / 1000).unwrap_or(i64::MAX), MAX_SKEW_MINUTES * 60)?;
        self.verify_request(secret, self.request.uri.path(), &sha256(body)).map(drop)
    }

    /// Returns the key with which the request is signed.
    fn verify_request(&self, secret: Option<&[u8]>, path: &str, payload_hash: &str) -> Result<hmac::Key> {
        self.check_scope()?;
        let key = signing_key(known(secret)?, &self.scope);
        let request_hash = sha256(&self.canonical_request(path, payload_hash));
        let text = format!("{ALGORITHM}\n{}\n{}\n{request_hash}", self.date, self.scope.join("/"));
        verify_hex(&key, &text, &self.hex)?;
        Ok(key)
    }

    fn signs(&self, header: &str) -> bool {
        self.signed_headers.split(';').any(|signed| signed.eq_ignore_ascii_case(header))
    }

    /// The SDKs look for the first words of these messages, and then correct their clocks.
    fn check_date(&self, now: i64, max_lifetime: i64) -> Result<()> {
        let date = &self.date;
        let parsed = Timestamp::strptime("%Y%m%dT%H%M%SZ%z", format!("{date}+0000")).map_err(|_| {
            incomplete(format!(
                "Date must be in ISO-8601 'basic format'. Got '{date}'. See http://en.wikipedia.org/wiki/ISO_8601"
            ))
        })?;
        let signed = parsed.as_second();
        let skew = MAX_SKEW_MINUTES * 60;
        let lifetime = self.expires_seconds.map_or(skew, |seconds| seconds.clamp(0, max_lifetime));
        let earliest = now.saturating_sub(lifetime);
        let latest = now.saturating_add(skew);
        let (problem, limit, sign, seconds) = match signed {
            _ if signed < earliest => (format!("expired: {date} is now earlier"), earliest, '-', lifetime),
            _ if signed > latest => (format!("not yet current: {date} is still later"), latest, '+', skew),
            _ => return Ok(()),
        };
        let text =
            |second| Timestamp::from_second(second).unwrap_or_default().strftime(DATE_FORMAT).to_string();
        Err(Refusal::new(
            RefusalKind::WrongTime,
            format!("Signature {problem} than {} ({} {sign} {} min.)", text(limit), text(now), seconds / 60),
        ))
    }

    fn check_scope(&self) -> Result<()> {
        if let Some(name) = self.service.signed_headers.iter().find(|name| !self.signs(name)) {
            return Err(invalid(format!("'{name}' must be a 'SignedHeader' in the AWS Authorization.")));
        }
        let Self { algorithm, date, .. } = self;
        let [day, _, service, terminator] = &self.scope;
        if algorithm != ALGORITHM {
            return Err(incomplete(format!(
                "Unsupported AWS 'algorithm': '{algorithm}' (only {ALGORITHM} for now). "
            )));
        }
        let signed_day = date.split('T').next().unwrap_or_default();
        Err(invalid(match () {
            () if service != self.service.name => {
                format!("Credential should be scoped to correct service: '{}'. ", self.service.name)
            }
            () if terminator != TERMINATOR => {
                format!(
                    "Credential should be scoped with a valid terminator: '{TERMINATOR}', not '{terminator}'. "
                )
            }
            () if day != signed_day => format!(
                "Date in Credential scope does not match YYYYMMDD from ISO-8601 version of date from HTTP: \
                 '{day}' != '{signed_day}', from '{date}'."
            ),
            () => return Ok(()),
        }))
    }

    fn canonical_request(&self, path: &str, payload_hash: &str) -> Vec<u8> {
        let Parts { method, headers, .. } = self.request;
        let escape = |text: &str| utf8_percent_encode(text, ESCAPED).to_string();
        let signed = query_parameters(self.request).filter(|(name, _)| name != "X-Amz-Signature");
        let mut parameters: Vec<_> = signed.map(|(name, value)| (escape(&name), escape(&value))).collect();
        parameters.sort_unstable();
        let query: Vec<_> = parameters.iter().map(|(name, value)| format!("{name}={value}")).collect();
        let mut text = format!("{method}\n{path}\n{}\n", query.join("&")).into_bytes();
        // A set, because a client could otherwise repeat the name of a long header a thousand times.
        let names: BTreeSet<_> = self.signed_headers.split(';').map(str::to_ascii_lowercase).collect();
        for name in names {
            let values: Vec<_> =
                headers.get_all(&name).iter().map(|value| single_spaced(value.as_bytes())).collect();
            text.extend([name.as_bytes(), b":", &values.join(&b','), b"\n"].concat());
        }
        text.extend(format!("\n{}\n{payload_hash}", self.signed_headers).as_bytes());
        text
    }
}

fn known(secret: Option<&[u8]>) -> Result<&[u8]> {
    let unknown = "The security token included in the request is invalid.";
    secret.ok_or_else(|| Refusal::new(RefusalKind::UnrecognizedClient, unknown))
}

fn signing_key(secret: &[u8], scope: &[String; 4]) -> hmac::Key {
    let first = hmac::Key::new(hmac::HMAC_SHA256, &Zeroizing::new([b"AWS4", secret].concat()));
    scope.iter().fold(first, |key, part| {
        hmac::Key::new(hmac::HMAC_SHA256, hmac::sign(&key, part.as_bytes()).as_ref())
    })
}

/// The comparison takes constant time.
fn verify_hex(key: &hmac::Key, text: &str, signature: &str) -> Result<()> {
    hmac::verify(key, text.as_bytes(), &hex::decode(signature).unwrap_or_default()).map_err(|_| mismatch())
}

fn mismatch() -> Refusal {
    invalid(
        "The request signature we calculated does not match the signature you provided. Check your AWS \
         Secret Access Key and signing method. Consult the service documentation for details.",
    )
}

fn header_fields<'a>(request: &'a Parts, authorization: &'a str) -> Result<Fields<'a>> {
    let mut words = authorization.split([' ', ',']);
    let algorithm = words.next().unwrap_or_default();
    let mut missing = String::new();
    let [credential, signature, signed_headers] = ["Credential", "Signature", "SignedHeaders"].map(|name| {
        words.clone().find_map(|word| word.strip_prefix(name)?.strip_prefix('=')).unwrap_or_else(|| {
            missing += &format!("Authorization header requires '{name}' parameter. ");
            ""
        })
    });
    let date = header(request, "x-amz-date").or_else(|| header(request, "date")).unwrap_or_else(|| {
        missing += "Authorization header requires existence of either a 'X-Amz-Date' or a 'Date' header. ";
        ""
    });
    if !missing.is_empty() {
        return Err(incomplete(format!("{missing}Authorization={authorization}")));
    }
    Ok([algorithm, credential, signature, signed_headers, date].map(Cow::Borrowed))
}

fn query_fields<'a>(query: &BTreeMap<Cow<'a, str>, Cow<'a, str>>) -> Result<Fields<'a>> {
    let mut missing = String::new();
    let names =
        ["X-Amz-Algorithm", "X-Amz-Credential", "X-Amz-Signature", "X-Amz-SignedHeaders", "X-Amz-Date"];
    let fields = names.map(|name| {
        query.get(name).filter(|value| !value.is_empty()).cloned().unwrap_or_else(|| {
            missing += &format!("AWS query-string parameters must include '{name}'. ");
            Cow::default()
        })
    });
    if !missing.is_empty() {
        return Err(incomplete(format!("{missing}Re-examine the query-string parameters.")));
    }
    Ok(fields)
}

pub fn query_parameters(request: &Parts) -> impl Iterator<Item = (Cow<'_, str>, Cow<'_, str>)> {
    let pairs = request.uri.query().unwrap_or_default().split('&').filter(|pair| !pair.is_empty());
    pairs.map(|pair| {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        (decode(name), decode(value))
    })
}

/// As in a form, a plus means a space.
fn decode(text: &str) -> Cow<'_, str> {
    if text.contains('+') {
        return percent_decode_str(&text.replace('+', " ")).decode_utf8_lossy().into_owned().into();
    }
    percent_decode_str(text).decode_utf8_lossy()
}

pub fn header<'a>(request: &'a Parts, name: &str) -> Option<&'a str> {
    request.headers.get(name)?.to_str().ok()
}

fn single_spaced(value: &[u8]) -> Vec<u8> {
    value.split(u8::is_ascii_whitespace).filter(|word| !word.is_empty()).collect::<Vec<_>>().join(&b' ')
}

fn sha256(bytes: &[u8]) -> String {
    hex::encode(digest::digest(&digest::SHA256, bytes))
}

fn invalid(message: impl Into<String>) -> Refusal {
    Refusal::new(RefusalKind::InvalidSignature, message.into())
}

fn incomplete(message: String) -> Refusal {
    Refusal::new(RefusalKind::IncompleteSignature, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    // botocore has signed both requests, with the secret "secret".
    const SIGNED_MS: u64 = 1_767_323_045_000;
    const AUTHORIZATION: &str = "AWS4-HMAC-SHA256 Credential=app/20260102/eu-west-1/dynamodb/aws4_request, \
        SignedHeaders=content-type;host;x-amz-date;x-amz-target, \
        Signature=dc5d69645223cd2bc3ca1b70bcf2860b0d2b5a1e58a438933b27402fd5006993";
    const PRESIGNED: &str = "/?X-Amz-Algorithm=AWS4-HMAC-SHA256\
        &X-Amz-Credential=app%2F20260102%2Feu-west-1%2Fdynamodb%2Faws4_request&X-Amz-Date=20260102T030405Z\
        &X-Amz-Expires=120&X-Amz-SignedHeaders=content-type%3Bhost%3Bx-amz-target\
        &X-Amz-Signature=0e353fe353a2df54d5ff706e1fc8d086f7e394adde310826f7609105805537cc";

    /// Replaces `from` by `to` everywhere in the request. Returns the message of the error.
    fn verify(is_presigned: bool, (from, to): (&str, &str), now_ms: u64) -> Option<String> {
        let (uri, body) = if is_presigned { (PRESIGNED, "") } else { ("/", "{}") };
        let mut headers = vec![
            ("host", "db:8000"),
            ("content-type", "application/x-amz-json-1.0;  charset=utf-8"),
            ("x-amz-target", "DynamoDB_20120810.ListTables"),
        ];
        if !is_presigned {
            headers.extend([("x-amz-date", "20260102T030405Z"), ("authorization", AUTHORIZATION)]);
        }
        let request = http::Request::post(uri.replace(from, to));
        let request = headers
            .iter()
            .fold(request, |request, (name, text)| request.header(*name, text.replace(from, to)));
        let (request, ()) = request.body(()).unwrap().into_parts();
        let secret = "secret".replace(from, to);
        let body = body.replace(from, to);
        let signature = Signature::parse(
            Service { name: "dynamodb", signed_headers: &["Host", "X-Amz-Target"] },
            &request,
        );
        let result = signature.and_then(|it| it.verify(Some(secret.as_bytes()), body.as_bytes(), now_ms));
        result.err().map(|error| error.message)
    }

    #[test]
    fn any_change_of_a_signed_request_is_rejected() {
        let mismatch = "The request signature we calculated";
        for (is_presigned, change, expected) in [
            (false, ("secret", "other"), mismatch),
            (false, ("{}", "{ }"), mismatch),
            (false, ("ListTables", "DeleteTable"), mismatch),
            (false, ("db:8000", "db:8001"), mismatch),
            (false, ("eu-west-1", "eu-west-2"), mismatch),
            (false, ("T030405", "T030406"), mismatch),
            (false, ("dc5d", "xx"), mismatch),
            (false, (";x-amz-target", ""), "'X-Amz-Target' must be"),
            (false, (";host", ""), "'Host' must be"),
            (false, ("/dynamodb/", "/s3/"), "Credential should be scoped to correct service"),
            (false, ("/aws4_request", "/x"), "Credential should be scoped with a valid terminator"),
            (false, ("/aws4_request", ""), "Credential must have exactly 5"),
            (false, ("/20260102/", "/20260101/"), "Date in Credential scope"),
            (false, ("T030405Z", ""), "Date must be in ISO-8601"),
            (false, ("SHA256", "SHA1"), "Unsupported AWS 'algorithm'"),
            (true, ("Expires=120", "Expires=900"), mismatch),
            (true, ("ListTables", "DeleteTable"), mismatch),
        ] {
            let message = verify(is_presigned, change, SIGNED_MS).unwrap_or_default();
            assert!(message.starts_with(expected), "{change:?}: {message}");
        }
    }

    #[test]
    fn a_signature_is_valid_for_a_limited_time() {
        let at = |is_presigned, seconds: i64| {
            verify(is_presigned, ("", ""), SIGNED_MS.strict_add_signed(seconds * 1000))
        };
        assert_eq!([at(false, -900), at(false, 900), at(true, 120)], [None, None, None]);
        let expired = "Signature expired: 20260102T030405Z is now earlier than 20260102T030406Z";
        assert_eq!(at(false, 901), Some(format!("{expired} (20260102T031906Z - 15 min.)")));
        assert_eq!(at(true, 121), Some(format!("{expired} (20260102T030606Z - 2 min.)")));
        assert!(at(false, -901).unwrap().starts_with("Signature not yet current: "));
    }
}
