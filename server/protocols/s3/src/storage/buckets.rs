//! The commands for the definitions of buckets.
//!
//! The directory has the definition, and each shard has a copy of the settings that objects need. One transaction
//! changes all of them. A write of an object reads the copy, so it conflicts with the deletion of its bucket.
//!
//! A deleted bucket can still have unfinished uploads, unused chunks and events. Its definition remains as a tombstone,
//! so that the background work finds them. [`ForgetBucket`] removes the tombstone.

use std::collections::BTreeMap;

use bytes::Bytes;
use elastickv_access::{Author, Permissions, Resource, ResourceKind};
use elastickv_store::{Row, Transaction, record};
use serde::{Deserialize, Serialize};

use super::LeaderCommand;
use super::garbage::Garbage;
use super::layout::{BucketId, ShardId, Tag, definitions, directory, first, get, put, scan};
use super::outbox::{Notifications, Outbox, may_send};
use super::shard::{BucketSettings, BucketUsage, ExpiryRules, Shard};
use crate::error::{Code, Error, Result};
use crate::settings::{DefaultRetention, LifecycleRule, NotificationRule, Policy, Setting};
use crate::xml::Element;

/// The record of a restore of all data needs a few kilobytes for each bucket that it skips.
const MAX_LOCKED_BUCKETS: usize = 200;

#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub enum Versioning {
    #[default]
    Off,
    Enabled,
    Suspended,
}

#[derive(Clone, Default, derive_more::Debug, Serialize, Deserialize)]
#[debug("Bucket({id})")]
pub struct Bucket {
    pub id: BucketId,
    pub name: String,
    /// Random. It tells this bucket from an earlier one with the same name.
    pub generation: u64,
    /// Random. It changes with the definition.
    pub revision: u64,
    pub created_ms: u64,
    /// The definition stays until the chunks and the uploads of the bucket are deleted.
    pub is_deleted: bool,
    /// Empty for `us-east-1`.
    pub location: String,
    pub versioning: Versioning,
    /// The bucket has the ACL `public-read`.
    pub is_listable: bool,
    pub policy: Option<Policy>,
    pub documents: BTreeMap<Setting, Element>,
    /// The user who has configured the notifications.
    pub events_author: Option<Author>,
}

#[derive(Clone, derive_more::Debug, Serialize, Deserialize)]
#[debug("BucketSummary({id})")]
pub struct BucketSummary {
    pub id: BucketId,
    pub name: String,
    pub revision: u64,
    pub created_ms: u64,
    pub is_deleted: bool,
    pub region: String,
    pub versioning: Versioning,
    pub is_public: bool,
    pub honors_acls: bool,
    pub has_lifecycle: bool,
    pub has_object_lock: bool,
    /// The author of the notifications has lost a grant for one of their queues.
    pub are_events_revoked: bool,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct CreateBucket(pub Bucket);

#[derive(Debug, Serialize, Deserialize)]
pub struct GetBucket(pub BucketId);

/// Like [`GetBucket`], without the documents that say nothing about access.
#[derive(Debug, Serialize, Deserialize)]
pub struct GetAccessSettings(pub BucketId);

/// Needs only the group of the shard.
#[derive(Debug, Serialize, Deserialize)]
pub struct GetShardSettings(pub ShardId);

#[derive(Debug, Serialize, Deserialize)]
pub struct ChangeBucket {
    pub id: BucketId,
    pub revision: u64,
    pub change: BucketChange,
}

#[derive(Debug, Serialize, Deserialize)]
pub enum BucketChange {
    Versioning(Versioning),
    Listable(bool),
    Policy(Option<Policy>),
    Document(Setting, Option<Element>),
    NotificationsOfUser(Element, Author),
    Delete,
}

/// Returns the first buckets that the client may see, in the order of their names.
#[derive(Clone, Default, derive_more::Debug, Serialize, Deserialize)]
#[debug("ListBuckets")]
pub struct ListBuckets {
    pub permissions: Permissions,
    pub prefix: String,
    pub region: Option<String>,
    pub after: String,
    pub limit: usize,
    pub with_deleted: bool,
}

/// Removes the definition of a deleted bucket, if nothing else is left of it.
#[derive(Debug, Serialize, Deserialize)]
pub struct ForgetBucket(pub BucketId);

impl Bucket {
    pub fn region(&self) -> &str {
        if self.location.is_empty() { "us-east-1" } else { &self.location }
    }

    pub(super) fn notification_rules(&self) -> Result<Vec<NotificationRule>> {
        self.documents.get(&Setting::Notifications).map_or(Ok(Vec::new()), NotificationRule::all_of)
    }

    fn are_events_revoked(&self, rows: &Transaction) -> bool {
        let Some(author) = &self.events_author else { return false };
        let is_revoked =
            |rule: &NotificationRule| may_send(rows, Some(author), &self.name, &rule.queue) == Some(false);
        self.notification_rules().is_ok_and(|rules| rules.iter().any(is_revoked))
    }

    /// The copies of the settings in all shards. `None` means that the row must not exist.
    pub(super) fn shard_rows(&self) -> Result<BTreeMap<Bytes, Option<Row>>> {
        let document = |setting| self.documents.get(&setting);
        let mut expiry_rules = document(Setting::Lifecycle).map_or(Ok(Vec::new()), LifecycleRule::all_of)?;
        expiry_rules.retain(|rule| rule.expiry_ms(0).is_some());
        let notifications = Notifications {
            bucket: self.name.clone(),
            region: self.region().to_owned(),
            rules: self.notification_rules()?,
            author: self.events_author.clone(),
        };
        let settings = BucketSettings {
            generation: self.generation,
            revision: self.revision,
            versioning: self.versioning,
            has_object_lock: self.has_object_lock(),
            default_retention: document(Setting::ObjectLock).map_or(Ok(None), DefaultRetention::of)?,
            requires_tls: self.policy.as_ref().is_some_and(|policy| policy.requires_tls),
            has_expiry_rules: !expiry_rules.is_empty(),
            has_notifications: !notifications.rules.is_empty(),
        };
        let mut rows = BTreeMap::new();
        for (tag, exists, value) in [
            (Tag::Settings, !self.is_deleted, record::encode(&settings)),
            (
                Tag::ExpiryRules,
                settings.has_expiry_rules,
                record::encode(&ExpiryRules { rules: expiry_rules }),
            ),
            (Tag::Notifications, settings.has_notifications, record::encode(&notifications)),
        ] {
            let row = exists.then_some(Row { value, expire_at: None });
            rows.extend(self.id.shards().map(|shard| (shard.key(tag, &[]), row.clone())));
        }
        Ok(rows)
    }

    /// Like [`Self::shard_rows`], without the rows that are the same for an earlier definition.
    pub(super) fn changed_shard_rows(&self, earlier: &Self) -> Result<BTreeMap<Bytes, Option<Row>>> {
        let earlier = earlier.shard_rows()?;
        let mut rows = self.shard_rows()?;
        rows.retain(|key, row| earlier.get(key) != Some(row));
        Ok(rows)
    }

    fn tombstone(&self) -> Self {
        Self {
            id: self.id,
            name: self.name.clone(),
            revision: self.revision,
            is_deleted: true,
            ..Self::default()
        }
    }

    /// Writes the definition, and the copies of the settings.
    fn save(&self, rows: &Transaction, earlier: &Self) -> Result<()> {
        if self.has_object_lock() && !earlier.has_object_lock() && count_locked(rows)? >= MAX_LOCKED_BUCKETS {
            return Err(Code::TooManyBuckets.into());
        }
        for (key, row) in self.changed_shard_rows(earlier)? {
            match row {
                Some(row) => rows.put(key, row)?,
                None => rows.delete(key)?,
            }
        }
        put(rows, self.id.definition_key(), self)
    }
}

fn count_locked(rows: &Transaction) -> Result<usize> {
    let mut count = 0;
    scan(rows, &definitions(), &[], |_, bucket: Bucket| {
        count += usize::from(bucket.has_object_lock());
        Ok(true)
    })?;
    Ok(count)
}

impl LeaderCommand<Error> for CreateBucket {
    const NAME: &'static str = "create-bucket";
    type Output = ();

    fn home(&self) -> Bytes {
        directory()
    }

    fn run(self, rows: &Transaction) -> Result<()> {
        let Self(new) = self;
        let Some(existing) =
            get::<Bucket>(rows, &new.id.definition_key())?.filter(|bucket| !bucket.is_deleted)
        else {
            let absent = new.tombstone();
            return Bucket { created_ms: rows.now_ms(), ..new }.save(rows, &absent);
        };
        // In the default region, AWS accepts a repeated request, and resets the ACL.
        let is_default_region = existing.location.is_empty() && new.location.is_empty();
        if !is_default_region || (new.has_object_lock() && !existing.has_object_lock()) {
            return Err(Code::BucketAlreadyOwnedByYou.into());
        }
        if existing.is_listable == new.is_listable {
            return Ok(());
        }
        ChangeBucket { id: new.id, revision: new.revision, change: BucketChange::Listable(new.is_listable) }
            .run(rows)
    }
}

impl LeaderCommand<Error> for GetBucket {
    const NAME: &'static str = "get-bucket";
    type Output = Bucket;

    fn home(&self) -> Bytes {
        directory()
    }

    fn run(self, rows: &Transaction) -> Result<Bucket> {
        let found = get::<Bucket>(rows, &self.0.definition_key())?;
        let bucket = found.filter(|bucket| !bucket.is_deleted).ok_or(Code::NoSuchBucket)?;
        // A definition from a forged backup must not direct a change to another bucket.
        Ok(Bucket { id: self.0, ..bucket })
    }
}

impl LeaderCommand<Error> for GetAccessSettings {
    const NAME: &'static str = "get-access-settings";
    type Output = Bucket;

    fn home(&self) -> Bytes {
        directory()
    }

    fn run(self, rows: &Transaction) -> Result<Bucket> {
        let mut bucket = GetBucket(self.0).run(rows)?;
        bucket.documents.retain(|setting, _| Setting::ACCESS.contains(setting));
        Ok(bucket)
    }
}

impl LeaderCommand<Error> for GetShardSettings {
    const NAME: &'static str = "get-shard-settings";
    type Output = BucketSettings;

    fn home(&self) -> Bytes {
        self.0.partition()
    }

    fn run(self, rows: &Transaction) -> Result<BucketSettings> {
        Ok(Shard::open(rows, self.0)?.settings)
    }
}

impl LeaderCommand<Error> for ChangeBucket {
    const NAME: &'static str = "change-bucket";
    type Output = ();

    fn home(&self) -> Bytes {
        directory()
    }

    fn run(self, rows: &Transaction) -> Result<()> {
        let Self { id, revision, change } = self;
        let earlier = GetBucket(id).run(rows)?;
        let mut bucket = Bucket { revision, ..earlier.clone() };
        if matches!(change, BucketChange::Document(Setting::Notifications, _)) {
            bucket.events_author = None;
        }
        match change {
            BucketChange::Versioning(Versioning::Off | Versioning::Suspended) if bucket.has_object_lock() => {
                return Err(Code::InvalidBucketState.into());
            }
            BucketChange::Versioning(versioning) => bucket.versioning = versioning,
            BucketChange::Listable(is_listable) => {
                if is_listable {
                    bucket.check_public_acl()?;
                }
                bucket.is_listable = is_listable;
            }
            BucketChange::Policy(policy) => {
                if policy.as_ref().is_some_and(Policy::is_public) {
                    bucket.check_public_policy()?;
                }
                bucket.policy = policy;
            }
            BucketChange::Document(Setting::ObjectLock, _) if bucket.versioning != Versioning::Enabled => {
                let text = "Versioning must be 'Enabled' on the bucket to apply a Object Lock configuration";
                return Err(Code::InvalidBucketState.with(text));
            }
            BucketChange::Document(setting, Some(document)) => {
                bucket.documents.insert(setting, document);
            }
            BucketChange::Document(setting, None) => {
                bucket.documents.remove(&setting);
            }
            BucketChange::NotificationsOfUser(document, author) => {
                bucket.documents.insert(Setting::Notifications, document);
                bucket.events_author = Some(author);
            }
            BucketChange::Delete => {
                let versions = id.shards().map(|shard| Ok(BucketUsage::of(rows, shard)?.versions));
                if versions.sum::<Result<i64>>()? > 0 {
                    return Err(Code::BucketNotEmpty.into());
                }
                bucket = bucket.tombstone();
            }
        }
        bucket.save(rows, &earlier)
    }
}

impl LeaderCommand<Error> for ListBuckets {
    const NAME: &'static str = "list-buckets";
    type Output = Vec<BucketSummary>;

    fn home(&self) -> Bytes {
        directory()
    }

    /// The rows are ordered by the hashes of the names, so each page visits all of them.
    fn run(self, rows: &Transaction) -> Result<Self::Output> {
        let mut first = BTreeMap::new();
        scan(rows, &definitions(), &[], |_, bucket: Bucket| {
            if bucket.name > self.after
                && bucket.name.starts_with(&self.prefix)
                && (self.with_deleted || !bucket.is_deleted)
                && self.region.as_ref().is_none_or(|region| region == bucket.region())
                && self.permissions.shows(Resource::named(ResourceKind::Bucket, bucket.name.as_bytes()))
            {
                let summary = BucketSummary {
                    id: bucket.id,
                    name: bucket.name.clone(),
                    revision: bucket.revision,
                    created_ms: bucket.created_ms,
                    is_deleted: bucket.is_deleted,
                    region: bucket.region().to_owned(),
                    versioning: bucket.versioning,
                    is_public: bucket.is_public(),
                    honors_acls: bucket.honors_acls(),
                    has_object_lock: bucket.has_object_lock(),
                    has_lifecycle: bucket.documents.contains_key(&Setting::Lifecycle),
                    are_events_revoked: bucket.are_events_revoked(rows),
                };
                first.insert(bucket.name, summary);
            }
            if first.len() > self.limit {
                first.pop_last();
            }
            Ok(true)
        })?;
        Ok(first.into_values().collect())
    }
}

impl LeaderCommand<Error> for ForgetBucket {
    const NAME: &'static str = "forget-bucket";
    type Output = ();

    fn home(&self) -> Bytes {
        directory()
    }

    fn run(self, rows: &Transaction) -> Result<()> {
        let Self(id) = self;
        let is_deleted = get::<Bucket>(rows, &id.definition_key())?.is_some_and(|bucket| bucket.is_deleted);
        if !is_deleted {
            return Ok(());
        }
        for shard in id.shards() {
            let has_garbage = first::<Garbage>(rows, &shard.key(Tag::Garbage, &[]), &[])?.is_some();
            let has_events = !Outbox::of(rows, shard)?.backlogs.is_empty();
            if has_garbage || has_events || BucketUsage::of(rows, shard)? != BucketUsage::default() {
                return Ok(());
            }
        }
        for shard in id.shards() {
            rows.delete(shard.key(Tag::Outbox, &[]))?;
        }
        Ok(rows.delete(id.definition_key())?)
    }
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::xml::{MAX_DEPTH, element};

    #[test]
    fn a_bucket_keeps_its_format() {
        let text = br#"{"Statement": {"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject",
            "Resource": "arn:aws:s3:::photos/*"}}"#;
        let mut policy = Policy::parse(text, "photos").unwrap();
        policy.text = "text".into();
        let bucket = Bucket {
            id: BucketId::new(|_| *b"BUCKETID________", "photos"),
            name: "photos".into(),
            generation: 1,
            revision: 2,
            created_ms: 3,
            is_deleted: false,
            location: "eu".into(),
            versioning: Versioning::Enabled,
            is_listable: true,
            policy: Some(policy),
            documents: [(Setting::Tags, element("A").with("B", "text"))].into(),
            events_author: None,
        };
        record::assert_format(
            &bucket,
            b"\x9c\xc4\x08BUCKETID\xa6photos\x01\x02\x03\xc2\xa2eu\xa7Enabled\xc3\x93\xa4text\
              \x91\x93\x91\xacs3:GetObject\x91\xa1*\xc0\xc2\x81\xa4Tags\x93\xa1A\xa0\x91\x93\xa1B\xa4text\
              \x90\xc0",
        );
    }

    /// The decoder of records limits the depth too. No client must be able to make its bucket unreadable.
    #[test]
    fn a_bucket_with_the_deepest_document_can_be_read() {
        let document = (0..MAX_DEPTH).fold(element("A"), |inner, _| element("A").child(inner));
        let bucket = Bucket { documents: [(Setting::Ownership, document)].into(), ..Bucket::default() };
        record::decode::<Bucket>(&record::encode(&bucket)).unwrap();
    }
}
