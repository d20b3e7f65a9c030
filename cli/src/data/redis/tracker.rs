//! Finds out which keys change on the source, with the invalidation messages of client-side caching.

use std::collections::BTreeSet;

use super::connection::{RedisEndpoint, RespConnection, RespReply};
use crate::error::{CliError, Code};

pub struct ChangeTracker<'a> {
    connection: RespConnection<'a>,
    /// The messages do not say in which database a key has changed.
    pub changed: BTreeSet<Vec<u8>>,
}

impl<'a> ChangeTracker<'a> {
    pub(crate) async fn start(source: &'a RedisEndpoint, prefix: &str) -> Result<Self, CliError> {
        let mut connection = source.connect().await?;
        let id = match connection.call(&[b"CLIENT", b"ID"]).await? {
            RespReply::Integer(id) => id.to_string(),
            other => return Err(connection.unexpected(&other)),
        };
        let tracking = ["CLIENT", "TRACKING", "ON", "REDIRECT", &id, "BCAST", "PREFIX", prefix];
        connection.call(&tracking.map(str::as_bytes)).await?;
        connection.call(&[b"SUBSCRIBE", b"__redis__:invalidate"]).await?;
        Ok(Self { connection, changed: BTreeSet::new() })
    }

    /// Collects all changes that the source has acknowledged so far. If this method is not called often enough, the
    /// source closes the connection.
    pub(crate) async fn poll(&mut self) -> Result<(), CliError> {
        self.connection.queue(&[b"PING"]);
        loop {
            let reply = self.connection.receive().await?;
            let RespReply::Array(parts) = &reply else { return Err(self.connection.unexpected(&reply)) };
            match parts.as_slice() {
                [_message, _channel, RespReply::Null] => {
                    let text = "a client has run FLUSHDB or FLUSHALL on the source";
                    return Err(CliError::new(Code::Conflict, text).hint("run the command again"));
                }
                [_message, _channel, keys] => self.changed.extend(self.connection.strings(keys)?),
                [RespReply::String(kind), _] if kind == b"pong" => return Ok(()),
                _ => return Err(self.connection.unexpected(&reply)),
            }
        }
    }
}

/// The source can track only prefixes, not other patterns.
pub fn tracked_prefix(pattern: &str) -> Result<&str, CliError> {
    pattern.strip_suffix('*').filter(|prefix| !prefix.contains(['*', '?', '[', '\\'])).ok_or_else(|| {
        CliError::new(Code::Usage, "with --follow, --match must have the form PREFIX*")
            .hint("use a pattern such as 'job:*'")
    })
}
