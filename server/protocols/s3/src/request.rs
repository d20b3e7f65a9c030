//! A request whose operation is known, and its reply.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::atomic::AtomicBool;

use bytes::Bytes;
use elastickv_access::AuditedCall;
use elastickv_aws::{HttpConnection, LeaderCommand, Mode, Protection};
use elastickv_store::{MemoryCharge, Store};
use elastickv_sys::task;
use http::HeaderMap;
use http::response::Builder;
use jiff::Timestamp;
use jiff::fmt::rfc2822::{DateTimeParser, DateTimePrinter};
use parking_lot::Mutex;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

use crate::access::Caller;
use crate::api::S3Operation;
use crate::checksum::{Checksum, Hashers};
use crate::encryption::{self, CIPHER_HEADER, KEY_HEADER};
use crate::error::{Code, Error, Result};
use crate::payload::{ByteStream, Payload};
use crate::service::S3Service;
use crate::settings::Expiration;
use crate::storage::{Attributes, BucketId, Object, ObjectKey, VersionId};
use crate::xml::{self, Element};

const MAX_KEY_BYTES: usize = 1024;
/// A larger document would block other async tasks.
const QUICK_BYTES: usize = 64 << 10;
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~').remove(b'/');

#[derive(derive_more::Debug)]
#[debug("S3Request({})", operation.name)]
pub struct S3Request<'a> {
    pub service: &'a S3Service,
    pub connection: &'a HttpConnection,
    pub operation: &'static S3Operation,
    pub id: String,
    /// It includes the `x-amz-*` parameters of the query, which a presigned URL uses in place of headers.
    pub headers: HeaderMap,
    pub query: BTreeMap<String, String>,
    /// Whether the client has used TLS, with this node or with a proxy.
    pub uses_tls: bool,
    /// The URL of the bucket, with a final slash.
    pub bucket_url: String,
    /// These are empty if the request has none.
    pub bucket: String,
    pub key: String,
    pub bucket_id: BucketId,
    /// `None` if the request has no signature.
    pub caller: Option<Caller>,
    /// Set if no grant allows the request. It gets this error unless the data is public.
    pub missing_grant: Option<Error>,
    /// Neither a grant, the bucket nor the object has allowed the request yet.
    pub needs_public_object: AtomicBool,
    /// Set if the request gets a line in the audit log.
    pub audit: Mutex<Option<AuditedCall>>,
    pub payload: Payload,
    /// The memory of the body.
    pub charge: MemoryCharge,
}

#[derive(derive_more::Debug)]
#[debug("S3Reply")]
pub struct S3Reply {
    pub head: Builder,
    pub body: ReplyBody,
}

#[derive(derive_more::Debug)]
pub enum ReplyBody {
    #[debug("Complete")]
    Complete(Bytes),
    #[debug("Stream")]
    Stream(ByteStream),
}

pub fn header<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    // An invalid value must not look like a missing one.
    headers.get(name).map(|value| str::from_utf8(value.as_bytes()).unwrap_or("\u{fffd}"))
}

/// The name of a bucket must be valid in a host name.
pub fn is_bucket_name(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    let is_label =
        |label: &str| label.bytes().all(is_allowed) && !label.is_empty() && label.trim_matches('-') == label;
    (3..=63).contains(&name.len())
        && name.split('.').all(is_label)
        && name.parse::<std::net::Ipv4Addr>().is_err()
}

pub fn check_key(key: &str) -> Result<()> {
    if key.len() > MAX_KEY_BYTES {
        return Err(Code::KeyTooLongError.detail("Size", key.len()).detail("MaxSizeAllowed", MAX_KEY_BYTES));
    }
    if key.is_empty() || key.contains('\0') {
        return Err(Code::InvalidArgument.with("A key must not be empty or contain the character NUL."));
    }
    Ok(())
}

/// As on AWS, times have whole seconds.
fn timestamp(unix_ms: u64) -> Timestamp {
    Timestamp::from_second((unix_ms / 1000).cast_signed()).unwrap_or(Timestamp::MAX)
}

pub fn xml_time(unix_ms: u64) -> String {
    format!("{:.3}", timestamp(unix_ms))
}

/// Like [`xml_time`], with milliseconds.
pub fn exact_time(unix_ms: u64) -> String {
    format!("{:.3}", Timestamp::from_millisecond(unix_ms.cast_signed()).unwrap_or(Timestamp::MAX))
}

pub fn http_time(unix_ms: u64) -> String {
    DateTimePrinter::new().timestamp_to_rfc9110_string(&timestamp(unix_ms)).unwrap_or_default()
}

/// `None` if the header is missing or invalid.
pub fn is_modified_since(header: Option<&str>, modified_ms: u64) -> Option<bool> {
    let since = DateTimeParser::new().relaxed_weekday(true).parse_timestamp(header?).ok()?;
    Some(timestamp(modified_ms) > since)
}

pub fn url_encoded(text: &str) -> String {
    utf8_percent_encode(text, ESCAPED).to_string()
}

pub fn quoted_etag(md5: &Checksum) -> String {
    format!("\"{}\"", md5.to_etag())
}

impl S3Request<'_> {
    pub fn protection(&self) -> &Protection {
        &self.service.port.protection
    }

    pub fn store(&self) -> &Store {
        &self.service.port.store
    }

    pub fn header(&self, name: &str) -> Option<&str> {
        header(&self.headers, name)
    }

    pub fn is_flag_set(&self, header: &str) -> bool {
        self.header(header).is_some_and(|value| value.eq_ignore_ascii_case("true"))
    }

    pub fn parameter(&self, name: &str) -> Option<&str> {
        self.query.get(name).map(String::as_str)
    }

    /// A parameter such as `max-keys`.
    pub fn count(&self, name: &str) -> Result<Option<usize>> {
        let Some(text) = self.parameter(name).filter(|text| !text.is_empty()) else { return Ok(None) };
        let problem = match text.parse::<i32>().map(usize::try_from) {
            Ok(Ok(count)) => return Ok(Some(count)),
            Ok(Err(_)) => format!("Argument {name} must be an integer between 0 and {}", i32::MAX),
            Err(_) => format!("Provided {name} not an integer or within integer range"),
        };
        Err(Error::argument(name, text, problem))
    }

    pub fn object(&self) -> ObjectKey {
        ObjectKey { bucket: self.bucket_id, key: self.key.clone() }
    }

    pub fn version(&self) -> Result<Option<VersionId>> {
        self.parameter("versionId").map(str::parse).transpose()
    }

    pub fn check_quota(&self, bytes: usize) -> Result<()> {
        Ok(self.store().quotas().admit(format_args!("bucket:{}", self.bucket), bytes)?)
    }

    /// The chunks of an upload that can never fit would block the bucket until they are collected.
    pub fn check_upload_quota(&self, size: u64) -> Result<()> {
        let rules = self.store().users().rules();
        if rules.quota_of(&format!("bucket:{}", self.bucket)).is_some_and(|(_, limit)| size > limit) {
            return Err(
                Code::QuotaExceeded.with("The upload is larger than the storage quota of the bucket.")
            );
        }
        self.check_quota(0)
    }

    /// How long unused chunks are kept. It is also the length of a lease.
    pub fn grace_ms(&self) -> u64 {
        self.service.chunks.grace_ms()
    }

    /// Runs a command that sees all acknowledged writes.
    pub(crate) async fn read<C: LeaderCommand<Error>>(&self, command: C) -> Result<C::Output> {
        self.service.commands.run(command, Mode::Read).await
    }

    /// Runs a command at most once, even if the call to the leader is retried.
    pub(crate) async fn write<C: LeaderCommand<Error>>(&self, command: C) -> Result<C::Output> {
        self.service.commands.run(command, Mode::Write(self.connection.next_number())).await
    }

    /// Reads and verifies a small body.
    pub(crate) async fn read_body(&mut self, limit: usize) -> Result<Vec<u8>> {
        let mut body = Vec::new();
        while let Some(more) = self.payload.next().await? {
            if body.len() + more.len() > limit {
                return Err(Code::MaxMessageLengthExceeded.into());
            }
            self.charge.grow(more.len())?;
            body.extend_from_slice(&more);
        }
        let mut hashers = Hashers::new(self.payload.algorithms());
        compute(&body, || hashers.update(&body));
        self.payload.verify(&hashers.finish())?;
        Ok(body)
    }

    /// Returns `None` for an empty body.
    pub(crate) async fn read_optional_xml(&mut self, root: &str, limit: usize) -> Result<Option<Element>> {
        let body = self.read_body(limit).await?;
        self.charge.grow(xml::parsed_size(&body))?;
        if body.is_empty() {
            return Ok(None);
        }
        compute(&body, || Element::parse(&body, root)).map(Some)
    }

    pub(crate) async fn read_xml(&mut self, root: &str, limit: usize) -> Result<Element> {
        self.read_optional_xml(root, limit).await?.ok_or_else(xml::malformed)
    }
}

fn compute<T>(body: &[u8], work: impl FnOnce() -> T) -> T {
    if body.len() <= QUICK_BYTES { work() } else { task::in_place(work) }
}

impl S3Reply {
    pub fn new(status: u16) -> Self {
        Self { head: Builder::new().status(status), body: ReplyBody::Complete(Bytes::new()) }
    }

    pub fn xml(document: &Element) -> Self {
        Self::new(200).with_body("application/xml", document.to_document())
    }

    pub fn with_body(self, content_type: &str, body: String) -> Self {
        Self { body: ReplyBody::Complete(body.into()), ..self.header("content-type", content_type) }
    }

    pub fn status(self, status: u16) -> Self {
        Self { head: self.head.status(status), ..self }
    }

    pub fn header(self, name: &str, value: impl Display) -> Self {
        Self { head: self.head.header(name, value.to_string()), ..self }
    }

    pub fn header_if(self, name: &str, value: Option<impl Display>) -> Self {
        match value {
            Some(value) => self.header(name, value),
            None => self,
        }
    }

    pub fn version(self, version: Option<VersionId>) -> Self {
        self.header_if("x-amz-version-id", version)
    }

    pub fn expiration(self, expiration: Option<&Expiration>) -> Self {
        let text = |Expiration { at_ms, rule }: &Expiration| {
            format!(r#"expiry-date="{}", rule-id="{}""#, http_time(*at_ms), url_encoded(rule))
        };
        self.header_if("x-amz-expiration", expiration.map(text))
    }

    pub fn encryption(self, request: &S3Request<'_>, attributes: &Attributes) -> Self {
        let (cipher, key) = encryption::of_object(request.protection(), attributes);
        self.header_if(CIPHER_HEADER, cipher).header_if(KEY_HEADER, key)
    }

    pub fn checksum(self, checksum: &Checksum, object: &Object) -> Self {
        self.header(&checksum.algorithm.header(), checksum)
            .header("x-amz-checksum-type", object.checksum.kind())
    }
}
