//! Configures and reads the notifications of buckets.

use anyhow::{Context, Result};
use serde_json::{Value as Json, json};

use crate::sqs::{SqsClient, arn};

#[derive(Clone, Debug)]
pub struct BucketEvent {
    pub name: String,
    pub key: String,
    /// Empty in a bucket without versioning.
    pub version: String,
    pub sequencer: String,
    pub record: Json,
}

/// Each queue gets all events of the keys with a prefix.
pub fn configuration(prefixes_and_queues: &[(&str, &str)]) -> String {
    let events = ["ObjectCreated", "ObjectRemoved", "LifecycleExpiration"]
        .map(|family| format!("<Event>s3:{family}:*</Event>"))
        .concat();
    let rules = prefixes_and_queues.iter().map(|(prefix, queue)| {
        let condition = format!("<FilterRule><Name>prefix</Name><Value>{prefix}</Value></FilterRule>");
        let filter = format!("<Filter><S3Key>{condition}</S3Key></Filter>");
        format!("<QueueConfiguration><Queue>{}</Queue>{events}{filter}</QueueConfiguration>", arn(queue))
    });
    format!("<NotificationConfiguration>{}</NotificationConfiguration>", String::from_iter(rules))
}

/// Receives all visible messages, and hides them for hours. Skips the test messages.
pub async fn receive(client: &mut SqsClient, queue: &str) -> Result<Vec<BucketEvent>> {
    let mut events = Vec::new();
    while client.depth(queue).await?[0] > 0 {
        for message in
            client.receive(queue, json!({"MaxNumberOfMessages": 10, "VisibilityTimeout": 40_000})).await?
        {
            if message.body.contains("s3:TestEvent") {
                continue;
            }
            let body: Json = serde_json::from_str(&message.body)?;
            let record = body.pointer("/Records/0").context(message.body)?;
            let text = |path| record.pointer(path).and_then(Json::as_str).unwrap_or_default().to_owned();
            events.push(BucketEvent {
                name: text("/eventName"),
                key: text("/s3/object/key"),
                version: text("/s3/object/versionId"),
                sequencer: text("/s3/object/sequencer"),
                record: record.clone(),
            });
        }
    }
    Ok(events)
}
