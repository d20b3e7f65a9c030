//! Replies in RESP2.

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use tokio::io::{AsyncBufRead, AsyncBufReadExt, AsyncReadExt};

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Reply {
    Status(String),
    Error(String),
    Integer(i64),
    Bulk(Bytes),
    /// A null string or a null array.
    Nil,
    Array(Vec<Reply>),
}

impl Reply {
    pub fn bulk(bytes: impl AsRef<[u8]>) -> Self {
        Self::Bulk(Bytes::copy_from_slice(bytes.as_ref()))
    }

    /// Converts an error reply into an error.
    pub fn success(self) -> Result<Self> {
        match self {
            Self::Error(text) => bail!("{text}"),
            other => Ok(other),
        }
    }

    pub fn is_error(&self, prefix: &str) -> bool {
        matches!(self, Self::Error(text) if text.starts_with(prefix))
    }

    pub fn integer(&self) -> Result<i64> {
        let Self::Integer(number) = self else { bail!("expected an integer: {self:?}") };
        Ok(*number)
    }

    pub fn text(&self) -> Result<String> {
        match self {
            Self::Status(text) => Ok(text.clone()),
            Self::Bulk(bytes) => Ok(String::from_utf8_lossy(bytes).into_owned()),
            other => bail!("expected a string: {other:?}"),
        }
    }

    pub fn items(&self) -> Result<&[Reply]> {
        let Self::Array(items) = self else { bail!("expected an array: {self:?}") };
        Ok(items)
    }

    /// The strings of an array.
    pub fn texts(&self) -> Result<Vec<String>> {
        self.items()?.iter().map(Self::text).collect()
    }

    pub(super) async fn read(input: &mut (impl AsyncBufRead + Unpin + Send)) -> Result<Self> {
        let mut line = Vec::new();
        ensure!(input.read_until(b'\n', &mut line).await? > 0, "the server has closed the connection");
        let line = String::from_utf8_lossy(&line);
        let parts = line.strip_suffix("\r\n").and_then(|line| line.split_at_checked(1));
        Ok(match parts.with_context(|| format!("invalid reply: {line:?}"))? {
            ("+", text) => Self::Status(text.to_owned()),
            ("-", text) => Self::Error(text.to_owned()),
            (":", number) => Self::Integer(number.parse()?),
            ("$" | "*", "-1") => Self::Nil,
            ("$", length) => {
                let mut bytes = vec![0; length.parse()?];
                input.read_exact(&mut bytes).await?;
                ensure!(input.read_u16().await?.to_be_bytes() == *b"\r\n", "a string is too long");
                Self::Bulk(bytes.into())
            }
            ("*", count) => {
                let mut items = Vec::new();
                for _ in 0..count.parse::<usize>()? {
                    items.push(Box::pin(Self::read(input)).await?);
                }
                Self::Array(items)
            }
            _ => bail!("invalid reply: {line:?}"),
        })
    }
}
