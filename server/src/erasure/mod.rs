//! Deletes a resource, and checks that no replica has its rows (ADR 116). The key driver calls both.

mod replicas;

use std::str::FromStr;

use elastickv_access::{Resource, UNRESTRICTED, redis_databases};
use elastickv_backup::{ContainerKind, RowFormats};
use elastickv_dynamodb::erasure as dynamodb;
use elastickv_fsm::Deletion;
use elastickv_s3::restore as s3;
use elastickv_sqs::{Administration, restore as sqs};
use elastickv_store::restore::SelectError;
use elastickv_store::{
    Consistency, Direction, EntryError, ErrorKind, RangeScan, ReadAt, Requester, StoreError,
};
use elastickv_types::key_spaces::REDIS_KEYS;
use elastickv_types::{Span, SpanSet};

pub(crate) use self::replicas::{FindRemains, PurgeFiles, SearchedReplicas, register};
use crate::current_rows::CurrentRows;
use crate::protocols::DataService;
use crate::row_formats::ProtocolRows;

/// If the resource has data after this many deletions, clients still write to it.
const MAX_ATTEMPTS: usize = 5;
pub(crate) const MAX_COPIES: usize = 32;

#[derive(Clone, derive_more::Debug)]
pub(crate) enum ErasedResource {
    #[debug("{_0:?}")]
    Container(ContainerKind, String),
    RedisDatabase(u8),
    #[debug("Prefix")]
    Prefix(String),
}

#[derive(Debug)]
pub(crate) enum DeletionError {
    /// An operator must act. The text may have names of users' data.
    Refused(String),
    Failed(String),
}

impl FromStr for ErasedResource {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if let Some((number, _)) = redis_databases().find(|(_, database)| database == text) {
            return Ok(Self::RedisDatabase(number));
        }
        let invalid = || {
            format!(
                "{text:?} cannot be erased; use table:NAME, queue:NAME, bucket:NAME, redis/DATABASE or kv:PREFIX*"
            )
        };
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

impl DataService {
    fn current_rows(&self) -> CurrentRows<'_> {
        CurrentRows(&self.node.store, Consistency::Linearizable)
    }

    pub(crate) async fn exists(&self, resource: &ErasedResource) -> Result<bool, DeletionError> {
        Ok(match resource {
            ErasedResource::Container(kind, name) => {
                ProtocolRows.names(&self.current_rows(), *kind).await?.iter().any(|(found, _)| found == name)
            }
            ErasedResource::RedisDatabase(number) => self.redis.has_keys(*number).await?,
            ErasedResource::Prefix(prefix) => self.has_keys(Span::with_prefix(prefix.as_bytes())).await?,
        })
    }

    async fn has_keys(&self, Span { start, end }: Span) -> Result<bool, StoreError> {
        let mut scan = RangeScan {
            start,
            end,
            at: ReadAt::Newest,
            direction: Direction::Forward,
            keys_only: true,
            limit: Some(1),
            token: None,
            resumes: true,
            hold: None,
        };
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

    /// The copies in the cluster that its definitions show.
    pub(crate) async fn copies(&self, resource: &ErasedResource) -> Result<Vec<String>, DeletionError> {
        let Some((kind, name)) = resource.container() else { return Ok(self.boundaries(resource)) };
        let rows = &self.current_rows();
        let hasher = self.node.store.names().hasher().await?;
        let mut copies = match kind {
            ContainerKind::Table => dynamodb::copies(rows, name).await?,
            ContainerKind::Queue => sqs::copies(rows, &hasher, name).await?,
            ContainerKind::Bucket => s3::copies(rows, &hasher, name).await?,
        };
        if copies.len() > MAX_COPIES {
            let more = copies.drain(MAX_COPIES..).count();
            copies.push(format!("{more} more"));
        }
        Ok(copies)
    }

    /// A range can begin at a key of a gRPC client. The keys of the other protocols have no names at such places.
    fn boundaries(&self, resource: &ErasedResource) -> Vec<String> {
        let ErasedResource::Prefix(prefix) = resource else { return Vec::new() };
        let catalog = self.node.store.groups().catalog();
        let is_inside = |start: &[u8]| start.starts_with(prefix.as_bytes()) && start.len() > prefix.len();
        let has_boundary = catalog.ranges().any(|range| is_inside(&range.span.start));
        let text = "the range boundaries, which had names of its keys; run `range merge`, and erase it again";
        Vec::from_iter(has_boundary.then(|| text.to_owned()))
    }

    /// Fails if the resource is protected.
    pub(crate) async fn check_erasable(&self, resource: &ErasedResource) -> Result<(), DeletionError> {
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
    }

    /// Idempotent. The protocols delete most rows afterwards, in the background.
    pub(crate) async fn delete(&self, resource: &ErasedResource) -> Result<Deletion, DeletionError> {
        self.check_erasable(resource).await?;
        for _ in 0..MAX_ATTEMPTS {
            let spans = match resource {
                ErasedResource::Container(kind, name) => self.delete_container(*kind, name).await?,
                ErasedResource::RedisDatabase(number) => {
                    self.redis.erase_database(*number).await?;
                    resource.fixed_keys()
                }
                ErasedResource::Prefix(prefix) => {
                    self.delete_keys(Span::with_prefix(prefix.as_bytes())).await?;
                    resource.fixed_keys()
                }
            };
            let at = self.node.store.kv().timestamp_for(&[Span::ALL]).await?;
            if !self.exists(resource).await? {
                return Ok(Deletion { at, spans });
            }
        }
        Err(DeletionError::Refused("clients still write to it; stop them, or revoke their grants".to_owned()))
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
