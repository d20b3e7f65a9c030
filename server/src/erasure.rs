//! Finds and deletes the resources of the protocols for an erasure (ADR 116).

use elastickv_access::UNRESTRICTED;
use elastickv_backup::{ContainerKind, RowFormats};
use elastickv_dynamodb::erasure as dynamodb;
use elastickv_lifecycle::{DeletionError, ErasableData, ErasedResource};
use elastickv_s3::restore as s3;
use elastickv_sqs::{Administration, restore as sqs};
use elastickv_store::{Consistency, EntryError, RangeScan, ReadAt, Requester, StoreError};
use elastickv_types::{Span, SpanSet};
use futures_util::future::BoxFuture;

use crate::current_rows::CurrentRows;
use crate::protocols::DataService;
use crate::row_formats::ProtocolRows;

impl ErasableData for DataService {
    fn exists<'a>(&'a self, resource: &'a ErasedResource) -> BoxFuture<'a, Result<bool, DeletionError>> {
        Box::pin(async move {
            Ok(match resource {
                ErasedResource::Container(kind, name) => ProtocolRows
                    .names(&self.current_rows(), *kind)
                    .await?
                    .iter()
                    .any(|(found, _)| found == name),
                ErasedResource::RedisDatabase(number) => self.redis.has_keys(*number).await?,
                ErasedResource::Prefix(prefix) => self.has_keys(Span::with_prefix(prefix.as_bytes())).await?,
            })
        })
    }

    fn copies<'a>(
        &'a self,
        kind: ContainerKind,
        name: &'a str,
    ) -> BoxFuture<'a, Result<Vec<String>, DeletionError>> {
        Box::pin(async move {
            let rows = &self.current_rows();
            let hasher = self.node.store.names().hasher().await?;
            Ok(match kind {
                ContainerKind::Table => dynamodb::copies(rows, name).await?,
                ContainerKind::Queue => sqs::copies(rows, &hasher, name).await?,
                ContainerKind::Bucket => s3::copies(rows, &hasher, name).await?,
            })
        })
    }

    fn check_erasable<'a>(
        &'a self,
        resource: &'a ErasedResource,
    ) -> BoxFuture<'a, Result<(), DeletionError>> {
        Box::pin(async move {
            match resource.container() {
                Some((ContainerKind::Table, name))
                    if dynamodb::is_protected(&self.current_rows(), name).await? =>
                {
                    Err(DeletionError::Refused("the table has deletion protection".to_owned()))
                }
                Some((ContainerKind::Bucket, name)) => match self.s3.check_erasable(name).await {
                    Err(EntryError::NotFound(_)) => Ok(()),
                    checked => Ok(checked?),
                },
                _ => Ok(()),
            }
        })
    }

    fn delete<'a>(&'a self, resource: &'a ErasedResource) -> BoxFuture<'a, Result<SpanSet, DeletionError>> {
        Box::pin(async move {
            match resource {
                ErasedResource::Container(kind, name) => return self.delete_container(*kind, name).await,
                ErasedResource::RedisDatabase(number) => self.redis.erase_database(*number).await?,
                ErasedResource::Prefix(prefix) => {
                    self.delete_keys(Span::with_prefix(prefix.as_bytes())).await?
                }
            }
            Ok(resource.fixed_keys())
        })
    }
}

impl DataService {
    fn current_rows(&self) -> CurrentRows<'_> {
        CurrentRows(&self.node.store, Consistency::Linearizable)
    }

    async fn has_keys(&self, span: Span) -> Result<bool, StoreError> {
        let mut scan = RangeScan { keys_only: true, limit: Some(1), ..RangeScan::of(span) };
        loop {
            let page =
                self.node.store.kv().scan(Requester::INTERNAL, &scan, Consistency::Linearizable).await?.found;
            if !page.pairs.is_empty() || page.next.is_none() {
                return Ok(!page.pairs.is_empty());
            }
            scan.at = ReadAt::Timestamp(page.at);
            scan.token = page.next;
        }
    }

    /// Returns the keys that may still have rows.
    async fn delete_container(&self, kind: ContainerKind, name: &str) -> Result<SpanSet, DeletionError> {
        let hasher = self.node.store.names().hasher().await?;
        Ok(match kind {
            ContainerKind::Table => {
                self.dynamodb.erase_table(name).await?;
                for span in dynamodb::closed_streams(&self.current_rows(), name).await? {
                    self.delete_keys(span).await?;
                }
                dynamodb::dropped_keys(&self.current_rows()).await?
            }
            ContainerKind::Queue => {
                let queues = Administration { service: &self.sqs, permissions: &UNRESTRICTED, author: None };
                match queues.delete(name).await {
                    Err(error) if error.code != elastickv_sqs::Code::QueueDoesNotExist => {
                        return Err(DeletionError::Failed(error.message));
                    }
                    _ => sqs::keys_of(&hasher, name),
                }
            }
            ContainerKind::Bucket => match self.s3.erase_bucket(name).await {
                Ok(()) | Err(EntryError::NotFound(_)) => s3::keys_of(&hasher, name),
                Err(error) => return Err(error.into()),
            },
        })
    }

    async fn delete_keys(&self, Span { start, end }: Span) -> Result<(), StoreError> {
        let mut next = Some(start);
        while let Some(start) = next {
            next = self.node.store.kv().delete_range(Requester::INTERNAL, None, &start, &end).await?.next;
        }
        Ok(())
    }
}
