//! What can be erased, and the part of an erasure that needs the protocols.

use std::str::FromStr;

use elastickv_access::{Resource, redis_databases};
use elastickv_backup::ContainerKind;
use elastickv_store::restore::SelectError;
use elastickv_store::{EntryError, ErrorKind, StoreError};
use elastickv_types::key_spaces::REDIS_KEYS;
use elastickv_types::{Span, SpanSet};
use futures_util::future::BoxFuture;

use crate::KeyChangeError;

pub trait ErasableData: Send + Sync {
    fn exists<'a>(&'a self, resource: &'a ErasedResource) -> BoxFuture<'a, Result<bool, DeletionError>>;
    /// The copies in the cluster that the definitions of the protocol show.
    fn copies<'a>(
        &'a self,
        kind: ContainerKind,
        name: &'a str,
    ) -> BoxFuture<'a, Result<Vec<String>, DeletionError>>;
    /// Fails if the resource is protected.
    fn check_erasable<'a>(&'a self, resource: &'a ErasedResource)
    -> BoxFuture<'a, Result<(), DeletionError>>;
    /// Idempotent. Returns the keys that may still have rows, because the protocols delete most rows in the background.
    fn delete<'a>(&'a self, resource: &'a ErasedResource) -> BoxFuture<'a, Result<SpanSet, DeletionError>>;
}

#[derive(Clone, derive_more::Debug)]
pub enum ErasedResource {
    #[debug("{_0:?}")]
    Container(ContainerKind, String),
    RedisDatabase(u8),
    #[debug("Prefix")]
    Prefix(String),
}

#[derive(Debug, thiserror::Error)]
pub enum DeletionError {
    /// An operator must act. The text may have names of users' data.
    #[error("{0}")]
    Refused(String),
    #[error("{0}")]
    Failed(String),
}

impl FromStr for ErasedResource {
    type Err = KeyChangeError;

    fn from_str(text: &str) -> Result<Self, KeyChangeError> {
        if let Some((number, _)) = redis_databases().find(|(_, database)| database == text) {
            return Ok(Self::RedisDatabase(number));
        }
        let invalid = || KeyChangeError::BadResource(text.to_owned());
        let (kind, pattern) = Resource::parse(text).ok().and(text.split_once(':')).ok_or_else(invalid)?;
        let is_name = pattern.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
        let container = |kind| Ok(Self::Container(kind, pattern.to_owned()));
        match (kind, pattern.strip_suffix('*')) {
            ("table", _) if is_name && pattern.len() >= 3 => container(ContainerKind::Table),
            ("queue", _) if is_name => container(ContainerKind::Queue),
            ("bucket", _) if is_name => container(ContainerKind::Bucket),
            ("kv", Some(prefix)) if !prefix.is_empty() => Ok(Self::Prefix(prefix.to_owned())),
            _ => Err(invalid()),
        }
    }
}

impl ErasedResource {
    pub fn container(&self) -> Option<(ContainerKind, &str)> {
        match self {
            Self::Container(kind, name) => Some((*kind, name)),
            _ => None,
        }
    }

    /// Empty for a container, whose keys depend on its definition or on the secret for names.
    pub fn fixed_keys(&self) -> SpanSet {
        match self {
            Self::Container(..) => SpanSet::default(),
            Self::RedisDatabase(number) => Span::with_prefix(&[REDIS_KEYS, &[*number]].concat()).into(),
            // Text never begins with the reserved prefix.
            Self::Prefix(prefix) => Span::with_prefix(prefix.as_bytes()).into(),
        }
    }
}

impl From<StoreError> for DeletionError {
    fn from(error: StoreError) -> Self {
        Self::Failed(error.to_string())
    }
}

impl From<SelectError> for DeletionError {
    fn from(error: SelectError) -> Self {
        Self::Failed(error.to_string())
    }
}

impl From<EntryError> for DeletionError {
    fn from(error: EntryError) -> Self {
        match error {
            EntryError::Failed(ErrorKind::Denied | ErrorKind::Invalid, text) => Self::Refused(text),
            EntryError::Failed(_, text) => Self::Failed(text),
            EntryError::NotFound(what) => Self::Failed(format!("the {what} has disappeared")),
        }
    }
}
