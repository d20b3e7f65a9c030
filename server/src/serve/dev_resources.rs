//! Creates the buckets and queues of `elastickv dev`, with ordinary requests to the node's own ports.

use std::io;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::config::{Config, PortConfig, dev};
use crate::exit::StopReason;

/// Existing ones keep their data.
pub(super) async fn create(config: &Config) -> Result<(), StopReason> {
    let refused = |what: String| {
        let advice = "correct --bucket or --queue; 3 to 63 lowercase letters or digits are always valid";
        StopReason::refused("DevResource", format!("cannot create the {what}"), advice)
    };
    for name in &config.dev_buckets {
        let sent = send(&config.s3, "s3", &format!("PUT /{name}"), "").await;
        sent.map_err(|error| refused(format!("bucket {name}: {error}")))?;
    }
    for name in &config.dev_queues {
        let fifo =
            if name.ends_with(".fifo") { "&Attribute.1.Name=FifoQueue&Attribute.1.Value=true" } else { "" };
        let sent =
            send(&config.sqs, "sqs", "POST /", &format!("Action=CreateQueue&QueueName={name}{fifo}")).await;
        sent.map_err(|error| refused(format!("queue {name}: {error}")))?;
    }
    Ok(())
}

/// The node checks only the form of the signature.
async fn send(port: &Option<PortConfig>, service: &str, line: &str, form: &str) -> io::Result<()> {
    let address = dev::reachable(port.as_ref().ok_or(io::ErrorKind::NotConnected)?.listen);
    let request = format!(
        "{line} HTTP/1.0\r\n\
         host: {address}\r\n\
         authorization: AWS4-HMAC-SHA256 Credential=dev/20000101/us-east-1/{service}/aws4_request, \
         SignedHeaders=host, Signature=0\r\n\
         x-amz-date: 20000101T000000Z\r\n\
         x-amz-content-sha256: UNSIGNED-PAYLOAD\r\n\
         content-type: application/x-www-form-urlencoded\r\n\
         content-length: {}\r\n\r\n{form}",
        form.len()
    );
    let mut stream = TcpStream::connect(address).await?;
    stream.write_all(request.as_bytes()).await?;
    let mut response = String::new();
    stream.read_to_string(&mut response).await?;
    let element = |start| response.split_once(start)?.1.split('<').next();
    let exists = matches!(element("<Code>"), Some("BucketAlreadyOwnedByYou" | "QueueAlreadyExists"));
    if exists || response.split(' ').nth(1) == Some("200") {
        return Ok(());
    }
    Err(io::Error::other(element("<Message>").unwrap_or("no answer")))
}
