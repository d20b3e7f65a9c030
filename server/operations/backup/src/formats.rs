//! What backups must know about the rows of the protocols. The server provides it, because protocols are a higher layer.

use bytes::Bytes;
use elastickv_store::NameHasher;
use elastickv_store::restore::{Rename, RestoreContext, RestoreSelection, RowSource, SelectResult};
use elastickv_types::SpanSet;
use elastickv_types::key_spaces::{DYNAMODB_DEFINITIONS, S3_DIRECTORY, SQS_DIRECTORY};
use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, PartialEq, Eq, Debug, derive_more::Display, Serialize, Deserialize)]
#[display(rename_all = "lowercase")]
pub enum ContainerKind {
    Table,
    Queue,
    Bucket,
}

impl ContainerKind {
    /// The prefix of the definitions.
    pub fn directory(self) -> &'static [u8] {
        match self {
            Self::Table => DYNAMODB_DEFINITIONS,
            Self::Queue => SQS_DIRECTORY,
            Self::Bucket => S3_DIRECTORY,
        }
    }
}

pub trait RowFormats: Send + Sync {
    fn select<'a>(
        &self,
        context: &'a RestoreContext<'a>,
        kind: ContainerKind,
        name: &'a str,
        new_name: Option<&'a str>,
    ) -> BoxFuture<'a, SelectResult<RestoreSelection>>;

    fn select_all<'a>(
        &self,
        context: &'a RestoreContext<'a>,
    ) -> BoxFuture<'a, SelectResult<RestoreSelection>>;

    /// Fails if the cluster has rows that no restore may replace.
    fn check_unlocked<'a>(&self, cluster: &'a dyn RowSource) -> BoxFuture<'a, SelectResult<()>>;

    /// The name and the keys of each table, queue or bucket.
    fn names<'a>(
        &self,
        source: &'a dyn RowSource,
        kind: ContainerKind,
    ) -> BoxFuture<'a, SelectResult<Vec<(String, SpanSet)>>>;

    /// Like [`Self::names`], with the keys of the copies that have the name of their original, such as streams.
    fn names_with_copies<'a>(
        &self,
        source: &'a dyn RowSource,
        kind: ContainerKind,
    ) -> BoxFuture<'a, SelectResult<Vec<(String, SpanSet)>>>;

    /// Whether a row is what a user would count: a key, an item, a message or an object.
    fn is_entry(&self, key: &[u8], value: &[u8]) -> bool;

    /// The value of a renamed row. `None` if it stays the same.
    fn renamed_value(&self, renames: &[Rename], key: &[u8], value: &Bytes) -> Option<Bytes>;

    /// If a restored row would make an S3 object public, returns the row without that ACL.
    fn made_private(&self, key: &[u8], restored: &[u8], current: Option<&[u8]>) -> Option<Bytes>;

    /// The key of the row that a Redis row depends on.
    fn referenced_row(&self, key: &[u8], value: &Bytes) -> Option<Bytes>;

    /// The key of the row of an S3 object.
    fn object_row(&self, hasher: &NameHasher, bucket: &str, key: &str) -> Bytes;
}
