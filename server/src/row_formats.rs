//! Passes the questions of a restore to the protocol that owns the rows.

use bytes::Bytes;
use elastickv_backup::{ContainerKind, RowFormats};
use elastickv_dynamodb::restore as dynamodb;
use elastickv_redis::restore as redis;
use elastickv_s3::restore as s3;
use elastickv_sqs::restore as sqs;
use elastickv_store::NameHasher;
use elastickv_store::restore::{Rename, RestoreContext, RestoreSelection, RowSource, SelectResult};
use elastickv_types::SpanSet;
use elastickv_types::key_spaces::{DYNAMODB_DATASETS, REDIS_KEYS, RESERVED_PREFIX, S3_SHARDS, SQS_SHARDS};
use futures_util::future::BoxFuture;

pub(crate) struct ProtocolRows;

fn key_space(key: &[u8]) -> &[u8] {
    key.get(..=RESERVED_PREFIX.len()).unwrap_or_default()
}

impl RowFormats for ProtocolRows {
    fn select<'a>(
        &self,
        context: &'a RestoreContext<'a>,
        kind: ContainerKind,
        name: &'a str,
        new_name: Option<&'a str>,
    ) -> BoxFuture<'a, SelectResult<RestoreSelection>> {
        match kind {
            ContainerKind::Table => Box::pin(dynamodb::select(context, name, new_name)),
            ContainerKind::Queue => Box::pin(sqs::select(context, name, new_name)),
            ContainerKind::Bucket => Box::pin(s3::select(context, name, new_name)),
        }
    }

    fn select_all<'a>(
        &self,
        context: &'a RestoreContext<'a>,
    ) -> BoxFuture<'a, SelectResult<RestoreSelection>> {
        Box::pin(async move {
            let mut selection = RestoreSelection::in_place(SpanSet::all());
            s3::adjust_all(context, &mut selection).await?;
            dynamodb::adjust_all(context, &mut selection).await?;
            sqs::adjust_all(context, &mut selection).await?;
            Ok(selection)
        })
    }

    fn check_unlocked<'a>(&self, cluster: &'a dyn RowSource) -> BoxFuture<'a, SelectResult<()>> {
        Box::pin(s3::check_unlocked(cluster))
    }

    fn names<'a>(
        &self,
        source: &'a dyn RowSource,
        kind: ContainerKind,
    ) -> BoxFuture<'a, SelectResult<Vec<(String, SpanSet)>>> {
        match kind {
            ContainerKind::Table => Box::pin(dynamodb::names(source)),
            ContainerKind::Queue => Box::pin(sqs::names(source)),
            ContainerKind::Bucket => Box::pin(s3::names(source)),
        }
    }

    fn names_with_copies<'a>(
        &self,
        source: &'a dyn RowSource,
        kind: ContainerKind,
    ) -> BoxFuture<'a, SelectResult<Vec<(String, SpanSet)>>> {
        match kind {
            ContainerKind::Table => Box::pin(dynamodb::names_with_copies(source)),
            _ => self.names(source, kind),
        }
    }

    fn is_entry(&self, key: &[u8], value: &[u8]) -> bool {
        match key_space(key) {
            REDIS_KEYS => redis::is_entry(key),
            DYNAMODB_DATASETS => dynamodb::is_entry(key),
            SQS_SHARDS => sqs::is_entry(key),
            S3_SHARDS => s3::is_entry(key, value),
            _ => !key.starts_with(RESERVED_PREFIX),
        }
    }

    fn renamed_value(&self, renames: &[Rename], key: &[u8], value: &Bytes) -> Option<Bytes> {
        match key_space(key) {
            REDIS_KEYS => redis::renamed_value(renames, key, value),
            DYNAMODB_DATASETS => dynamodb::renamed_value(renames, key, value),
            _ => None,
        }
    }

    fn made_private(&self, key: &[u8], restored: &[u8], current: Option<&[u8]>) -> Option<Bytes> {
        s3::made_private(key, restored, current)
    }

    fn referenced_row(&self, key: &[u8], value: &Bytes) -> Option<Bytes> {
        redis::referenced_row(key, value)
    }

    fn object_row(&self, hasher: &NameHasher, bucket: &str, key: &str) -> Bytes {
        s3::object_row(hasher, bucket, key)
    }
}
