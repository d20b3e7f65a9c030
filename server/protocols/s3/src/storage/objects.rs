//! The commands for single objects.
//!
//! A conditional write checks its condition in the transaction that publishes the object. It is therefore an atomic
//! compare-and-swap, however long the upload took.

use bytes::Bytes;
use elastickv_store::Transaction;
use elastickv_sys::safety_rules::SafetyRule;
use serde::{Deserialize, Serialize};

use super::layout::{BucketId, Id, ObjectKey, ShardId};
use super::shard::{BucketUsage, Content, Object, Part, Shard, Version, VersionId, VersionState};
use super::uploads::Upload;
use super::{LeaderCommand, Versioning, garbage};
use crate::error::{Code, Error, Result};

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
}

/// Publishes an object. Returns it without its content and its headers.
#[derive(Debug, Serialize, Deserialize)]
pub struct PutObject {
    pub key: ObjectKey,
    pub object: Object,
    pub content: NewContent,
    pub condition: Condition,
    pub grace_ms: u64,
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
}

#[derive(Clone, derive_more::Debug, Serialize, Deserialize)]
#[debug("Deletion")]
pub struct Deletion {
    pub key: String,
    pub version: Option<VersionId>,
    pub if_match: Option<String>,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Deleted {
    /// The delete marker that was added or removed.
    pub marker: Option<VersionId>,
}

/// Returns the version that it has changed.
#[derive(Debug, Serialize, Deserialize)]
pub struct ChangeObject(pub ObjectKey, pub Option<VersionId>, pub ObjectChange);

#[derive(derive_more::Debug, Serialize, Deserialize)]
pub enum ObjectChange {
    #[debug("Tags")]
    Tags(Vec<(String, String)>),
    Public(bool),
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
    fn shown_id(&self, version: &Version) -> Option<VersionId> {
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
        Ok(FoundObject { id, version: shown_id, modified_ms, object, content })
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
        shard.describe(version, content)
    }
}

impl LeaderCommand<Error> for PutObject {
    const NAME: &'static str = "put-object";
    type Output = FoundObject;

    fn home(&self) -> Bytes {
        self.key.shard().partition()
    }

    fn run(self, rows: &Transaction) -> Result<FoundObject> {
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
        let version = shard.push(key, id, Some((self.object, content)))?;
        let mut found = shard.describe(version, None)?;
        found.object.attributes.headers.clear();
        Ok(found)
    }
}

impl DeleteObjects {
    fn shard_of(&self, deletion: &Deletion) -> ShardId {
        ObjectKey { bucket: self.bucket, key: deletion.key.clone() }.shard()
    }

    fn delete(&self, shard: &Shard<'_>, deletion: &Deletion) -> Result<Deleted> {
        let Deletion { key, version, if_match } = deletion;
        let found = shard.find(key, *version)?;
        let condition = Condition { if_match: if_match.clone(), ..Condition::default() };
        condition.check(found.as_ref().map(|(version, _)| version))?;
        let has_object = found.as_ref().is_some_and(|(found, _)| found.object.is_some());
        let marker = match (version, found) {
            (None, _) if self.is_bucket_full && !has_object => None,
            (None, _) => shard.delete(key, self.marker)?,
            (Some(_), None) => None,
            (Some(_), Some((found, state))) => {
                shard.remove(key, &found, state)?;
                found.object.is_none().then_some(found)
            }
        };
        Ok(Deleted { marker: marker.map(|marker| marker.version_id()) })
    }
}

impl LeaderCommand<Error> for DeleteObjects {
    const NAME: &'static str = "delete-objects";
    type Output = Vec<Result<Deleted>>;

    fn home(&self) -> Bytes {
        self.deletions.first().map_or(self.bucket.shard(0), |first| self.shard_of(first)).partition()
    }

    fn run(self, rows: &Transaction) -> Result<Self::Output> {
        let delete = |deletion| {
            let shard = Shard::open_with_grace(rows, self.shard_of(deletion), self.grace_ms)?;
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
        }
        shard.save(&object.key, &version, state)?;
        Ok(shard.shown_id(&version))
    }
}
