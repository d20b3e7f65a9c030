//! AWS Signature Version 4. This code is independent of the server's, so that each checks the other.

use aws_lc_rs::{digest, hmac};
use jiff::{SignedDuration, Timestamp};

const SIGNED_HEADERS: &str = "content-type;host;x-amz-date;x-amz-target";

#[derive(Clone, Debug)]
pub struct Credentials {
    pub access_key_id: String,
    pub secret_access_key: String,
    pub region: String,
    /// "dynamodb" or "sqs".
    pub service: &'static str,
    /// How far the clock of the server is ahead.
    pub clock_offset: SignedDuration,
}

impl Credentials {
    pub fn new(access_key_id: &str, secret_access_key: &str) -> Self {
        Self {
            access_key_id: access_key_id.to_owned(),
            secret_access_key: secret_access_key.to_owned(),
            region: "us-east-1".to_owned(),
            service: "dynamodb",
            clock_offset: SignedDuration::ZERO,
        }
    }

    /// A complete HTTP request that was signed at the time `at`.
    pub fn signed_request(&self, host: &str, operation: &str, body: &[u8], at: Timestamp) -> Vec<u8> {
        let (day, time) = (at.strftime("%Y%m%d").to_string(), at.strftime("%Y%m%dT%H%M%SZ").to_string());
        let api = match operation {
            _ if self.service == "sqs" => "AmazonSQS",
            "ListStreams" | "DescribeStream" | "GetShardIterator" | "GetRecords" => {
                "DynamoDBStreams_20120810"
            }
            _ => "DynamoDB_20120810",
        };
        let headers = format!(
            "content-type:application/x-amz-json-1.0\nhost:{host}\nx-amz-date:{time}\n\
             x-amz-target:{api}.{operation}\n"
        );
        let canonical_request = format!("POST\n/\n\n{headers}\n{SIGNED_HEADERS}\n{}", sha256(body));
        let scope = format!("{day}/{}/{}/aws4_request", self.region, self.service);
        let text = format!("AWS4-HMAC-SHA256\n{time}\n{scope}\n{}", sha256(canonical_request.as_bytes()));
        let secret = format!("AWS4{}", self.secret_access_key).into_bytes();
        let signature = hex::encode(scope.split('/').chain([text.as_str()]).fold(secret, sign));
        let head = format!(
            "POST / HTTP/1.1\r\n{}content-length: {}\r\nauthorization: AWS4-HMAC-SHA256 Credential={}/{scope}, \
             SignedHeaders={SIGNED_HEADERS}, Signature={signature}\r\n\r\n",
            headers.replace('\n', "\r\n"),
            body.len(),
            self.access_key_id,
        );
        [head.as_bytes(), body].concat()
    }
}

/// A server without an access file accepts any credentials.
impl Default for Credentials {
    fn default() -> Self {
        Self::new("test", "test")
    }
}

fn sha256(bytes: &[u8]) -> String {
    hex::encode(digest::digest(&digest::SHA256, bytes))
}

fn sign(key: Vec<u8>, text: &str) -> Vec<u8> {
    hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &key), text.as_bytes()).as_ref().to_vec()
}
