//! What a restore does to buckets. It never makes anything public.
//!
//! An existing bucket keeps its current access settings. Any other bucket gets a public access block, so that one
//! request can open it again with its earlier policy and ACLs.

use std::collections::BTreeMap;

use bytes::Bytes;
use elastickv_store::restore::{
    NamedSettings, Rename, RestoreContext, RestoreSelection, RowSource, SelectError, SelectResult,
};
use elastickv_store::{NameHasher, record};
use elastickv_sys::safety_rules::SafetyRule;
use elastickv_types::key_spaces::tag_of;
use elastickv_types::{Span, SpanSet};

use super::layout::{Tag, decode, definitions};
use super::shard::Version;
use super::{Bucket, BucketId, ObjectKey};
use crate::request::is_bucket_name;
use crate::settings::Setting;

const BUCKET: &str = "bucket";

fn spans(id: BucketId) -> SpanSet {
    id.prefixes().map(|prefix| Span::with_prefix(&prefix)).collect()
}

async fn find(source: &dyn RowSource, id: BucketId) -> SelectResult<Option<Bucket>> {
    let Some(value) = source.value(&id.definition_key()).await? else { return Ok(None) };
    let bucket: Bucket = decode(&value).map_err(|_| SelectError::Undecodable(BUCKET))?;
    Ok((!bucket.is_deleted).then_some(bucket))
}

/// A damaged definition must not prevent the restore of all data, so this skips it.
async fn buckets(source: &dyn RowSource) -> SelectResult<BTreeMap<String, Bucket>> {
    let rows = source.read(Span::with_prefix(&definitions())).await?;
    let buckets = rows.values().filter_map(|row| decode::<Bucket>(&row.value).ok());
    let named = buckets.filter(|bucket| !bucket.is_deleted).map(|bucket| (bucket.name.clone(), bucket));
    // A definition can have thousands of lifecycle rules.
    Ok(elastickv_sys::task::in_place(|| named.collect()))
}

/// The name and the keys of each bucket.
pub async fn names(source: &dyn RowSource) -> SelectResult<Vec<(String, SpanSet)>> {
    Ok(buckets(source).await?.into_iter().map(|(name, bucket)| (name, spans(bucket.id))).collect())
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
        let mut selection = RestoreSelection::in_place(spans(source));
        replace(&mut selection, current.as_ref(), bucket);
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
    // The policy names the original, and the lifecycle rules could delete the objects at once.
    bucket =
        Bucket { id: target, name: new_name.to_owned(), created_ms: context.now_ms, policy: None, ..bucket };
    bucket.documents.remove(&Setting::Lifecycle);
    bucket.block_public_access();
    selection.put(target.definition_key(), record::encode(&bucket));
    selection
        .effects
        .push(format!("bucket {new_name} is created without public access, a policy or lifecycle rules"));
    Ok(selection)
}

/// Adjusts a restore of all data.
pub async fn adjust_all(context: &RestoreContext<'_>, selection: &mut RestoreSelection) -> SelectResult<()> {
    let mut current = buckets(context.cluster).await?;
    for (name, bucket) in buckets(context.backup).await? {
        replace(selection, current.remove(&name).as_ref(), bucket);
    }
    for (name, bucket) in current {
        selection.report(&format!("bucket {name}"), Some(settings(&bucket)), None);
    }
    Ok(())
}

fn replace(selection: &mut RestoreSelection, current: Option<&Bucket>, mut bucket: Bucket) {
    let subject = format!("bucket {}", bucket.name);
    selection.report(&subject, current.map(settings), Some(settings(&bucket)));
    let in_backup = record::encode(&bucket);
    let effect = match current {
        _ if SafetyRule::RestoredAccess.is_disabled() => "",
        Some(current) => {
            let was_opened = current.may_publish_more_than(&bucket);
            bucket.policy.clone_from(&current.policy);
            bucket.is_listable = current.is_listable;
            for setting in Setting::ACCESS {
                bucket.documents.remove(&setting);
                bucket.documents.extend(current.documents.get(&setting).map(|kept| (setting, kept.clone())));
            }
            selection.keeps_access.insert(&Span::with_prefix(&bucket.id.shards_prefix()));
            if was_opened {
                bucket.block_public_access();
                "gets a public access block, because its current policy or ACL could publish objects that were private"
            } else {
                "keeps its current policy, ACL, CORS rules and public access block; those in the backup differ"
            }
        }
        None => {
            bucket.block_public_access();
            "gets a public access block; delete the block if the bucket or its objects should be public"
        }
    };
    let restored = record::encode(&bucket);
    if restored != in_backup {
        selection.effects.push(format!("{subject} {effect}"));
    }
    selection.put(bucket.id.definition_key(), restored);
}

fn settings(bucket: &Bucket) -> NamedSettings {
    let documents = bucket.documents.iter().filter(|(setting, _)| !Setting::ACCESS.contains(setting));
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
