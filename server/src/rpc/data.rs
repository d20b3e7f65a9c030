//! `Data`: the entries and the hot keys of all protocols, for operators.

use std::collections::HashMap;
use std::time::Duration;

use bytes::Bytes;
use elastickv_access::{Action, Permissions, Resource, ResourceKind};
use elastickv_proto::v1::data_server::Data;
use elastickv_proto::v1::{self, Protocol};
use elastickv_ranges::statistics::Load;
use elastickv_sqs::Administration;
use elastickv_store::{EntryError, EntryName, EntryQuery, ErrorKind, ListedEntry, MAX_ACCESS_KEY_BYTES};
use elastickv_types::ErrorReason;
use elastickv_types::key_spaces::{DYNAMODB_DATASETS, REDIS_KEYS, RESERVED_PREFIX, S3_SHARDS, SQS_SHARDS};
use futures_util::{StreamExt, future, stream};
use tokio::time::{Instant, timeout_at};
use tonic::{Code, Request, Response, Status};

use super::range_names::RangeNames;
use super::ranges::check_may_see;
use super::{RpcResult, wire};
use crate::error_response::ErrorResponse;
use crate::listener::Caller;
use crate::protocols::DataService;

const MAX_PAGE_ENTRIES: usize = 1000;
const MAX_HOT_KEYS: usize = 100;
const MAX_START_BYTES: usize = 256;
const CONCURRENT_NAMES: usize = 16;
/// The names of most keys are in rows. A group that is down must not delay the answer for longer than this.
const NAMING_TIME: Duration = Duration::from_secs(1);

pub(super) fn refusal(caller: &Caller) -> impl Fn(EntryError) -> Status {
    move |error| {
        Status::from(match error {
            EntryError::NotFound(what) => ErrorResponse::new(
                Code::NotFound,
                ErrorReason::UnknownEntry,
                format!("the {what} does not exist"),
            ),
            EntryError::Failed(kind, message) => match kind {
                ErrorKind::Denied => {
                    ErrorResponse::not_permitted(&caller.actor, message).with("needs", "a grant")
                }
                ErrorKind::Invalid => ErrorResponse::bad_request(ErrorReason::InvalidEntry, message),
                ErrorKind::Damaged => ErrorResponse::new(Code::Internal, ErrorReason::Fault, message),
                _ => ErrorResponse::new(Code::Unavailable, ErrorReason::NotReady, message),
            },
        })
    }
}

fn wrong_protocol() -> EntryError {
    EntryError::Failed(ErrorKind::Invalid, "the protocol must be Redis, DynamoDB or S3".to_owned())
}

fn load(Load { reads, writes }: Load) -> Option<v1::Load> {
    Some(v1::Load { reads, writes })
}

fn shortened(key: &Bytes, limit: usize) -> Bytes {
    key.slice(..key.len().min(limit))
}

impl DataService {
    /// `None` if the caller may not read this row.
    async fn name_of(&self, permissions: &Permissions, row: &Bytes) -> Option<(Protocol, EntryName)> {
        Some(match row.get(..RESERVED_PREFIX.len() + 1).unwrap_or_default() {
            REDIS_KEYS => (Protocol::Redis, self.redis.name_of(permissions, row).await?),
            DYNAMODB_DATASETS => (Protocol::Dynamodb, self.dynamodb.name_of(permissions, row).await?),
            SQS_SHARDS => {
                let queues = Administration { service: &self.sqs, permissions, author: None };
                (Protocol::Sqs, queues.name_of(row).await?)
            }
            S3_SHARDS => (Protocol::S3, self.s3.name_of(permissions, row).await?),
            _ => {
                permissions.check(Action::Read, Resource::named(ResourceKind::Kv, row)).ok()?;
                (Protocol::Kv, EntryName { container: String::new(), name: Some(row.clone()) })
            }
        })
    }
}

impl DataService {
    pub(super) fn note_read(&self, caller: &Caller, kind: ResourceKind, name: &[u8]) {
        if let Some(marks) = self.node.store.access().marks() {
            marks.note(&caller.actor, Action::Read, Resource::named(kind, name));
        }
    }
}

impl Data for DataService {
    async fn list_entries(
        &self,
        request: Request<v1::ListEntriesRequest>,
    ) -> RpcResult<v1::ListEntriesResponse> {
        let (caller, request) = Caller::with_message(request);
        let (permissions, protocol) = (caller.actor.permissions(), request.protocol());
        let limit = wire::limit(request.limit).unwrap_or(MAX_PAGE_ENTRIES).min(MAX_PAGE_ENTRIES);
        // The name of an item is its key.
        if protocol == Protocol::Dynamodb {
            self.note_read(&caller, ResourceKind::Table, request.container.as_bytes());
        }
        let query =
            EntryQuery { container: request.container, filter: request.filter, after: request.after, limit };
        let page = match protocol {
            Protocol::Redis => self.redis.list_entries(permissions, query).await,
            Protocol::Dynamodb => self.dynamodb.list_entries(permissions, query).await,
            Protocol::S3 => self.s3.list_entries(permissions, query).await,
            _ => Err(wrong_protocol()),
        };
        let page = page.map_err(refusal(&caller))?;
        let entry = |ListedEntry { name, kind, bytes, modified_ms }| v1::ListedEntry {
            name,
            kind,
            bytes,
            modified_ms,
        };
        let entries = page.entries.into_iter().map(entry).collect();
        Ok(Response::new(v1::ListEntriesResponse { entries, next: page.next }))
    }

    async fn get_entry(&self, request: Request<v1::GetEntryRequest>) -> RpcResult<v1::GetEntryResponse> {
        let (caller, request) = Caller::with_message(request);
        let (permissions, container, name) = (caller.actor.permissions(), &request.container, &request.name);
        let content = match request.protocol() {
            Protocol::Redis => self.redis.read_entry(permissions, container, name).await,
            Protocol::Dynamodb => self.dynamodb.read_entry(permissions, container, name).await,
            Protocol::S3 => self.s3.read_entry(permissions, container, name).await,
            _ => Err(wrong_protocol()),
        };
        let content = content.map_err(refusal(&caller))?;
        match request.protocol() {
            Protocol::Redis => {
                self.note_read(&caller, ResourceKind::Redis(container.parse().ok().or(Some(0))), name)
            }
            Protocol::Dynamodb => self.note_read(&caller, ResourceKind::Table, container.as_bytes()),
            _ => self.note_read(&caller, ResourceKind::Bucket, &[container.as_bytes(), b"/", name].concat()),
        }
        let fields = content.fields.into_iter().map(|(name, value)| v1::EntryField { name, value }).collect();
        Ok(Response::new(v1::GetEntryResponse {
            kind: content.kind,
            fields,
            is_truncated: content.is_truncated,
        }))
    }

    async fn get_hot_keys(
        &self,
        request: Request<v1::GetHotKeysRequest>,
    ) -> RpcResult<v1::GetHotKeysResponse> {
        let (caller, request) = Caller::with_message(request);
        let cluster = self.node.balancer.cluster_load().await;
        let catalog = &self.node.store.groups().catalog();
        let (permissions, deadline) = (caller.actor.permissions(), Instant::now() + NAMING_TIME);
        let named = stream::iter(cluster.keys).map(|(row, rates)| async move {
            let (protocol, entry) = timeout_at(deadline, self.name_of(permissions, &row)).await.ok()??;
            Some(v1::HotKey {
                protocol: protocol.into(),
                container: entry.container,
                name: entry.name.map(|name| shortened(&name, MAX_ACCESS_KEY_BYTES)),
                range_id: catalog.range_of(&row).id.get(),
                load: load(rates),
            })
        });
        let limit = wire::limit(request.limit).unwrap_or(MAX_HOT_KEYS).min(MAX_HOT_KEYS);
        let keys = named.buffered(CONCURRENT_NAMES).filter_map(future::ready).take(limit).collect().await;
        let lacks_keys = Instant::now() >= deadline;
        let may_see = check_may_see(&caller, catalog).is_ok();
        let busy: HashMap<_, _> = cluster.ranges.into_iter().filter(|_| may_see).collect();
        let names = if busy.is_empty() {
            None
        } else {
            Some(RangeNames::load(&self.node.store, &caller.actor).await)
        };
        let ranges = catalog.ranges().filter_map(|range| {
            let rates = *busy.get(&range.id)?;
            Some(v1::RangeLoad {
                range_id: range.id.get(),
                contents: names.as_ref()?.describe(range.span.clone()),
                start: shortened(&range.span.start, MAX_START_BYTES),
                load: load(rates),
            })
        });
        let silent_members = cluster.silent_members.iter().map(ToString::to_string).collect();
        Ok(Response::new(v1::GetHotKeysResponse {
            keys,
            ranges: ranges.collect(),
            silent_members,
            lacks_keys,
        }))
    }
}
