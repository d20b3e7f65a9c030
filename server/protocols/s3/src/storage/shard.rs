//! The versions of the objects in one shard.
//!
//! A key has a stack of versions. The newest one is *current*, and the others are *noncurrent*. The two kinds have
//! separate rows, so a listing of objects does not step over old versions. A version is an object or a *delete marker*,
//! which makes the key look absent.
//!
//! | versioning | a write | a deletion without a version id |
//! |---|---|---|
//! | off | replaces the only version | removes the only version |
//! | enabled | adds a version with a unique id | adds a delete marker with a unique id |
//! | suspended | adds a version with the id `null` | adds a delete marker with the id `null` |
//!
//! The methods of [`Shard`] keep four invariants. A key with any version has a current version. A key has at most one
//! version `null`. A locked version is never deleted. And the counts in [`BucketUsage`] match the rows.

use std::fmt;
use std::str::FromStr;

use bytes::Bytes;
use elastickv_store::Transaction;
use serde::{Deserialize, Serialize};

use super::Versioning;
use super::garbage;
use super::layout::{Blob, Id, ShardId, Tag, first, get, put};
use crate::checksum::{Checksum, Checksums};
use crate::error::{Code, Error, Result};
use crate::settings::{DefaultRetention, LifecycleRule, VersionLock};

/// The part of a bucket's definition that each shard has a copy of.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct BucketSettings {
    pub generation: u64,
    pub revision: u64,
    pub versioning: Versioning,
    pub has_object_lock: bool,
    pub default_retention: Option<DefaultRetention>,
    pub requires_tls: bool,
    /// These two have rows of their own, because they can be large.
    pub has_expiry_rules: bool,
    pub has_notifications: bool,
}

/// The lifecycle rules that delete current versions. Each shard has a copy, for the header `x-amz-expiration`.
#[derive(Debug, Serialize, Deserialize)]
pub struct ExpiryRules {
    pub rules: Vec<LifecycleRule>,
}

/// The counts of a shard, or their sum.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct BucketUsage {
    /// The keys that a listing shows.
    pub objects: i64,
    /// All versions, including the current ones and delete markers.
    pub versions: i64,
    pub bytes: i64,
    /// The multipart uploads that are not completed.
    pub uploads: i64,
    pub upload_bytes: i64,
    /// The versions with the ACL `public-read`. If a restore withholds such ACLs, this is too high until the shard is empty.
    pub public_versions: i64,
}

#[derive(Clone, derive_more::Debug, Serialize, Deserialize)]
#[debug("Version({sequence})")]
pub struct Version {
    /// Higher than that of all older versions of the key.
    pub sequence: u64,
    /// The id of the content.
    #[serde(with = "serde_bytes")]
    pub id: Id,
    /// The version was written while versioning was off or suspended.
    pub is_null: bool,
    pub modified_ms: u64,
    /// When the version became noncurrent.
    pub replaced_ms: u64,
    /// `None` for a delete marker.
    pub object: Option<Object>,
}

#[derive(Clone, derive_more::Debug, Serialize, Deserialize)]
#[debug("Object({size} bytes)")]
pub struct Object {
    pub size: u64,
    pub etag: Checksum,
    pub checksum: Checksum,
    pub attributes: Attributes,
}

/// What a client stores beside the bytes of an object.
#[derive(Clone, Default, derive_more::Debug, Serialize, Deserialize)]
#[debug("Attributes")]
pub struct Attributes {
    /// A download returns these unchanged.
    pub headers: Vec<(String, Bytes)>,
    pub tags: Vec<(String, String)>,
    /// `None` means `STANDARD`.
    pub storage_class: Option<String>,
    pub is_public: bool,
    pub is_encrypted: bool,
    pub lock: VersionLock,
}

/// Points to the version with the id `null` while that version is noncurrent.
#[derive(Serialize, Deserialize)]
struct NullVersion {
    sequence: u64,
}

/// A row of its own, so that a listing does not read it.
#[derive(Serialize, Deserialize)]
struct ContentRecord {
    content: Content,
}

/// The bytes of a small object, or the parts of a large one.
#[derive(Clone, derive_more::Debug, Serialize, Deserialize)]
pub enum Content {
    #[debug("Inline")]
    Inline(Bytes),
    Parts(Vec<Part>),
}

/// A blob of an object. A large object from a single upload has one part.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Part {
    pub number: u16,
    pub blob: Blob,
    pub modified_ms: u64,
    pub checksums: Checksums,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum VersionId {
    Null,
    /// The sequence number, and some bytes of the id. A sequence number can be used again after a deletion.
    Unique(u64, u64),
}

/// Decides which row stores a version.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum VersionState {
    Current,
    Noncurrent,
}

#[derive(derive_more::Debug)]
#[debug("Shard({id:?})")]
pub struct Shard<'a> {
    pub rows: &'a Transaction,
    pub id: ShardId,
    pub settings: BucketSettings,
    /// How long the chunks of a deleted object are kept.
    grace_ms: u64,
    pub bypasses_governance: bool,
}

impl BucketSettings {
    pub fn require_object_lock(&self) -> Result<()> {
        if self.has_object_lock {
            Ok(())
        } else {
            Err(Code::InvalidRequest.with("Bucket is missing Object Lock Configuration"))
        }
    }
}

impl BucketUsage {
    pub fn plus(self, other: Self) -> Self {
        Self {
            objects: self.objects + other.objects,
            versions: self.versions + other.versions,
            bytes: self.bytes + other.bytes,
            uploads: self.uploads + other.uploads,
            upload_bytes: self.upload_bytes + other.upload_bytes,
            public_versions: self.public_versions + other.public_versions,
        }
    }

    /// An empty shard has no row for its counts.
    pub(super) fn of(rows: &Transaction, shard: ShardId) -> Result<Self> {
        Ok(get(rows, &shard.key(Tag::Usage, &[]))?.unwrap_or_default())
    }

    pub(super) fn add_to(self, rows: &Transaction, shard: ShardId) -> Result<()> {
        let mut sum = Self::of(rows, shard)?.plus(self);
        sum.public_versions = sum.public_versions.min(sum.versions);
        let key = shard.key(Tag::Usage, &[]);
        if sum == Self::default() { Ok(rows.delete(key)?) } else { put(rows, key, &sum) }
    }
}

impl Version {
    pub fn version_id(&self) -> VersionId {
        let random = u128::from_be_bytes(self.id) as u64;
        if self.is_null { VersionId::Null } else { VersionId::Unique(self.sequence, random) }
    }

    fn size(&self) -> i64 {
        self.object.as_ref().map_or(0, |object| object.size.cast_signed())
    }
}

/// The end of the key of a noncurrent version. Newer versions come first.
pub fn version_suffix(sequence: u64) -> [u8; 8] {
    (!sequence).to_be_bytes()
}

impl fmt::Display for VersionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Null => f.write_str("null"),
            Self::Unique(sequence, random) => write!(f, "{sequence:016x}{random:016x}"),
        }
    }
}

impl FromStr for VersionId {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self> {
        if text == "null" {
            return Ok(Self::Null);
        }
        match u128::from_str_radix(text, 16) {
            Ok(number) if text.len() == 32 => Ok(Self::Unique((number >> 64) as u64, number as u64)),
            _ => Err(Error::argument("versionId", text, "Invalid version id specified")),
        }
    }
}

impl<'a> Shard<'a> {
    /// Fails if the bucket does not exist.
    pub fn open(rows: &'a Transaction, id: ShardId) -> Result<Self> {
        let settings = get(rows, &id.key(Tag::Settings, &[]))?.ok_or(Code::NoSuchBucket)?;
        Ok(Self { rows, id, settings, grace_ms: 0, bypasses_governance: false })
    }

    /// For a command that may delete objects.
    pub fn open_with_grace(rows: &'a Transaction, id: ShardId, grace_ms: u64) -> Result<Self> {
        Ok(Self { grace_ms, ..Self::open(rows, id)? })
    }

    pub fn current(&self, key: &str) -> Result<Option<Version>> {
        get(self.rows, &self.id.named_key(Tag::Current, key, &[]))
    }

    /// Returns a version, by default the current one, and whether it is current.
    pub fn find(&self, key: &str, wanted: Option<VersionId>) -> Result<Option<(Version, VersionState)>> {
        let Some(current) = self.current(key)? else { return Ok(None) };
        if wanted.is_none_or(|id| id == current.version_id()) {
            return Ok(Some((current, VersionState::Current)));
        }
        let sequence = match wanted {
            Some(VersionId::Unique(sequence, _)) => sequence,
            _ => match get(self.rows, &self.id.named_key(Tag::NullVersion, key, &[]))? {
                Some(NullVersion { sequence }) => sequence,
                None => return Ok(None),
            },
        };
        let found: Option<Version> = get(self.rows, &self.noncurrent_key(key, sequence))?;
        Ok(found
            .filter(|found| Some(found.version_id()) == wanted)
            .map(|found| (found, VersionState::Noncurrent)))
    }

    pub fn content(&self, version: &Version) -> Result<Content> {
        let record = get::<ContentRecord>(self.rows, &self.id.key(Tag::Content, &[&version.id]))?;
        Ok(record.ok_or(Code::InternalError)?.content)
    }

    /// The newest version below the current one.
    pub fn previous(&self, key: &str, current: &Version) -> Result<Option<Version>> {
        let start = version_suffix(current.sequence.saturating_sub(1));
        first(self.rows, &self.id.named_key(Tag::Noncurrent, key, &[]), &start)
    }

    /// Adds an object or a delete marker as the current version. Without versioning, it replaces the null version.
    pub fn push(&self, key: &str, id: Id, new: Option<(Object, Content)>) -> Result<Version> {
        let is_null = self.settings.versioning != Versioning::Enabled;
        let modified_ms = self.rows.now_ms();
        let current = self.current(key)?;
        let sequence = (modified_ms << 16).max(current.as_ref().map_or(0, |current| current.sequence + 1));
        if is_null && let Some((null, state)) = self.find(key, Some(VersionId::Null))? {
            self.discard(key, &null, state)?;
        }
        if let Some(current) = current.filter(|current| !(is_null && current.is_null)) {
            self.unlink(key, &current, VersionState::Current)?;
            self.link(key, &Version { replaced_ms: modified_ms, ..current }, VersionState::Noncurrent)?;
        }
        let (object, content) = new.unzip();
        if let Some(content) = content {
            put(self.rows, self.id.key(Tag::Content, &[&id]), &ContentRecord { content })?;
        }
        let version = Version { sequence, id, is_null, modified_ms, replaced_ms: 0, object };
        self.link(key, &version, VersionState::Current)?;
        Ok(version)
    }

    /// Deletes a key as a request without a version does. Returns the new delete marker.
    pub fn delete(&self, key: &str, marker: Id) -> Result<Option<Version>> {
        if self.settings.versioning != Versioning::Off {
            return self.push(key, marker, None).map(Some);
        }
        if let Some(current) = self.current(key)? {
            self.discard(key, &current, VersionState::Current)?;
        }
        Ok(None)
    }

    /// Deletes a version forever. If it was current, the previous version becomes current.
    pub fn remove(&self, key: &str, version: &Version, state: VersionState) -> Result<()> {
        self.discard(key, version, state)?;
        if state == VersionState::Current
            && let Some(previous) = self.previous(key, version)?
        {
            self.unlink(key, &previous, VersionState::Noncurrent)?;
            self.link(key, &previous, VersionState::Current)?;
        }
        Ok(())
    }

    /// Rewrites a version in place. Its size must stay the same, because the counts are not updated.
    pub fn save(&self, key: &str, version: &Version, state: VersionState) -> Result<()> {
        put(self.rows, self.version_key(key, version, state), version)
    }

    /// Wall time is the time of the majority, so one fast clock ends no retention.
    pub fn check_unlocked(&self, version: &Version) -> Result<()> {
        let Some(object) = &version.object else { return Ok(()) };
        object.attributes.lock.check_deletion(self.rows.wall_ms(), self.bypasses_governance)
    }

    /// Deletes a version with its content, and makes its blobs garbage. No other version takes its place.
    fn discard(&self, key: &str, version: &Version, state: VersionState) -> Result<()> {
        self.check_unlocked(version)?;
        if version.object.is_some() {
            let content_key = self.id.key(Tag::Content, &[&version.id]);
            let content = match self.content(version) {
                // If the object had chunks, nothing names them any more.
                Err(_) if self.rows.is_lost_or_missing(&content_key) => None,
                content => Some(content?),
            };
            if let Some(Content::Parts(parts)) = content {
                debug_assert!(self.grace_ms > 0, "running downloads need time to renew their lease");
                let blobs = parts.iter().map(|part| part.blob).collect();
                garbage::add(self.rows, self.id, version.id, blobs, self.grace_ms)?;
            }
            self.rows.delete(content_key)?;
        }
        self.unlink(key, version, state)
    }

    /// Writes the rows that make a version findable, and counts it.
    fn link(&self, key: &str, version: &Version, state: VersionState) -> Result<()> {
        if version.is_null && state == VersionState::Noncurrent {
            let pointer = NullVersion { sequence: version.sequence };
            put(self.rows, self.id.named_key(Tag::NullVersion, key, &[]), &pointer)?;
        }
        self.save(key, version, state)?;
        self.count(version, state, 1)
    }

    /// Reverts [`Self::link`]. The content remains.
    fn unlink(&self, key: &str, version: &Version, state: VersionState) -> Result<()> {
        if version.is_null && state == VersionState::Noncurrent {
            self.rows.delete(self.id.named_key(Tag::NullVersion, key, &[]))?;
        }
        self.rows.delete(self.version_key(key, version, state))?;
        self.count(version, state, -1)
    }

    fn count(&self, version: &Version, state: VersionState, sign: i64) -> Result<()> {
        let objects = sign * i64::from(state == VersionState::Current && version.object.is_some());
        let public_versions =
            sign * i64::from(version.object.as_ref().is_some_and(|object| object.attributes.is_public));
        BucketUsage {
            objects,
            versions: sign,
            public_versions,
            bytes: sign * version.size(),
            ..BucketUsage::default()
        }
        .add_to(self.rows, self.id)
    }

    fn version_key(&self, key: &str, version: &Version, state: VersionState) -> Bytes {
        match state {
            VersionState::Current => self.id.named_key(Tag::Current, key, &[]),
            VersionState::Noncurrent => self.noncurrent_key(key, version.sequence),
        }
    }

    fn noncurrent_key(&self, key: &str, sequence: u64) -> Bytes {
        self.id.named_key(Tag::Noncurrent, key, &version_suffix(sequence))
    }
}

#[cfg(test)]
mod tests {
    use elastickv_store::record::assert_format;

    use super::*;
    use crate::checksum::{Algorithm, Hashers};
    use crate::settings::{Retention, RetentionMode};

    const ID: Id = *b"0123456789abcdef";

    #[test]
    fn the_settings_and_the_counts_keep_their_format() {
        let settings = BucketSettings {
            generation: 1,
            revision: 2,
            versioning: Versioning::Suspended,
            has_object_lock: true,
            default_retention: Some(DefaultRetention { mode: RetentionMode::Governance, days: 3 }),
            requires_tls: false,
            has_expiry_rules: true,
            has_notifications: false,
        };
        assert_format(&settings, b"\x98\x01\x02\xa9Suspended\xc3\x92\xaaGovernance\x03\xc2\xc3\xc2");
        let rules = ExpiryRules { rules: vec![LifecycleRule::default()] };
        assert_format(&rules, b"\x91\x91\x9b\xa0\xa0\x90\xc0\xc0\xc0\xc0\xc2\xc0\x00\xc0");
        let usage = BucketUsage {
            objects: 1,
            versions: 2,
            bytes: 3,
            uploads: 4,
            upload_bytes: 5,
            public_versions: 1,
        };
        assert_format(&usage, b"\x96\x01\x02\x03\x04\x05\x01");
    }

    #[test]
    fn a_version_keeps_its_format() {
        let checksum = |algorithm| Checksum { algorithm, bytes: b"sum".to_vec(), parts: 5 };
        let attributes = Attributes {
            headers: vec![("expires".into(), "0".into())],
            tags: vec![("team".into(), "web".into())],
            storage_class: None,
            is_public: false,
            is_encrypted: true,
            lock: VersionLock {
                retention: Some(Retention { mode: RetentionMode::Compliance, until_ms: 6 }),
                legal_hold: Some(true),
            },
        };
        let object = Object {
            size: 4,
            etag: checksum(Algorithm::Md5),
            checksum: checksum(Algorithm::Sha1),
            attributes,
        };
        let version = Version {
            sequence: 1,
            id: ID,
            is_null: true,
            modified_ms: 2,
            replaced_ms: 3,
            object: Some(object),
        };
        assert_format(
            &version,
            b"\x96\x01\xc4\x100123456789abcdef\xc3\x02\x03\x94\x04\x93\xa3Md5\xc4\x03sum\x05\x93\
              \xa4Sha1\xc4\x03sum\x05\x96\x91\x92\xa7expires\xc4\x010\x91\x92\xa4team\xa3web\xc0\
              \xc2\xc3\x92\x92\xaaCompliance\x06\xc3",
        );
        assert_format(&NullVersion { sequence: 1 }, b"\x91\x01");
    }

    #[test]
    fn parts_and_contents_keep_their_format() {
        let checksums = Hashers::new([Algorithm::Crc32]).finish();
        let part = Part { number: 1, blob: Blob { id: ID, size: 2 }, modified_ms: 3, checksums };
        let pinned: &[u8] =
            b"\x94\x01\x92\xc4\x100123456789abcdef\x02\x03\x91\x93\xa5Crc32\xc4\x04\x00\x00\x00\
              \x00\x00";
        assert_format(&part, pinned);
        let large = ContentRecord { content: Content::Parts(vec![part]) };
        assert_format(&large, &[b"\x91\x81\xa5Parts\x91", pinned].concat());
        let small = ContentRecord { content: Content::Inline("body".into()) };
        assert_format(&small, b"\x91\x81\xa6Inline\xc4\x04body");
    }
}
