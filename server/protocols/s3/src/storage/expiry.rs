//! Applies the lifecycle rules of a bucket to its rows.
//!
//! A pass over a shard visits the uploads, then the noncurrent versions, and then the current versions. In this order,
//! one pass can delete the last old version of a key and then its delete marker. Each step decides and deletes in one
//! transaction, so it never deletes an object that a client has just replaced.

use std::num::NonZeroUsize;

use bytes::Bytes;
use elastickv_store::Transaction;
use elastickv_types::Span;
use serde::{Deserialize, Serialize};

use super::LeaderCommand;
use super::layout::{ShardId, Tag, decode, get, name_in, scan};
use super::shard::{BucketSettings, Shard, Version, VersionState};
use super::uploads::Upload;
use crate::error::{Error, Result};
use crate::events::ObjectEvent;
use crate::settings::{EventKind, LifecycleRule};

const ROWS_PER_STEP: NonZeroUsize = NonZeroUsize::new(200).expect("it is not zero");

/// One step of a pass over a shard. It also ends the uploads of a deleted bucket.
///
/// Returns whether it has changed a row, and the cursor of the next step.
#[derive(Clone, derive_more::Debug, Serialize, Deserialize)]
#[debug("Expire({shard:?})")]
pub struct Expire {
    pub shard: ShardId,
    /// The rules apply only if the bucket still has this revision.
    pub revision: u64,
    pub rules: Vec<LifecycleRule>,
    pub cursor: ExpiryCursor,
    pub grace_ms: u64,
}

#[derive(Clone, derive_more::Debug, Serialize, Deserialize)]
#[debug("ExpiryCursor({tag:?})")]
pub struct ExpiryCursor {
    tag: Tag,
    start: Bytes,
}

/// The key whose noncurrent versions a step is visiting, and how many newer ones of them remain.
#[derive(Default)]
struct KeptVersions {
    key: String,
    count: u32,
}

impl ExpiryCursor {
    pub fn first() -> Self {
        Self::of(Tag::Upload)
    }

    fn of(tag: Tag) -> Self {
        Self { tag, start: Bytes::new() }
    }
}

/// The next sweep delivers the event.
fn record_expiry(shard: &Shard<'_>, kind: EventKind, key: &str, version: &Version) -> Result<()> {
    shard
        .record_event(&ObjectEvent {
            kind,
            key,
            version: shard.shown_id(version),
            created: None,
            origin: None,
        })
        .map(drop)
}

impl Expire {
    /// The noncurrent versions of a key that are newer than one of them, as far as a rule needs their number.
    fn count_newer(&self, rows: &Transaction, key: &str, version: &Version) -> Result<u32> {
        let limit = self.rules.iter().map(|rule| rule.kept_versions).max().unwrap_or(0);
        let mut count = 0;
        if limit > 0 {
            scan(rows, &self.shard.named_key(Tag::Noncurrent, key, &[]), &[], |_, other: Version| {
                let is_newer = other.sequence > version.sequence;
                count += u32::from(is_newer);
                Ok(is_newer && count < limit)
            })?;
        }
        Ok(count)
    }

    fn rules_for(&self, key: &str, version: &Version) -> impl Iterator<Item = &LifecycleRule> {
        self.rules.iter().filter(move |rule| rule.selects(key, version.object.as_ref()))
    }

    /// The caller must visit the versions of a key from the newest to the oldest.
    fn expire_noncurrent(
        &self,
        rows: &Transaction,
        key: &str,
        version: &Version,
        kept: &mut KeptVersions,
    ) -> Result<()> {
        let shard = Shard::open_with_grace(rows, self.shard, self.grace_ms)?;
        if kept.key != key {
            *kept = KeptVersions { key: key.to_owned(), count: self.count_newer(rows, key, version)? };
        }
        let mut rules = self.rules_for(key, version);
        if rules.any(|rule| rule.expires_noncurrent(version.replaced_ms, kept.count, rows.wall_ms()))
            && shard.check_unlocked(version).is_ok()
        {
            shard.remove(key, version, VersionState::Noncurrent)?;
            record_expiry(&shard, EventKind::Expiry, key, version)?;
        } else {
            kept.count += 1;
        }
        Ok(())
    }

    fn expire_current(&self, rows: &Transaction, key: &str, version: &Version) -> Result<()> {
        let shard = Shard::open_with_grace(rows, self.shard, self.grace_ms)?;
        let now_ms = rows.wall_ms();
        let mut rules = self.rules_for(key, version);
        if version.object.is_some() {
            if rules.any(|rule| rule.expiry_ms(version.modified_ms).is_some_and(|at| at <= now_ms)) {
                // A command has no random numbers, so the id of the marker is derived from that of the object.
                match shard.delete(key, version.id.map(|byte| !byte))? {
                    Some(marker) => record_expiry(&shard, EventKind::ExpiryMarker, key, &marker)?,
                    None => record_expiry(&shard, EventKind::Expiry, key, version)?,
                }
            }
        } else if rules.any(|rule| rule.expires_marker(version.modified_ms, now_ms))
            && shard.previous(key, version)?.is_none()
        {
            shard.remove(key, version, VersionState::Current)?;
            record_expiry(&shard, EventKind::Expiry, key, version)?;
        }
        Ok(())
    }
}

impl LeaderCommand<Error> for Expire {
    const NAME: &'static str = "expire";
    type Output = (bool, Option<ExpiryCursor>);

    fn home(&self) -> Bytes {
        self.shard.partition()
    }

    fn run(mut self, rows: &Transaction) -> Result<Self::Output> {
        let settings: Option<BucketSettings> = get(rows, &self.shard.key(Tag::Settings, &[]))?;
        if settings.is_none_or(|settings| settings.revision != self.revision) {
            self.rules.clear();
        }
        let tag = self.cursor.tag;
        let next_tag = match tag {
            Tag::Upload => Some(Tag::Noncurrent),
            _ if !self.rules.iter().any(LifecycleRule::expires_versions) => return Ok((false, None)),
            Tag::Noncurrent => Some(Tag::Current),
            _ => None,
        };
        let Span { start: prefix, end } = Span::with_prefix(&self.shard.key(tag, &[]));
        let page = rows.scan(&prefix.clone().max(self.cursor.start.clone()), &end, ROWS_PER_STEP)?;
        let mut kept = KeptVersions::default();
        for (row_key, row) in &page.rows {
            let position = row_key.slice(prefix.len()..);
            let key = name_in(&position)?;
            match tag {
                Tag::Upload => {
                    let upload: Upload = decode(&row.value)?;
                    let is_orphan = settings.is_none_or(|settings| settings.generation != upload.generation);
                    if is_orphan
                        || self.rules.iter().any(|rule| rule.aborts(key, upload.initiated_ms, rows.wall_ms()))
                    {
                        Upload::end(rows, self.shard, key, upload.id, &[], self.grace_ms)?;
                        // The step ends here, because an upload can have thousands of parts.
                        return Ok((true, Some(ExpiryCursor { start: row_key.clone(), ..self.cursor })));
                    }
                }
                Tag::Noncurrent => self.expire_noncurrent(rows, key, &decode(&row.value)?, &mut kept)?,
                _ => self.expire_current(rows, key, &decode(&row.value)?)?,
            }
        }
        let next = page.next.map(|start| ExpiryCursor { start, ..self.cursor });
        Ok((rows.write_size().rows > 0, next.or(next_tag.map(ExpiryCursor::of))))
    }
}
