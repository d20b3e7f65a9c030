//! Finds the resources that have a quota, and their keys.

use std::collections::{BTreeMap, BTreeSet};

use elastickv_access::{REDIS_CODE_RESOURCE, SharingRules, redis_databases};
use elastickv_backup::{ContainerKind, RowFormats};
use elastickv_store::{Consistency, Store, StoreError};
use elastickv_types::key_spaces::{
    DYNAMODB_DATASETS, REDIS_CODE, REDIS_KEYS, RESERVED_PREFIX, S3_SHARDS, SQS_SHARDS,
};
use elastickv_types::{Span, SpanSet};

use crate::current_rows::{CurrentRows, store_error};
use crate::row_formats::ProtocolRows;

pub(super) struct LimitedResource {
    pub id: String,
    pub limit: u64,
    pub spans: SpanSet,
}

/// The name and the keys of each table, queue or bucket. The newest ones may be missing.
pub(crate) async fn containers(
    store: &Store,
    kind: ContainerKind,
) -> Result<Vec<(String, SpanSet)>, StoreError> {
    // Stale reads let idle groups stay idle.
    let rows = &CurrentRows(store, Consistency::Stale);
    ProtocolRows.names_with_copies(rows, kind).await.map_err(store_error)
}

#[derive(Default)]
pub(super) struct Listing {
    pub limited: BTreeMap<String, LimitedResource>,
    /// The keys that a new resource with a quota could get.
    pub unlisted: SpanSet,
}

pub(super) async fn with_quota(store: &Store, rules: &SharingRules) -> Result<Listing, StoreError> {
    if rules.quotas.is_empty() {
        return Ok(Listing::default());
    }
    let mut all = vec![(REDIS_CODE_RESOURCE.to_owned(), SpanSet::from(Span::with_prefix(REDIS_CODE)))];
    for (number, resource) in redis_databases() {
        all.push((resource, SpanSet::from(Span::with_prefix(&[REDIS_KEYS, &[number]].concat()))));
    }
    for (resource, prefix) in rules.key_prefixes() {
        let keys = SpanSet::from(Span::with_prefix(prefix.as_bytes()));
        all.push((resource.to_owned(), keys.without(&Span::with_prefix(RESERVED_PREFIX).into())));
    }
    let mut unlisted = SpanSet::default();
    let kinds = [
        (ContainerKind::Bucket, S3_SHARDS),
        (ContainerKind::Queue, SQS_SHARDS),
        (ContainerKind::Table, DYNAMODB_DATASETS),
    ];
    for (kind, key_space) in kinds {
        if rules.quotas.keys().any(|text| text.starts_with(&format!("{kind}:"))) {
            let found = containers(store, kind).await?;
            let listed = SpanSet::from_iter(found.iter().flat_map(|(_, spans)| spans.iter().cloned()));
            unlisted = unlisted.union(&SpanSet::from(Span::with_prefix(key_space)).without(&listed));
            all.extend(found.into_iter().map(|(name, spans)| (format!("{kind}:{name}"), spans)));
        }
    }
    let hasher = store.names().hasher().await?;
    let limited = all.into_iter().filter_map(|(resource, spans)| {
        let (_, limit) = rules.quota_of(&resource)?;
        let id = resource
            .split_once(':')
            .map_or_else(|| resource.clone(), |(kind, name)| hasher.conceal(kind, name));
        Some((resource, LimitedResource { id, limit, spans }))
    });
    Ok(Listing { limited: elastickv_sys::task::in_place(|| limited.collect()), unlisted })
}

/// The quotas in `new` that give a resource with data its first limit, or a lower one. If the data cannot be read, each
/// new or lower quota counts.
pub(crate) async fn tighter_quotas(
    store: &Store,
    old: &SharingRules,
    new: &SharingRules,
) -> BTreeSet<String> {
    if old.quotas == new.quotas {
        return BTreeSet::new();
    }
    tighter_for_data(store, old, new).await.unwrap_or_else(|_| {
        let tighter = new.quotas.iter().filter(|(quota, limit)| is_tighter(old, quota, **limit));
        tighter.map(|(quota, _)| quota.clone()).collect()
    })
}

fn is_tighter(old: &SharingRules, resource: &str, limit: u64) -> bool {
    old.quota_of(resource).is_none_or(|(_, old_limit)| limit < old_limit)
}

async fn tighter_for_data(
    store: &Store,
    old: &SharingRules,
    new: &SharingRules,
) -> Result<BTreeSet<String>, StoreError> {
    let mut tighter = BTreeSet::new();
    for (resource, LimitedResource { spans, .. }) in with_quota(store, new).await?.limited {
        if let Some((quota, limit)) = new.quota_of(&resource)
            && is_tighter(old, &resource, limit)
            && !tighter.contains(quota)
            && CurrentRows(store, Consistency::Linearizable).has_any(&spans).await?
        {
            tighter.insert(quota.to_owned());
        }
    }
    Ok(tighter)
}
