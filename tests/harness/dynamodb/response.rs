//! The response to a DynamoDB request.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use serde_json::Value as Json;
use tokio::io::{AsyncBufRead, AsyncBufReadExt, AsyncReadExt};

#[derive(Clone, Debug)]
pub struct Response {
    pub status: u16,
    /// The names are in lower case.
    pub headers: BTreeMap<String, String>,
    /// A body that is not JSON becomes a JSON string.
    pub body: Json,
}

impl Response {
    /// Read one response. If it has the header `x-amz-crc32`, the checksum must be correct.
    pub(super) async fn read(input: &mut (impl AsyncBufRead + Unpin)) -> Result<Self> {
        let status_line = read_line(input).await?;
        let status = status_line.split(' ').nth(1).and_then(|code| code.parse().ok());
        let status = status.with_context(|| format!("invalid status line {status_line:?}"))?;
        let mut headers = BTreeMap::new();
        while let Some((name, value)) = read_line(input).await?.split_once(':') {
            headers.insert(name.to_ascii_lowercase(), value.trim().to_owned());
        }
        let length = headers.get("content-length").context("the response has no content-length")?;
        let mut bytes = vec![0; length.parse()?];
        input.read_exact(&mut bytes).await?;
        if let Some(checksum) = headers.get("x-amz-crc32") {
            ensure!(
                checksum.parse() == Ok(elastickv_crc::crc32(&bytes)),
                "x-amz-crc32 does not match the body"
            );
        }
        let body = serde_json::from_slice(&bytes).unwrap_or_else(|_| String::from_utf8_lossy(&bytes).into());
        Ok(Self { status, headers, body })
    }

    /// The body, or an error if the status is not 200.
    pub fn success(self) -> Result<Json> {
        ensure!(self.status == 200, "status {}: {}", self.status, self.body);
        Ok(self.body)
    }

    /// The type of the error without its namespace, such as `ValidationException`.
    pub fn exception(&self) -> Option<&str> {
        self.body.get("__type")?.as_str()?.rsplit('#').next()
    }

    /// The message of the error. The name of this member depends on the exception.
    pub fn message(&self) -> Option<&str> {
        self.body.get("message").or(self.body.get("Message"))?.as_str()
    }
}

async fn read_line(input: &mut (impl AsyncBufRead + Unpin)) -> Result<String> {
    let mut line = String::new();
    input.read_line(&mut line).await?;
    ensure!(line.ends_with("\r\n"), "the server has closed the connection");
    line.truncate(line.len() - 2);
    Ok(line)
}
