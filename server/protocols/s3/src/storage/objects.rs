//! The commands for single objects.
//!
//! A conditional write checks its condition in the transaction that publishes the object. It is therefore an atomic
//! compare-and-swap, however long the upload took.

use bytes::Bytes;
use elastickv_store::Transaction;
use elastickv_sys::safety_rules::SafetyRule;
use serde::{Deserialize, Serialize};

use super::layout::{BucketId, Id, ObjectKey, ShardId, Tag, get};
use super::outbox::BacklogId;
use super::shard::{
    BucketUsage, Content, ExpiryRules, Object, Part, Shard, Version, VersionId, VersionState,
};
use super::uploads::Upload;
use super::{LeaderCommand, Versioning, garbage};
use crate::error::{Code, Error, Result};
use crate::events::{EventOrigin, ObjectEvent};
use crate::settings::{EventKind, Expiration, LifecycleRule, Retention};

/// The conditions of a write or a deletion.
#[derive(Clone, Default, derive_more::Debug, Serialize, Deserialize)]
#[debug("Condition")]
pub struct Condition {
    pub if_match: Option<String>,
    pub if_absent: bool,
    /// The conditions also apply to an old version that the write would replace, because versioning is suspended.
    pub protects_null_version: bool,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct GetObject {
    pub object: ObjectKey,
    pub version: Option<VersionId>,
    pub with_content: bool,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct FoundObject {
    /// The id of the content.
    pub id: Id,
    /// `None` if the bucket has never had versioning.
    pub version: Option<VersionId>,
    pub modified_ms: u64,
    pub object: Object,
    pub content: Option<Content>,
    /// `None` if the request has named a version.
    pub expiration: Option<Expiration>,
}

/// Publishes an object. Returns it without its content and its headers, and the backlog of its event.
#[derive(Debug, Serialize, Deserialize)]
pub struct PutObject {
    pub key: ObjectKey,
    pub object: Object,
    pub content: NewContent,
    pub condition: Condition,
    pub grace_ms: u64,
    pub event: EventKind,
    pub origin: EventOrigin,
}

#[derive(derive_more::Debug, Serialize, Deserialize)]
pub enum NewContent {
    #[debug("Inline")]
    Inline(Id, Bytes),
    Blob(Part),
    /// Completes a multipart upload.
    #[debug("Upload")]
    Upload(Id, Vec<Part>),
}

/// Each deletion has its own result.
#[derive(Debug, Serialize, Deserialize)]
pub struct DeleteObjects {
    pub bucket: BucketId,
    pub deletions: Vec<Deletion>,
    /// The id of new delete markers.
    pub marker: Id,
    pub grace_ms: u64,
    /// In a bucket that has reached its quota, a key gets a marker only if that hides an object.
    pub is_bucket_full: bool,
    pub origin: EventOrigin,
}

#[derive(Clone, derive_more::Debug, Serialize, Deserialize)]
#[debug("Deletion")]
pub struct Deletion {
    pub key: String,
    pub version: Option<VersionId>,
    pub if_match: Option<String>,
    pub bypasses_governance: bool,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Deleted {
    /// The delete marker that was added or removed.
    pub marker: Option<VersionId>,
    /// Set if the deletion has an event.
    pub backlog: Option<BacklogId>,
}

/// Returns the version that it has changed.
#[derive(Debug, Serialize, Deserialize)]
pub struct ChangeObject(pub ObjectKey, pub Option<VersionId>, pub ObjectChange);

#[derive(derive_more::Debug, Serialize, Deserialize)]
pub enum ObjectChange {
    #[debug("Tags")]
    Tags(Vec<(String, String)>),
    Public(bool),
    Retention {
        new: Option<Retention>,
        bypasses_governance: bool,
    },
    LegalHold(bool),
}

/// Whether an ETag is in the list of a conditional header.
pub fn matches_etag(list: &str, object: &Object) -> bool {
    let etag = object.etag.to_etag();
    list.split(',')
        .map(|item| item.trim().trim_start_matches("W/").trim_matches('"'))
        .any(|item| item == "*" || item == etag)
}

impl Condition {
    /// A delete marker counts as an absent object.
    pub(super) fn check(&self, current: Option<&Version>) -> Result<()> {
        match (current.and_then(|version| version.object.as_ref()), &self.if_match) {
            (Some(_), _) if self.if_absent => {
                Err(Code::PreconditionFailed.detail("Condition", "If-None-Match"))
            }
            (Some(object), Some(list)) if !matches_etag(list, object) => {
                Err(Code::PreconditionFailed.detail("Condition", "If-Match"))
            }
            (None, Some(_)) => Err(Code::NoSuchKey.into()),
            _ => Ok(()),
        }
    }
}

impl Shard<'_> {
    pub(super) fn shown_id(&self, version: &Version) -> Option<VersionId> {
        (self.settings.versioning != Versioning::Off).then(|| version.version_id())
    }

    /// Like [`Self::find`], with the errors for a missing version and for a delete marker.
    fn find_object(&self, key: &str, wanted: Option<VersionId>) -> Result<(Version, VersionState)> {
        match (self.find(key, wanted)?, wanted) {
            (None, None) => Err(Code::NoSuchKey.into()),
            (None, Some(id)) => Err(Code::NoSuchVersion.detail("VersionId", id)),
            (Some((marker, _)), _) if marker.object.is_none() => {
                let error = match wanted {
                    None => Code::NoSuchKey.into(),
                    Some(_) => Code::MethodNotAllowed
                        .detail("ResourceType", "DeleteMarker")
                        .header("allow", "DELETE"),
                };
                Err(error.header("x-amz-delete-marker", true).header("x-amz-version-id", marker.version_id()))
            }
            (Some(found), _) => Ok(found),
        }
    }

    fn describe(&self, version: Version, content: Option<Content>) -> Result<FoundObject> {
        let Version { id, modified_ms, .. } = version;
        let shown_id = self.shown_id(&version);
        let object = version.object.ok_or(Code::InternalError)?;
        Ok(FoundObject { id, version: shown_id, modified_ms, object, content, expiration: None })
    }

    fn describe_current(&self, key: &str, version: Version, content: Option<Content>) -> Result<FoundObject> {
        let mut found = self.describe(version, content)?;
        if self.settings.has_expiry_rules {
            let ExpiryRules { rules } =
                get(self.rows, &self.id.key(Tag::ExpiryRules, &[]))?.ok_or(Code::InternalError)?;
            found.expiration = LifecycleRule::first_expiration(&rules, key, &found.object, found.modified_ms);
        }
        Ok(found)
    }
}

impl LeaderCommand<Error> for GetObject {
    const NAME: &'static str = "get-object";
    type Output = FoundObject;

    fn home(&self) -> Bytes {
        self.object.shard().partition()
    }

    fn run(self, rows: &Transaction) -> Result<FoundObject> {
        let shard = Shard::open(rows, self.object.shard())?;
        let (version, _) = shard.find_object(&self.object.key, self.version)?;
        let content = self.with_content.then(|| shard.content(&version)).transpose()?;
        match self.version {
            None => shard.describe_current(&self.object.key, version, content),
            Some(_) => shard.describe(version, content),
        }
    }
}

impl LeaderCommand<Error> for PutObject {
    const NAME: &'static str = "put-object";
    type Output = (FoundObject, Option<BacklogId>);

    fn home(&self) -> Bytes {
        self.key.shard().partition()
    }

    fn run(mut self, rows: &Transaction) -> Result<Self::Output> {
        let shard = Shard::open_with_grace(rows, self.key.shard(), self.grace_ms)?;
        let key = &self.key.key;
        let (id, content) = match self.content {
            NewContent::Inline(id, bytes) => (id, Content::Inline(bytes)),
            NewContent::Blob(part) => {
                garbage::adopt(rows, shard.id, part.blob.id)?;
                (part.blob.id, Content::Parts(vec![part]))
            }
            NewContent::Upload(id, parts) => {
                Upload::find(&shard, key, id)?;
                Upload::end(rows, shard.id, key, id, &parts, self.grace_ms)?;
                (id, Content::Parts(parts))
            }
        };
        if !SafetyRule::ObjectConditions.is_disabled() {
            self.condition.check(shard.current(key)?.as_ref())?;
        }
        if self.condition.protects_null_version && shard.settings.versioning == Versioning::Suspended {
            let replaced = shard.find(key, Some(VersionId::Null))?;
            self.condition.check(replaced.as_ref().map(|(version, _)| version))?;
        }
        let lock = &mut self.object.attributes.lock;
        if lock.is_set() {
            shard.settings.require_object_lock()?;
        }
        let default =
            shard.settings.default_retention.map(|default| default.starting_at(rows.ttl_start_ms()));
        lock.retention = lock.retention.or(default);
        let version = shard.push(key, id, Some((self.object, content)))?;
        let mut found = shard.describe_current(key, version, None)?;
        // The reply to a write shows only these.
        found.object.attributes.headers.retain(|(name, _)| name.starts_with("x-amz-server-side-encryption"));
        let backlog = shard.record_event(&ObjectEvent {
            kind: self.event,
            key,
            version: found.version,
            created: Some(&found.object),
            origin: Some(&self.origin),
        })?;
        Ok((found, backlog))
    }
}

impl DeleteObjects {
    fn shard_of(&self, deletion: &Deletion) -> ShardId {
        ObjectKey { bucket: self.bucket, key: deletion.key.clone() }.shard()
    }

    fn delete(&self, shard: &Shard<'_>, deletion: &Deletion) -> Result<Deleted> {
        let Deletion { key, version, if_match, .. } = deletion;
        let found = shard.find(key, *version)?;
        let condition = Condition { if_match: if_match.clone(), ..Condition::default() };
        condition.check(found.as_ref().map(|(version, _)| version))?;
        let has_object = found.as_ref().is_some_and(|(found, _)| found.object.is_some());
        let change = match (version, found) {
            (None, _) if self.is_bucket_full && !has_object => None,
            (None, found) => match shard.delete(key, self.marker)? {
                Some(marker) => Some((EventKind::DeleteMarker, marker)),
                None => found.map(|(found, _)| (EventKind::Delete, found)),
            },
            (Some(_), None) => None,
            (Some(_), Some((found, state))) => {
                shard.remove(key, &found, state)?;
                Some((EventKind::Delete, found))
            }
        };
        let Some((kind, changed)) = change else { return Ok(Deleted { marker: None, backlog: None }) };
        let version = shard.shown_id(&changed);
        let backlog = shard.record_event(&ObjectEvent {
            kind,
            key,
            version,
            created: None,
            origin: Some(&self.origin),
        })?;
        Ok(Deleted { marker: version.filter(|_| changed.object.is_none()), backlog })
    }
}

impl LeaderCommand<Error> for DeleteObjects {
    const NAME: &'static str = "delete-objects";
    type Output = Vec<Result<Deleted>>;

    fn home(&self) -> Bytes {
        self.deletions.first().map_or(self.bucket.shard(0), |first| self.shard_of(first)).partition()
    }

    fn run(self, rows: &Transaction) -> Result<Self::Output> {
        let delete = |deletion: &Deletion| {
            let mut shard = Shard::open_with_grace(rows, self.shard_of(deletion), self.grace_ms)?;
            shard.bypasses_governance = deletion.bypasses_governance;
            Ok(rows.savepoint(|| self.delete(&shard, deletion)))
        };
        self.deletions.iter().map(delete).collect()
    }
}

impl LeaderCommand<Error> for ChangeObject {
    const NAME: &'static str = "change-object";
    type Output = Option<VersionId>;

    fn home(&self) -> Bytes {
        self.0.shard().partition()
    }

    fn run(self, rows: &Transaction) -> Result<Self::Output> {
        let Self(object, wanted, change) = self;
        let shard = Shard::open(rows, object.shard())?;
        let (mut version, state) = shard.find_object(&object.key, wanted)?;
        let attributes = &mut version.object.as_mut().ok_or(Code::InternalError)?.attributes;
        match change {
            ObjectChange::Tags(tags) => attributes.tags = tags,
            ObjectChange::Public(is_public) => {
                let public_versions = i64::from(is_public) - i64::from(attributes.is_public);
                BucketUsage { public_versions, ..BucketUsage::default() }.add_to(rows, shard.id)?;
                attributes.is_public = is_public;
            }
            ObjectChange::Retention { new, bypasses_governance } => {
                shard.settings.require_object_lock()?;
                attributes.lock.set_retention(new, rows.wall_ms(), bypasses_governance)?;
            }
            ObjectChange::LegalHold(is_on) => {
                shard.settings.require_object_lock()?;
                attributes.lock.legal_hold = Some(is_on);
            }
        }
        shard.save(&object.key, &version, state)?;
        Ok(shard.shown_id(&version))
    }
}
