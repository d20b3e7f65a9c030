//! Signs S3 requests. This code is independent of the server's, so that each checks the other.

use std::collections::BTreeMap;

use aws_lc_rs::{digest, hmac};
use jiff::Timestamp;

use super::Headers;
use crate::dynamodb::Credentials;

pub const UNSIGNED_PAYLOAD: &str = "UNSIGNED-PAYLOAD";

#[derive(Clone, Debug)]
pub struct SignedRequest {
    line: String,
    headers: BTreeMap<String, String>,
    credentials: Credentials,
    time: String,
    scope: String,
    /// The signature of the request, or of the last chunk.
    previous: String,
}

pub fn sha256(bytes: &[u8]) -> String {
    hex::encode(digest::digest(&digest::SHA256, bytes))
}

impl SignedRequest {
    pub(super) fn new(credentials: &Credentials, host: &str, line: &str, headers: Headers<'_>) -> Self {
        let now = Timestamp::now() + credentials.clock_offset;
        let time = now.strftime("%Y%m%dT%H%M%SZ").to_string();
        let defaults = [("host", host), ("x-amz-date", &time), ("x-amz-content-sha256", UNSIGNED_PAYLOAD)];
        let headers =
            defaults.iter().chain(headers).map(|(name, value)| (name.to_string(), value.to_string()));
        let mut request = Self {
            line: line.to_owned(),
            headers: headers.collect(),
            credentials: credentials.clone(),
            scope: format!("{}/{}/s3/aws4_request", now.strftime("%Y%m%d"), credentials.region),
            time,
            previous: String::new(),
        };
        request.previous = request.sign_request();
        request
    }

    fn names(&self) -> String {
        Vec::from_iter(self.headers.keys().map(String::as_str)).join(";")
    }

    fn sign_request(&self) -> String {
        let (method, target) = self.line.split_once(' ').unwrap_or_default();
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let pairs =
            query.split('&').filter(|pair| !pair.is_empty()).map(|it| it.split_once('=').unwrap_or((it, "")));
        let query =
            Vec::from_iter(BTreeMap::from_iter(pairs).iter().map(|(name, value)| format!("{name}={value}")));
        let headers = String::from_iter(self.headers.iter().map(|(name, value)| format!("{name}:{value}\n")));
        let payload = self.headers.get("x-amz-content-sha256").map_or(UNSIGNED_PAYLOAD, String::as_str);
        let canonical =
            format!("{method}\n{path}\n{}\n{headers}\n{}\n{payload}", query.join("&"), self.names());
        self.sign(&format!(
            "AWS4-HMAC-SHA256\n{}\n{}\n{}",
            self.time,
            self.scope,
            sha256(canonical.as_bytes())
        ))
    }

    pub fn sign(&self, text: &str) -> String {
        let step = |key: Vec<u8>, part: &str| {
            hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &key), part.as_bytes()).as_ref().to_vec()
        };
        let secret = format!("AWS4{}", self.credentials.secret_access_key).into_bytes();
        hex::encode(self.scope.split('/').chain([text]).fold(secret, step))
    }

    pub fn credential(&self) -> String {
        format!("{}/{}", self.credentials.access_key_id, self.scope)
    }

    pub fn head(&self, length: usize) -> String {
        let headers =
            String::from_iter(self.headers.iter().map(|(name, value)| format!("{name}: {value}\r\n")));
        format!(
            "{} HTTP/1.1\r\n{headers}content-length: {length}\r\n\
             authorization: AWS4-HMAC-SHA256 Credential={}, SignedHeaders={}, Signature={}\r\n\r\n",
            self.line,
            self.credential(),
            self.names(),
            self.previous
        )
    }

    /// The method and a presigned target. The request must have no query yet.
    pub fn presigned(mut self, seconds: u32) -> String {
        self.headers.retain(|name, _| name == "host");
        self.line.push(if self.line.contains('?') { '&' } else { '?' });
        self.line += &format!(
            "X-Amz-Algorithm=AWS4-HMAC-SHA256&X-Amz-Credential={}&X-Amz-Date={}&X-Amz-Expires={seconds}\
             &X-Amz-SignedHeaders=host",
            self.credential().replace('/', "%2F"),
            self.time
        );
        format!("{}&X-Amz-Signature={}", self.line, self.sign_request())
    }

    /// The next chunk of a body with signed chunks. The last one is empty.
    pub fn chunk(&mut self, data: &[u8]) -> Vec<u8> {
        let Self { time, scope, previous, .. } = &self;
        let hashes = [sha256(b""), sha256(data)].join("\n");
        self.previous =
            self.sign(&format!("AWS4-HMAC-SHA256-PAYLOAD\n{time}\n{scope}\n{previous}\n{hashes}"));
        [format!("{:x};chunk-signature={}\r\n", data.len(), self.previous).as_bytes(), data, b"\r\n"].concat()
    }
}
