//! What a restore does to buckets. It never makes anything public.
//!
//! An existing bucket keeps its current access settings. Any other bucket gets a public access block, so that one
//! request can open it again with its earlier policy and ACLs.
//!
//! A restore never changes an existing bucket with object lock.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use elastickv_store::restore::{
    NamedSettings, Rename, RestoreContext, RestoreSelection, RowSource, SelectError, SelectResult,
};
use elastickv_store::{NameHasher, record};
use elastickv_sys::safety_rules::SafetyRule;
use elastickv_types::key_spaces::{S3_SHARDS, partition_of, tag_of};
use elastickv_types::{Span, SpanSet};

use super::layout::{Tag, decode, definitions};
use super::shard::Version;
use super::{Bucket, BucketId, ObjectKey};
use crate::request::is_bucket_name;
use crate::settings::Setting;

const BUCKET: &str = "bucket";
const USE_NEW_CLUSTER: &str = "restore this backup into a new cluster";

/// Events reveal the names of objects, so notifications count as an access setting.
fn kept_settings() -> impl Iterator<Item = Setting> {
    Setting::ACCESS.into_iter().chain([Setting::Notifications])
}

fn is_locked(bucket: &Bucket) -> bool {
    bucket.has_object_lock() && !SafetyRule::ObjectLock.is_disabled()
}

fn outboxes(id: BucketId) -> SpanSet {
    id.shards().map(|shard| Span::with_prefix(&shard.key(Tag::Outbox, &[]))).collect()
}

fn spans(id: BucketId) -> SpanSet {
    id.prefixes().map(|prefix| Span::with_prefix(&prefix)).collect()
}

async fn find(source: &dyn RowSource, id: BucketId) -> SelectResult<Option<Bucket>> {
    let Some(value) = source.value(&id.definition_key()).await? else { return Ok(None) };
    let bucket: Bucket = decode(&value).map_err(|_| SelectError::Undecodable(BUCKET))?;
    // A forged backup must not redirect the restore to another bucket.
    Ok((!bucket.is_deleted).then_some(Bucket { id, ..bucket }))
}

/// A damaged definition must not prevent the restore of all data, so this skips it. After the restore of a forged backup,
/// several definitions can have the same name.
async fn buckets(source: &dyn RowSource) -> SelectResult<Vec<Bucket>> {
    let rows = source.read(Span::with_prefix(&definitions())).await?;
    let buckets = rows.iter().filter_map(|(key, row)| {
        decode::<Bucket>(&row.value)
            .ok()
            .filter(|bucket| !bucket.is_deleted && bucket.id.definition_key() == key)
    });
    // A definition can have thousands of lifecycle rules.
    let mut buckets: Vec<_> = elastickv_sys::task::in_place(|| buckets.collect());
    buckets.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(buckets)
}

/// The name and the keys of each bucket.
pub async fn names(source: &dyn RowSource) -> SelectResult<Vec<(String, SpanSet)>> {
    Ok(buckets(source).await?.into_iter().map(|bucket| (bucket.name, spans(bucket.id))).collect())
}

/// The keys that a bucket has or had, with its definition.
pub fn keys_of(hasher: &NameHasher, name: &str) -> SpanSet {
    let id = BucketId::new(|name| hasher.hash(name), name);
    spans(id).union(&Span::of_key(&id.definition_key()).into())
}

/// The queues that have received the events of a bucket.
pub async fn copies(source: &dyn RowSource, hasher: &NameHasher, name: &str) -> SelectResult<Vec<String>> {
    let bucket = find(source, BucketId::new(|name| hasher.hash(name), name)).await?;
    let rules = bucket.as_ref().map_or(Ok(Vec::new()), Bucket::notification_rules);
    let rules = rules.map_err(|_| SelectError::Undecodable(BUCKET))?;
    let queues = BTreeSet::from_iter(rules.into_iter().map(|rule| rule.queue));
    Ok(queues
        .iter()
        .map(|queue| format!("queue:{queue}, whose events have the names of its objects"))
        .collect())
}

/// Such a row has only numbers. A new bucket with the same name may keep it.
pub fn is_counter(key: &[u8]) -> bool {
    let in_partition = key.strip_prefix(partition_of(key)).unwrap_or_default();
    key.starts_with(S3_SHARDS)
        && [[Tag::Usage as u8], [Tag::Outbox as u8]].iter().any(|tag| tag == in_partition)
}

pub async fn select(
    context: &RestoreContext<'_>,
    name: &str,
    new_name: Option<&str>,
) -> SelectResult<RestoreSelection> {
    let [source, target] =
        [name, new_name.unwrap_or(name)].map(|name| BucketId::new(|name| context.hasher.hash(name), name));
    let mut bucket = find(context.backup, source).await?.ok_or(SelectError::Missing(BUCKET))?;
    let current = find(context.cluster, target).await?;
    let Some(new_name) = new_name else {
        if current.as_ref().is_some_and(is_locked) {
            return Err(SelectError::Locked("restore it under another name with --as"));
        }
        let mut selection = RestoreSelection::in_place(spans(source));
        selection.leave_alone(&outboxes(source));
        if current.is_none() {
            stop_notifications(&mut selection, &mut bucket)?;
        }
        replace(&mut selection, current.as_ref(), bucket)?;
        return Ok(selection);
    };
    if current.is_some() {
        return Err(SelectError::Exists(BUCKET));
    }
    if !is_bucket_name(new_name) {
        return Err(SelectError::InvalidName("use 3 to 63 lowercase letters, digits, dots and hyphens"));
    }
    let renames = source.prefixes().zip(target.prefixes()).map(|(from, to)| Rename { from, to });
    let mut selection = RestoreSelection::renaming(renames.collect());
    selection.leave_alone(&outboxes(source).union(&outboxes(target)));
    // The policy names the original, and the lifecycle rules could delete the objects at once.
    bucket =
        Bucket { id: target, name: new_name.to_owned(), created_ms: context.now_ms, policy: None, ..bucket };
    bucket.documents.remove(&Setting::Lifecycle);
    stop_notifications(&mut selection, &mut bucket)?;
    bucket.block_public_access();
    selection.put(target.definition_key(), record::encode(&bucket));
    selection.rows.extend(bucket.shard_rows().map_err(|_| SelectError::Undecodable(BUCKET))?);
    selection
        .effects
        .push(format!("bucket {new_name} is created without public access, a policy or lifecycle rules"));

    report_locks(&mut selection, &bucket);
    Ok(selection)
}

/// For a bucket that comes back without its queues. Their names may have other owners now.
fn stop_notifications(selection: &mut RestoreSelection, bucket: &mut Bucket) -> SelectResult<()> {
    if bucket.documents.remove(&Setting::Notifications).is_some() {
        bucket.events_author = None;
        selection.rows.extend(bucket.shard_rows().map_err(|_| SelectError::Undecodable(BUCKET))?);
        selection
            .effects
            .push(format!("bucket {} sends no notifications; configure them again", bucket.name));
    }
    Ok(())
}

fn report_locks(selection: &mut RestoreSelection, bucket: &Bucket) {
    if bucket.has_object_lock() {
        let effect = "gets object lock, so its locked versions cannot be deleted afterwards";
        selection.effects.push(format!("bucket {} {effect}", bucket.name));
    }
}

/// For a restore that replaces every row.
pub async fn check_unlocked(cluster: &dyn RowSource) -> SelectResult<()> {
    if buckets(cluster).await?.iter().any(is_locked) {
        Err(SelectError::Locked(USE_NEW_CLUSTER))
    } else {
        Ok(())
    }
}

/// Returns the keys of buckets that must stay usable, including their definitions.
fn locked_keys(context: &RestoreContext<'_>, buckets: &[Bucket]) -> SelectResult<SpanSet> {
    let mut prefixes = Vec::new();
    for Bucket { id, name, .. } in buckets {
        // With the secret of an unrelated cluster, no request could find the bucket.
        if *id != BucketId::new(|name| context.hasher.hash(name), name) {
            return Err(SelectError::Locked(USE_NEW_CLUSTER));
        }
        prefixes.extend(id.prefixes().chain([id.definition_key()]));
    }
    Ok(prefixes.iter().map(|prefix| Span::with_prefix(prefix)).collect())
}

/// Adjusts a restore of all data.
pub async fn adjust_all(context: &RestoreContext<'_>, selection: &mut RestoreSelection) -> SelectResult<()> {
    let (with_lock, others): (Vec<_>, Vec<_>) =
        buckets(context.cluster).await?.into_iter().partition(is_locked);
    let mut current = BTreeMap::from_iter(others.into_iter().map(|bucket| (bucket.name.clone(), bucket)));
    let locked = locked_keys(context, &with_lock)?;
    selection.leave_alone(&locked);
    for Bucket { name, .. } in with_lock {
        let effect = "is not restored, because it has object lock; use --bucket with --as for a copy";
        selection.effects.push(format!("bucket {name} {effect}"));
    }
    for bucket in buckets(context.backup).await? {
        if !locked.contains(&bucket.id.definition_key()) {
            replace(selection, current.remove(&bucket.name).as_ref(), bucket)?;
        }
    }
    for (name, bucket) in current {
        selection.report(&format!("bucket {name}"), Some(settings(&bucket)), None);
    }
    Ok(())
}

fn replace(
    selection: &mut RestoreSelection,
    current: Option<&Bucket>,
    mut bucket: Bucket,
) -> SelectResult<()> {
    let subject = format!("bucket {}", bucket.name);
    selection.report(&subject, current.map(settings), Some(settings(&bucket)));
    report_locks(selection, &bucket);
    let in_backup = bucket.clone();
    let effect = match current {
        _ if SafetyRule::RestoredAccess.is_disabled() => "",
        Some(current) => {
            let was_opened = current.may_publish_more_than(&bucket);
            bucket.policy.clone_from(&current.policy);
            bucket.is_listable = current.is_listable;
            bucket.events_author.clone_from(&current.events_author);
            for setting in kept_settings() {
                bucket.documents.remove(&setting);
                bucket.documents.extend(current.documents.get(&setting).map(|kept| (setting, kept.clone())));
            }
            selection.keeps_access.insert(&Span::with_prefix(&bucket.id.shards_prefix()));
            if was_opened {
                bucket.block_public_access();
                "gets a public access block, because its current policy or ACL could publish objects that were private"
            } else {
                "keeps its current policy, ACL, CORS rules, notifications and public access block; those in the backup differ"
            }
        }
        None => {
            bucket.block_public_access();
            "gets a public access block; delete the block if the bucket or its objects should be public"
        }
    };
    let restored = record::encode(&bucket);
    if restored != record::encode(&in_backup) {
        selection
            .rows
            .extend(bucket.changed_shard_rows(&in_backup).map_err(|_| SelectError::Undecodable(BUCKET))?);
        selection.effects.push(format!("{subject} {effect}"));
    }
    selection.put(bucket.id.definition_key(), restored);
    Ok(())
}

fn settings(bucket: &Bucket) -> NamedSettings {
    let documents =
        bucket.documents.iter().filter(|(setting, _)| kept_settings().all(|kept| kept != **setting));
    let documents =
        documents.map(|(setting, document)| (setting.root(), serde_json::json!(document).to_string()));
    let others = [("Versioning", format!("{:?}", bucket.versioning)), ("Region", bucket.region().to_owned())];
    documents.chain(others).map(|(name, value)| (name.to_owned(), value)).collect()
}

/// Whether a row of a shard is the current version of an object, and no delete marker.
pub fn is_entry(key: &[u8], value: &[u8]) -> bool {
    tag_of(key) == Some(Tag::Current as u8)
        && decode::<Version>(value).is_ok_and(|version| version.object.is_some())
}

/// If a restored row would make an object public, returns the row without that ACL.
pub fn made_private(key: &[u8], restored: &[u8], current: Option<&[u8]>) -> Option<Bytes> {
    tag_of(key).filter(|tag| [Tag::Current as u8, Tag::Noncurrent as u8].contains(tag))?;
    let public = |value| {
        let version: Version = decode(value).ok()?;
        version.object.as_ref()?.attributes.is_public.then_some(version)
    };
    let mut version =
        public(restored).filter(|old| current.and_then(public).is_none_or(|now| now.id != old.id))?;
    version.object.as_mut()?.attributes.is_public = false;
    Some(record::encode(&version))
}

/// The key of the row with the current version of an object.
pub fn object_row(hasher: &NameHasher, bucket: &str, key: &str) -> Bytes {
    let object = ObjectKey { bucket: BucketId::new(|name| hasher.hash(name), bucket), key: key.to_owned() };
    object.shard().named_key(Tag::Current, key, &[])
}

#[cfg(test)]
mod tests {
    use elastickv_store::Row;
    use elastickv_store::restore::RowMap;
    use futures_util::future::BoxFuture;

    use super::*;
    use crate::xml::element;

    struct Definitions(Vec<(BucketId, Bucket)>);

    impl RowSource for Definitions {
        fn read(&self, _: Span) -> BoxFuture<'_, SelectResult<RowMap>> {
            let row = |bucket| Row { value: record::encode(bucket), expire_at: None };
            let rows = self.0.iter().map(|(id, bucket)| (id.definition_key(), row(bucket))).collect();
            Box::pin(async { Ok(rows) })
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn forged_definitions_neither_hide_nor_replace_a_locked_bucket() {
        let hasher = NameHasher::new(b"secret");
        let id = BucketId::new(|name| hasher.hash(name), "vault");
        let last_id = BucketId::new(|_| [u8::MAX; 16], "");
        let unlocked = |id| Bucket { id, name: "vault".into(), ..Bucket::default() };
        let vault = Bucket { documents: [(Setting::ObjectLock, element("A"))].into(), ..unlocked(id) };
        let cluster = Definitions(vec![(id, vault), (last_id, unlocked(last_id))]);
        let backup = Definitions(vec![(id, unlocked(id)), (last_id, unlocked(id))]);
        let context = RestoreContext { backup: &backup, cluster: &cluster, hasher, seed: [0; 16], now_ms: 0 };
        let mut selection = RestoreSelection::in_place(SpanSet::all());
        adjust_all(&context, &mut selection).await.unwrap();
        assert!(selection.rows.is_empty() && selection.replaced.intersection(&spans(id)).is_empty());
        assert!(!selection.replaced.contains(&id.definition_key()));
        assert!(check_unlocked(&cluster).await.is_err());
    }
}
