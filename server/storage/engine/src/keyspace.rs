use std::sync::Arc;

const MAX_NAME_BYTES: usize = 200;

/// The name of a keyspace: lower-case letters, digits, '.' and '-'.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, derive_more::Display, derive_more::Debug)]
#[debug("{_0:?}")]
pub struct KeyspaceName(Arc<str>);

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not a keyspace name")]
pub struct KeyspaceNameError(String);

impl KeyspaceName {
    pub fn new(text: &str) -> Result<Self, KeyspaceNameError> {
        let is_allowed =
            |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || matches!(byte, b'.' | b'-');
        if text.is_empty() || text.len() > MAX_NAME_BYTES || !text.bytes().all(is_allowed) {
            return Err(KeyspaceNameError(text.to_owned()));
        }
        Ok(Self(text.into()))
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }
}
