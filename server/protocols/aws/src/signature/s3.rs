//! The signatures of S3. They never need the body, so a client is known before its upload begins.
//!
//! Version 4 covers the body through a hash in a header, or through a signature for each chunk. Version 2 is still the
//! default for the presigned URLs of boto3. A form has a signed policy.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use aws_lc_rs::hmac;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use elastickv_sys::safety_rules::SafetyRule;
use http::request::Parts;
use jiff::fmt::rfc2822::DateTimeParser;
use percent_encoding::{AsciiSet, percent_decode_str, percent_encode};

use super::{
    ALGORITHM, ESCAPED, KeyName, MAX_SKEW_MINUTES, Result, SESSION_TOKEN, Service, Signature, TERMINATOR,
    header, incomplete, known, mismatch, query_parameters, sha256, signing_key, verify_hex,
};
use crate::{Refusal, RefusalKind};

const SERVICE: Service = Service { name: "s3", signed_headers: &["Host"] };
const MAX_LIFETIME_SECONDS: i64 = 7 * 24 * 3600;
const ESCAPED_IN_PATH: &AsciiSet = &ESCAPED.remove(b'/');
const PAYLOAD_HASH: &str = "x-amz-content-sha256";

/// A signature that has all its parts. Nothing is verified yet.
#[derive(derive_more::Debug)]
#[debug("S3Signature")]
pub struct S3Signature<'a> {
    pub key: KeyName,
    is_presigned: bool,
    scheme: Scheme<'a>,
}

enum Scheme<'a> {
    Version4(Box<Signature<'a>>),
    /// The client may have signed any of the texts. The times are in Unix seconds.
    Version2 {
        texts: Vec<Vec<u8>>,
        base64: String,
        valid: RangeInclusive<i64>,
    },
    Version4Policy {
        scope: [String; 4],
        policy: &'a str,
        hex: &'a str,
    },
}

/// Checks the chunks of a body. Each signature includes the one before it.
#[derive(derive_more::Debug)]
#[debug("ChunkVerifier")]
pub struct ChunkVerifier {
    key: hmac::Key,
    date_and_scope: String,
    previous: String,
}

impl<'a> S3Signature<'a> {
    /// Returns `None` for an anonymous request. Version 2 also signs the bucket in the name of the host, and the query
    /// parameters for which `is_subresource` is true.
    pub fn parse(
        request: &'a Parts,
        host_bucket: Option<&str>,
        is_subresource: fn(&str) -> bool,
    ) -> Result<Option<Self>> {
        let query: BTreeMap<_, _> = query_parameters(request).collect();
        let version2 = |key_id: &str, base64: &str, date: &str, valid| Self {
            key: KeyName::new(key_id.to_owned(), request),
            is_presigned: !request.headers.contains_key("authorization"),
            scheme: Scheme::Version2 {
                texts: version2_texts(request, date, host_bucket, is_subresource),
                base64: base64.to_owned(),
                valid,
            },
        };
        let authorization = header(request, "authorization");
        if query.contains_key("X-Amz-Algorithm") || authorization.is_some_and(|it| it.starts_with("AWS4-")) {
            let signature = Box::new(Signature::parse(SERVICE, request)?);
            let key = signature.key.clone();
            let is_presigned = authorization.is_none();
            return Ok(Some(Self { key, is_presigned, scheme: Scheme::Version4(signature) }));
        }
        if let Some(authorization) = authorization {
            let parts = authorization.strip_prefix("AWS ").and_then(|rest| rest.rsplit_once(':'));
            let (key_id, base64) =
                parts.ok_or_else(|| incomplete("Unsupported Authorization Type".to_owned()))?;
            let amz_date = header(request, "x-amz-date");
            let date = amz_date.or(header(request, "date")).unwrap_or_default();
            let signed = DateTimeParser::new().parse_timestamp(date);
            let signed = signed
                .map_err(|_| denied("AWS authentication requires a valid Date or x-amz-date header"))?;
            let skew = MAX_SKEW_MINUTES * 60;
            let valid = signed.as_second() - skew..=signed.as_second() + skew;
            return Ok(Some(version2(key_id, base64, if amz_date.is_some() { "" } else { date }, valid)));
        }
        match ["AWSAccessKeyId", "Signature", "Expires"].map(|name| query.get(name)) {
            [None, None, _] => Ok(None),
            [Some(key_id), Some(base64), Some(expires)] => {
                let end: i64 =
                    expires.parse().map_err(|_| denied("Invalid date (should be seconds since epoch)"))?;
                // The URL does not say when it was signed.
                let start = end.saturating_sub(MAX_LIFETIME_SECONDS + MAX_SKEW_MINUTES * 60);
                Ok(Some(version2(key_id, base64, expires, start..=end)))
            }
            _ => Err(denied(
                "Query-string authentication requires the Signature, Expires and AWSAccessKeyId parameters",
            )),
        }
    }

    /// The signature of a form, whose field names are in lower case. The caller must enforce the policy.
    pub fn of_form(fields: &'a BTreeMap<String, String>) -> Result<Self> {
        let field = |name: &str| {
            let value = fields.get(name).map(String::as_str);
            value.ok_or_else(|| denied(&format!("Bucket POST must contain a field named '{name}'.")))
        };
        let policy = field("policy")?;
        let key_name = |id| KeyName { id, session_token: fields.get(SESSION_TOKEN).cloned() };
        if let Ok(key_id) = field("awsaccesskeyid") {
            let base64 = field("signature")?.to_owned();
            let scheme = Scheme::Version2 { texts: vec![policy.into()], base64, valid: 0..=i64::MAX };
            return Ok(Self { key: key_name(key_id.to_owned()), is_presigned: true, scheme });
        }
        let parts = Vec::from_iter(field("x-amz-credential")?.split('/').map(str::to_owned));
        match <[String; 5]>::try_from(parts) {
            Ok([key_id, scope @ ..]) if scope[2] == SERVICE.name && scope[3] == TERMINATOR => {
                let scheme = Scheme::Version4Policy { scope, policy, hex: field("x-amz-signature")? };
                Ok(Self { key: key_name(key_id), is_presigned: true, scheme })
            }
            _ => Err(incomplete("The credential of the form is mal-formed".to_owned())),
        }
    }

    /// `secret` is `None` if the access key is unknown.
    pub fn verify(&self, secret: Option<&[u8]>, now_ms: u64) -> Result<Option<ChunkVerifier>> {
        let now = i64::try_from(now_ms / 1000).unwrap_or(i64::MAX);
        let verified = match &self.scheme {
            Scheme::Version4(signature) => {
                verify_version4(signature, self.is_presigned, secret, now).map(Some)
            }
            Scheme::Version2 { valid, .. } if self.is_presigned && now < *valid.start() => {
                Err(denied("Expires must be at most seven days in the future"))
            }
            Scheme::Version2 { valid, .. } if !valid.contains(&now) => {
                Err(Refusal::new(RefusalKind::WrongTime, ""))
            }
            Scheme::Version2 { texts, base64, .. } => {
                let key = hmac::Key::new(hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY, known(secret)?);
                let tag = BASE64_STANDARD.decode(base64).unwrap_or_default();
                // This comparison takes constant time.
                texts
                    .iter()
                    .any(|text| hmac::verify(&key, text, &tag).is_ok())
                    .then_some(None)
                    .ok_or_else(mismatch)
            }
            Scheme::Version4Policy { scope, policy, hex } => {
                verify_hex(&signing_key(known(secret)?, scope), policy, hex).map(|()| None)
            }
        };
        verified.map_err(|refusal| match refusal.kind {
            RefusalKind::WrongTime if self.is_presigned => denied("Request has expired"),
            _ => refusal,
        })
    }
}

fn verify_version4(
    signature: &Signature<'_>,
    is_presigned: bool,
    secret: Option<&[u8]>,
    now: i64,
) -> Result<ChunkVerifier> {
    let request = signature.request;
    // Otherwise, `x-amz-copy-source` would turn a presigned upload into a read of any object.
    let is_unsigned =
        |name: &str| name.starts_with("x-amz-") && name != PAYLOAD_HASH && !signature.signs(name);
    if request.headers.keys().any(|name| is_unsigned(name.as_str()))
        && !SafetyRule::SignedHeaders.is_disabled()
    {
        return Err(denied("There were headers present in the request which were not signed"));
    }
    if is_presigned && !signature.expires_seconds.is_some_and(|it| (0..=MAX_LIFETIME_SECONDS).contains(&it)) {
        return Err(incomplete(format!(
            "X-Amz-Expires must be between 0 and {MAX_LIFETIME_SECONDS} seconds"
        )));
    }
    let payload_hash = header(request, PAYLOAD_HASH).or(is_presigned.then_some("UNSIGNED-PAYLOAD"));
    let payload_hash = payload_hash
        .ok_or_else(|| incomplete(format!("Missing required header for this request: {PAYLOAD_HASH}")))?;
    signature.check_date(now, if is_presigned { MAX_LIFETIME_SECONDS } else { MAX_SKEW_MINUTES * 60 })?;
    // Some clients sign the path as they send it, and others sign its canonical form.
    let sent = request.uri.path();
    let canonical = percent_encode(&Vec::from_iter(percent_decode_str(sent)), ESCAPED_IN_PATH).to_string();
    let key = match signature.verify_request(secret, &canonical, payload_hash) {
        Err(_) if canonical != sent => signature.verify_request(secret, sent, payload_hash),
        result => result,
    }?;
    let date_and_scope = format!("{}\n{}", signature.date, signature.scope.join("/"));
    Ok(ChunkVerifier { key, date_and_scope, previous: signature.hex.to_string() })
}

fn version2_texts(
    request: &Parts,
    date: &str,
    host_bucket: Option<&str>,
    is_subresource: fn(&str) -> bool,
) -> Vec<Vec<u8>> {
    let values = |name: &str| {
        Vec::from_iter(request.headers.get_all(name).iter().map(|it| it.as_bytes().trim_ascii())).join(&b',')
    };
    let mut head = [
        request.method.as_str().into(),
        values("content-md5"),
        values("content-type"),
        date.into(),
        Vec::new(),
    ]
    .join(&b'\n');
    // A presigned URL has these headers in its query.
    let query = || query_parameters(request);
    let mut headers = BTreeMap::from_iter(
        query().map(|(name, value)| (name.to_ascii_lowercase(), value.as_bytes().to_vec())),
    );
    headers.extend(request.headers.keys().map(|name| (name.to_string(), values(name.as_str()))));
    for (name, value) in headers.iter().filter(|(name, _)| name.starts_with("x-amz-")) {
        head.extend([name.as_bytes(), b":", value, b"\n"].concat());
    }
    let subresources = BTreeMap::from_iter(query().filter(|(name, _)| is_subresource(name)));
    let mut suffix = String::new();
    for (name, value) in subresources {
        // Such a value has the same signature as two parameters.
        if value.split('&').skip(1).any(|rest| is_subresource(rest.split('=').next().unwrap_or_default())) {
            return Vec::new();
        }
        let separator = if suffix.is_empty() { '?' } else { '&' };
        suffix += &format!("{separator}{name}{}{value}", if value.is_empty() { "" } else { "=" });
    }
    let path = host_bucket.map_or_default(|bucket| format!("/{bucket}")) + request.uri.path();
    // Clients sign the path of a bucket with or without a final slash.
    let with_slash = (path.len() > 1 && path.matches('/').count() == 1).then(|| format!("{path}/"));
    let text = |path: String| [&head, path.as_bytes(), suffix.as_bytes()].concat();
    with_slash.into_iter().chain([path]).map(text).collect()
}

impl ChunkVerifier {
    /// `hash` is the SHA-256 of the chunk's data.
    pub fn verify_chunk(&mut self, hash: &[u8], signature: &str) -> Result<()> {
        self.verify_next("PAYLOAD", &format!("{}\n{}", sha256(b""), hex::encode(hash)), signature)
    }

    /// Each line of `trailers` ends with a line feed.
    pub fn verify_trailers(&mut self, trailers: &str, signature: &str) -> Result<()> {
        self.verify_next("TRAILER", &sha256(trailers.as_bytes()), signature)
    }

    fn verify_next(&mut self, kind: &str, hashes: &str, signature: &str) -> Result<()> {
        let text = format!("{ALGORITHM}-{kind}\n{}\n{}\n{hashes}", self.date_and_scope, self.previous);
        signature.clone_into(&mut self.previous);
        verify_hex(&self.key, &text, signature)
    }
}

fn denied(message: &str) -> Refusal {
    Refusal::new(RefusalKind::AccessDenied, message)
}
