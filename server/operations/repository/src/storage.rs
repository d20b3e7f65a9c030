//! The operations that a repository needs from its storage.

use std::error::Error;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{StreamExt, TryStreamExt};
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt, PutMode};
use serde::{Deserialize, Serialize};

use crate::{ErrorKind, Result};

/// No object is read or unpacked beyond this size. Only the manifest of many terabytes comes close.
pub(crate) const MAX_OBJECT_BYTES: usize = 1 << 30;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Verb {
    Get,
    /// Returns fewer bytes if the object is shorter.
    GetRange {
        start: u64,
        end: u64,
    },
    /// Writes an object atomically and durably, unless it exists. Names are unique, so an existing object is the result
    /// of an earlier attempt.
    Create,
    /// Returns the names directly below a directory.
    List,
    /// Deletes an object. If the name ends with a slash, deletes everything below it.
    Delete,
}

#[derive(Clone, derive_more::Debug, Serialize, Deserialize)]
#[debug("{verb:?} {name}")]
pub struct StorageRequest {
    pub verb: Verb,
    pub name: String,
    pub data: Bytes,
}

#[derive(Clone, Default, derive_more::Debug, Serialize, Deserialize)]
#[debug("StorageReply")]
pub struct StorageReply {
    /// `None` if there is no such object.
    pub data: Option<Bytes>,
    pub names: Vec<String>,
}

pub trait BackupStorage: Send + Sync {
    fn execute(&self, request: StorageRequest) -> BoxFuture<'_, Result<StorageReply>>;
}

pub(crate) struct ObjectStorage(pub Arc<dyn ObjectStore>);

impl BackupStorage for ObjectStorage {
    fn execute(&self, request: StorageRequest) -> BoxFuture<'_, Result<StorageReply>> {
        Box::pin(async move {
            self.try_execute(request).await.map_err(|error| classify(&error).with(cause(&error)))
        })
    }
}

impl ObjectStorage {
    async fn try_execute(
        &self,
        StorageRequest { verb, name, data }: StorageRequest,
    ) -> object_store::Result<StorageReply> {
        let (store, path) = (&self.0, Path::parse(&name)?);
        let mut reply = StorageReply::default();
        match verb {
            Verb::Get => reply.data = unless_missing(self.get(&path).await)?,
            Verb::GetRange { start, end } => {
                reply.data = unless_missing(self.get_range(&path, start..end).await)?
            }
            Verb::Create => self.create(&path, data).await?,
            Verb::List => {
                let listing = store.list_with_delimiter(Some(&path)).await?;
                let objects = listing.objects.iter().map(|object| &object.location);
                let paths = listing.common_prefixes.iter().chain(objects);
                reply.names = paths.filter_map(Path::filename).map(str::to_owned).collect();
            }
            Verb::Delete if name.ends_with('/') => {
                let paths: Vec<_> =
                    store.list(Some(&path)).map_ok(|object| object.location).try_collect().await?;
                let deleted = store.delete_stream(futures_util::stream::iter(paths).map(Ok).boxed());
                deleted.map(unless_missing).try_for_each(async |_| Ok(())).await?;
            }
            Verb::Delete => drop(unless_missing(store.delete(&path).await)?),
        }
        Ok(reply)
    }

    async fn create(&self, path: &Path, data: Bytes) -> object_store::Result<()> {
        let Err(error) = self.0.put_opts(path, data.clone().into(), PutMode::Create.into()).await else {
            return Ok(());
        };
        // Some stores have no conditional writes, and some file systems have no hard links.
        let text = error.to_string();
        let is_unsupported =
            ["501 Not Implemented", "not supported", "not implemented", "Operation not permitted"]
                .iter()
                .any(|phrase| text.contains(phrase));
        if !is_unsupported && !matches!(error, object_store::Error::AlreadyExists { .. }) {
            return Err(error);
        }
        match unless_missing(self.0.head(path).await)? {
            Some(_) => Ok(()),
            None if is_unsupported => self.0.put(path, data.into()).await.map(drop),
            // S3 also reports a conflict with a write that has not finished.
            None => Err(error),
        }
    }

    async fn get_range(&self, path: &Path, range: Range<u64>) -> object_store::Result<Bytes> {
        let end = range.end.min(range.start.saturating_add(MAX_OBJECT_BYTES as u64));
        match self.0.get_range(path, range.start..end).await {
            // Each store has its own error for a range beyond the end.
            Err(_) if self.0.head(path).await?.size < end => Ok(Bytes::new()),
            found => found,
        }
    }

    async fn get(&self, path: &Path) -> object_store::Result<Bytes> {
        let found = self.0.get(path).await?;
        // No valid object is empty, so the reader reports this one as damaged.
        if found.meta.size > MAX_OBJECT_BYTES as u64 { Ok(Bytes::new()) } else { found.bytes().await }
    }
}

fn unless_missing<T>(result: object_store::Result<T>) -> object_store::Result<Option<T>> {
    match result {
        Err(object_store::Error::NotFound { .. }) => Ok(None),
        other => other.map(Some),
    }
}

/// The library reports a failed listing as a generic error, so the text decides too.
fn classify(error: &object_store::Error) -> ErrorKind {
    use object_store::Error::{NotFound, PermissionDenied, Unauthenticated};
    let text = error.to_string();
    let says = |phrases: &[&str]| phrases.iter().any(|phrase| text.contains(phrase));
    if matches!(error, PermissionDenied { .. } | Unauthenticated { .. })
        || says(&["401 Unauthorized", "403 Forbidden", "Permission denied", "Read-only file system"])
    {
        ErrorKind::TargetDenied
    } else if matches!(error, NotFound { .. }) || says(&["404 Not Found"]) {
        ErrorKind::TargetMissing
    } else {
        ErrorKind::TargetUnavailable
    }
}

/// The body of a refusal can repeat the signed request with its session token, so only its code is used.
fn cause(error: &object_store::Error) -> String {
    let text = error.to_string();
    if let Some((code, _)) = text.split_once("<Code>").and_then(|(_, rest)| rest.split_once("</Code>")) {
        return format!("the service has answered {code}");
    }
    let causes = std::iter::successors(Some(error as &dyn Error), |error| (*error).source());
    let deepest = causes.last().map_or_default(ToString::to_string);
    let first_line: String = deepest.lines().next().unwrap_or_default().chars().take(200).collect();
    if text.contains("169.254.169.254") || text.contains("metadata.google.internal") {
        return format!(
            "the environment has no credentials, and the metadata service has failed: {first_line}"
        );
    }
    first_line
}
