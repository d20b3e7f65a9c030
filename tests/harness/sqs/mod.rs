//! A client for the SQS protocol, and histories of its use.

mod checker;
pub mod histories;

use std::sync::Arc;

use anyhow::{Context, Result};
use rustls::ClientConfig;
use serde_json::{Value as Json, json};

use crate::dynamodb::{Credentials, DynamoClient, Response};
use crate::endpoint::Endpoint;

/// Uses the JSON format, whose requests differ from those of DynamoDB only in the name of the service.
#[derive(Debug)]
pub struct SqsClient(DynamoClient);

#[derive(Clone, Debug)]
pub struct Message {
    pub id: String,
    pub body: String,
    pub handle: String,
    pub receives: u32,
    pub json: Json,
}

pub fn arn(queue: &str) -> String {
    format!("arn:aws:sqs:us-east-1:123456789012:{queue}")
}

pub fn redrive_policy(dead_letter_queue: &str, max_receives: u32) -> String {
    json!({"deadLetterTargetArn": arn(dead_letter_queue), "maxReceiveCount": max_receives}).to_string()
}

impl SqsClient {
    pub fn new(endpoint: impl Into<Endpoint>) -> Self {
        Self(DynamoClient::new(endpoint)).with_credentials(Credentials::default())
    }

    pub fn with_credentials(self, credentials: Credentials) -> Self {
        Self(self.0.with_credentials(Credentials { service: "sqs", ..credentials }))
    }

    pub fn with_tls(self, config: Arc<ClientConfig>) -> Self {
        Self(self.0.with_tls(config))
    }

    /// Run an operation. An error response is returned like any other response.
    pub async fn call(&mut self, operation: &str, queue: &str, mut body: Json) -> Result<Response> {
        let members = body.as_object_mut().context("the request is not an object")?;
        members.insert("QueueUrl".to_owned(), format!("http://any/123456789012/{queue}").into());
        self.0.call(operation, &body).await
    }

    /// Run an operation and return the body of the response. An error response is an error.
    pub async fn run(&mut self, operation: &str, queue: &str, body: Json) -> Result<Json> {
        self.call(operation, queue, body)
            .await
            .and_then(Response::success)
            .with_context(|| format!("{operation} failed"))
    }

    /// Send a complete HTTP request.
    pub async fn send_raw(&mut self, request: &str) -> Result<Response> {
        self.0.send(request.as_bytes()).await
    }

    pub async fn create(&mut self, queue: &str, mut attributes: Json) -> Result<()> {
        if let Some(members) = attributes.as_object_mut().filter(|_| queue.ends_with(".fifo")) {
            members.insert("FifoQueue".to_owned(), "true".into());
        }
        self.run("CreateQueue", queue, json!({"QueueName": queue, "Attributes": attributes})).await.map(drop)
    }

    pub async fn send(&mut self, queue: &str, body: &str) -> Result<()> {
        self.run("SendMessage", queue, json!({"MessageBody": body})).await.map(drop)
    }

    pub async fn receive(&mut self, queue: &str, mut options: Json) -> Result<Vec<Message>> {
        options.as_object_mut().context("no object")?.insert("AttributeNames".to_owned(), json!(["All"]));
        let response = self.run("ReceiveMessage", queue, options).await?;
        let parse = |json: &Json| {
            let text = |path| json.pointer(path).and_then(Json::as_str).map(str::to_owned).context(path);
            Ok(Message {
                id: text("/MessageId")?,
                body: text("/Body")?,
                handle: text("/ReceiptHandle")?,
                receives: text("/Attributes/ApproximateReceiveCount")?.parse()?,
                json: json.clone(),
            })
        };
        response.get("Messages").and_then(Json::as_array).into_iter().flatten().map(parse).collect()
    }

    pub async fn delete(&mut self, queue: &str, message: &Message) -> Result<()> {
        self.run("DeleteMessage", queue, json!({"ReceiptHandle": message.handle})).await.map(drop)
    }

    /// The numbers of visible, in-flight and delayed messages.
    pub async fn depth(&mut self, queue: &str) -> Result<[u64; 3]> {
        let response = self.run("GetQueueAttributes", queue, json!({"AttributeNames": ["All"]})).await?;
        let count = |suffix| -> Result<u64> {
            let value = response.pointer(&format!("/Attributes/ApproximateNumberOfMessages{suffix}"));
            Ok(value.and_then(Json::as_str).context("a count is missing")?.parse()?)
        };
        Ok([count("")?, count("NotVisible")?, count("Delayed")?])
    }
}
