//! The JSON messages that AWS sends for the events of a bucket.

use elastickv_aws::ACCOUNT;
use serde::{Deserialize, Serialize};
use serde_json::{Value as Json, json};

use crate::request::{S3Request, exact_time, url_encoded};
use crate::settings::EventKind;
use crate::storage::{Notifications, Object, VersionId};

/// AWS names its service as the user and the address of an expiry.
const SERVICE: &str = "s3.amazonaws.com";

/// The request that has caused an event.
#[derive(Default, derive_more::Debug, Serialize, Deserialize)]
#[debug("EventOrigin({request_id})")]
pub struct EventOrigin {
    user: String,
    address: String,
    request_id: String,
}

#[derive(derive_more::Debug)]
#[debug("ObjectEvent({kind})")]
pub struct ObjectEvent<'a> {
    pub kind: EventKind,
    pub key: &'a str,
    pub version: Option<VersionId>,
    pub created: Option<&'a Object>,
    /// `None` for a lifecycle rule.
    pub origin: Option<&'a EventOrigin>,
}

impl EventOrigin {
    pub fn of(request: &S3Request<'_>) -> Self {
        Self {
            user: request
                .caller
                .as_ref()
                .and_then(|caller| caller.identity.name())
                .unwrap_or(ACCOUNT)
                .to_owned(),
            address: request.connection.address.ip().to_string(),
            request_id: request.id.clone(),
        }
    }
}

impl ObjectEvent<'_> {
    pub fn message(
        &self,
        Notifications { bucket, region, .. }: &Notifications,
        rule: &str,
        sequence: u64,
        now_ms: u64,
    ) -> String {
        let sequencer = format!("{sequence:018X}");
        let object = [
            ("key", json!(url_encoded(self.key).replace("%20", "+"))),
            ("size", json!(self.created.map(|object| object.size))),
            ("eTag", json!(self.created.map(|object| object.etag.to_etag()))),
            ("versionId", json!(self.version.map(|version| version.to_string()))),
            ("sequencer", json!(sequencer)),
        ];
        let request_id = self.origin.map_or(&sequencer, |origin| &origin.request_id);
        let record = json!({
            "eventVersion": if self.origin.is_some() { "2.1" } else { "2.3" },
            "eventSource": "aws:s3",
            "awsRegion": region,
            "eventTime": exact_time(now_ms),
            "eventName": self.kind.to_string(),
            "userIdentity": {"principalId": self.origin.map_or(SERVICE, |origin| &origin.user)},
            "requestParameters": {"sourceIPAddress": self.origin.map_or(SERVICE, |origin| &origin.address)},
            "responseElements": {"x-amz-request-id": request_id, "x-amz-id-2": request_id},
            "s3": {
                "s3SchemaVersion": "1.0",
                "configurationId": rule,
                "bucket": {
                    "name": bucket,
                    "ownerIdentity": {"principalId": ACCOUNT},
                    "arn": format!("arn:aws:s3:::{bucket}"),
                },
                "object": Json::from_iter(object.into_iter().filter(|(_, value)| !value.is_null())),
            },
        });
        json!({"Records": [record]}).to_string()
    }
}

/// The bucket that the message of an event names.
pub fn bucket_of(message: &str) -> Option<String> {
    let message: Json = serde_json::from_str(message).ok()?;
    Some(message.pointer("/Records/0/s3/bucket/name")?.as_str()?.to_owned())
}

/// Each queue of a new configuration gets this message.
pub fn test_message(request: &S3Request<'_>) -> String {
    let message = json!({
        "Service": "Amazon S3",
        "Event": "s3:TestEvent",
        "Time": exact_time(request.service.wall_ms()),
        "Bucket": request.bucket,
        "RequestId": request.id,
        "HostId": request.id,
    });
    message.to_string()
}
