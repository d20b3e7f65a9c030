//! The demo stages that write with each protocol on one node, and read on another.

use std::net::SocketAddr;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::demonstration::DemoRun;
use super::sandbox::{ensure, stage_error};
use crate::data::redis::connection::{RedisEndpoint, RespReply};
use crate::error::CliError;

const KEY: &str = "greeting";
const VALUE: &str = "hello";
const REPLY_TIMEOUT: Duration = Duration::from_mins(1);

impl DemoRun<'_> {
    pub(crate) async fn redis(&mut self) -> Result<String, CliError> {
        let (first, second) = (self.node(0)?.redis_address, self.node(1)?.redis_address);
        call(first, &[b"SET", KEY.as_bytes(), VALUE.as_bytes()]).await?;
        let value = call(second, &[b"GET", KEY.as_bytes()]).await?;
        ensure(matches!(value, RespReply::String(value) if value == VALUE.as_bytes()), || {
            format!("GET has not returned {VALUE:?}")
        })?;
        Ok(format!("SET on n1, GET on n2; try redis-cli -p {} get {KEY}", first.port()))
    }

    pub(crate) async fn dynamodb(&mut self) -> Result<String, CliError> {
        let (first, second) = (self.node(0)?.dynamodb_address, self.node(1)?.dynamodb_address);
        let table = json!({
            "TableName": KEY,
            "BillingMode": "PAY_PER_REQUEST",
            "AttributeDefinitions": [{"AttributeName": "id", "AttributeType": "S"}],
            "KeySchema": [{"AttributeName": "id", "KeyType": "HASH"}],
        });
        let item = json!({"id": {"S": VALUE}});
        post(first, "DynamoDB_20120810.CreateTable", table).await?;
        post(first, "DynamoDB_20120810.PutItem", json!({"TableName": KEY, "Item": item})).await?;
        let get = json!({"TableName": KEY, "Key": item, "ConsistentRead": true});
        shown(post(second, "DynamoDB_20120810.GetItem", get).await?, "PutItem on n1, GetItem on n2", first)
    }

    pub(crate) async fn sqs(&mut self) -> Result<String, CliError> {
        let (first, second) = (self.node(0)?.sqs_address, self.node(1)?.sqs_address);
        let url = format!("http://{first}/123456789012/{KEY}");
        post(first, "AmazonSQS.CreateQueue", json!({"QueueName": KEY})).await?;
        post(first, "AmazonSQS.SendMessage", json!({"QueueUrl": url, "MessageBody": VALUE})).await?;
        let received =
            post(second, "AmazonSQS.ReceiveMessage", json!({"QueueUrl": url, "WaitTimeSeconds": 20}));
        shown(received.await?, "sent on n1, received on n2", first)
    }

    pub(crate) async fn s3(&mut self) -> Result<String, CliError> {
        let (first, second) = (self.node(0)?.s3_address, self.node(1)?.s3_address);
        request(first, &format!("PUT /{KEY}"), "", "").await?;
        request(first, &format!("PUT /{KEY}/first.txt"), "", VALUE).await?;
        shown(request(second, &format!("GET /{KEY}/first.txt"), "", "").await?, "PUT on n1, GET on n2", first)
    }
}

fn shown(response: String, what: &str, address: SocketAddr) -> Result<String, CliError> {
    ensure(response.contains(VALUE), || format!("the response lacks {VALUE:?}: {response}"))?;
    Ok(format!("{what}; http://{address}"))
}

async fn post(address: SocketAddr, target: &str, body: Value) -> Result<String, CliError> {
    let headers = format!("content-type: application/x-amz-json-1.0\r\nx-amz-target: {target}\r\n");
    request(address, "POST /", &headers, &body.to_string()).await
}

/// The nodes of the demo have no authentication, so they accept any signature.
async fn request(address: SocketAddr, line: &str, headers: &str, body: &str) -> Result<String, CliError> {
    let request = format!(
        "{line} HTTP/1.1\r\nhost: {address}\r\nconnection: close\r\ncontent-length: {}\r\n{headers}\
         x-amz-date: 20260101T000000Z\r\nx-amz-content-sha256: UNSIGNED-PAYLOAD\r\n\
         authorization: AWS4-HMAC-SHA256 Credential=demo/20260101/us-east-1/any/aws4_request, SignedHeaders=host, \
         Signature=0\r\n\r\n{body}",
        body.len()
    );
    let mut response = String::new();
    let exchange = async {
        let mut stream = TcpStream::connect(address).await?;
        stream.write_all(request.as_bytes()).await?;
        stream.read_to_string(&mut response).await
    };
    let read = tokio::time::timeout(REPLY_TIMEOUT, exchange).await.unwrap_or_else(|late| Err(late.into()));
    read.map_err(|error| stage_error(format!("{address}: {error}")))?;
    ensure(response.starts_with("HTTP/1.1 200"), || format!("{address} has answered: {response}"))?;
    Ok(response)
}

async fn call(address: SocketAddr, words: &[&[u8]]) -> Result<RespReply, CliError> {
    let server = RedisEndpoint {
        address: address.to_string().parse().map_err(|_| stage_error("invalid Redis address"))?,
        dialer: None,
        login: Vec::new(),
        login_hint: "",
        time_limit: REPLY_TIMEOUT,
    };
    async { server.connect().await?.call(words).await }.await.map_err(|error| stage_error(error.message()))
}
