//! The commands for multipart uploads.
//!
//! An upload has one row, and one more for each part. They are in the shard of the future object, so the completion is
//! a transaction in one group. A stored part needs no lease: it keeps its blob until it is replaced or the upload ends.

use std::collections::BTreeSet;

use bytes::Bytes;
use elastickv_store::Transaction;
use serde::{Deserialize, Serialize};

use super::layout::{Id, ObjectKey, ShardId, Tag, get, put, scan};
use super::shard::{Attributes, BucketUsage, Part, Shard};
use super::{LeaderCommand, garbage};
use crate::checksum::Algorithm;
use crate::error::{Code, Error, Result};

pub const MAX_PARTS: u16 = 10_000;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Upload {
    /// It begins with the time, so the uploads of a key are listed in their order.
    #[serde(with = "serde_bytes")]
    pub id: Id,
    /// An upload is invisible if its bucket was deleted, even if a new bucket has the same name.
    pub generation: u64,
    pub initiated_ms: u64,
    pub attributes: Attributes,
    pub algorithm: Option<Algorithm>,
    /// The checksum of the object will be a checksum of the checksums of its parts.
    pub is_composite: bool,
}

/// Returns the id of the upload.
#[derive(Debug, Serialize, Deserialize)]
pub struct CreateUpload {
    pub object: ObjectKey,
    pub random: Id,
    pub attributes: Attributes,
    pub algorithm: Option<Algorithm>,
    pub is_composite: bool,
}

/// Adds a written blob to an upload. An earlier part with the same number becomes garbage.
#[derive(Debug, Serialize, Deserialize)]
pub struct PutPart {
    pub object: ObjectKey,
    pub upload: Id,
    pub part: Part,
    pub grace_ms: u64,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct ListParts {
    pub object: ObjectKey,
    pub upload: Id,
    pub after: u16,
    pub limit: usize,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct FoundParts {
    pub upload: Upload,
    pub parts: Vec<Part>,
    pub is_truncated: bool,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct AbortUpload {
    pub object: ObjectKey,
    pub upload: Id,
    pub grace_ms: u64,
}

impl Upload {
    pub(super) fn find(shard: &Shard<'_>, key: &str, id: Id) -> Result<Self> {
        let found: Option<Self> = get(shard.rows, &shard.id.named_key(Tag::Upload, key, &id))?;
        Ok(found.filter(|upload| upload.generation == shard.settings.generation).ok_or(Code::NoSuchUpload)?)
    }

    /// Deletes an upload. All parts except `used` become garbage. Fails if one of `used` was replaced.
    pub(super) fn end(
        rows: &Transaction,
        shard: ShardId,
        key: &str,
        id: Id,
        used: &[Part],
        grace_ms: u64,
    ) -> Result<()> {
        let mut missing = BTreeSet::from_iter(used.iter().map(|part| part.blob.id));
        let mut unused = Vec::new();
        let mut usage = BucketUsage { uploads: -1, ..BucketUsage::default() };
        scan(rows, &shard.key(Tag::Part, &[&id]), &[], |_, part: Part| {
            usage.upload_bytes -= part.blob.size.cast_signed();
            let is_used = missing.remove(&part.blob.id);
            if !is_used {
                unused.push(part.blob);
            }
            rows.delete(part_key(shard, id, part.number))?;
            Ok(true)
        })?;
        if !missing.is_empty() {
            return Err(Code::InvalidPart.into());
        }
        if let Some(first) = unused.first() {
            garbage::add(rows, shard, first.id, unused, grace_ms)?;
        }
        rows.delete(shard.named_key(Tag::Upload, key, &id))?;
        usage.add_to(rows, shard)
    }
}

fn part_key(shard: ShardId, upload: Id, number: u16) -> Bytes {
    shard.key(Tag::Part, &[&upload, &number.to_be_bytes()])
}

impl LeaderCommand<Error> for CreateUpload {
    const NAME: &'static str = "create-upload";
    type Output = Id;

    fn home(&self) -> Bytes {
        self.object.shard().partition()
    }

    fn run(self, rows: &Transaction) -> Result<Id> {
        let Self { object, random, attributes, algorithm, is_composite } = self;
        let shard = Shard::open(rows, object.shard())?;
        let initiated_ms = rows.now_ms();
        // 48 bits of time, and 80 random bits.
        let id = (u128::from(initiated_ms) << 80 | u128::from_be_bytes(random) >> 48).to_be_bytes();
        let generation = shard.settings.generation;
        let upload = Upload { id, generation, initiated_ms, attributes, algorithm, is_composite };
        put(rows, shard.id.named_key(Tag::Upload, &object.key, &id), &upload)?;
        BucketUsage { uploads: 1, ..BucketUsage::default() }.add_to(rows, shard.id)?;
        Ok(id)
    }
}

impl LeaderCommand<Error> for PutPart {
    const NAME: &'static str = "put-part";
    type Output = Part;

    fn home(&self) -> Bytes {
        self.object.shard().partition()
    }

    fn run(self, rows: &Transaction) -> Result<Part> {
        let shard = Shard::open(rows, self.object.shard())?;
        let part = Part { modified_ms: rows.now_ms(), ..self.part };
        garbage::adopt(rows, shard.id, part.blob.id)?;
        Upload::find(&shard, &self.object.key, self.upload)?;
        let key = part_key(shard.id, self.upload, part.number);
        let mut upload_bytes = part.blob.size.cast_signed();
        if let Some(Part { blob: replaced, .. }) = get(rows, &key)? {
            upload_bytes -= replaced.size.cast_signed();
            garbage::add(rows, shard.id, replaced.id, vec![replaced], self.grace_ms)?;
        }
        put(rows, key, &part)?;
        BucketUsage { upload_bytes, ..BucketUsage::default() }.add_to(rows, shard.id)?;
        Ok(part)
    }
}

impl LeaderCommand<Error> for ListParts {
    const NAME: &'static str = "list-parts";
    type Output = FoundParts;

    fn home(&self) -> Bytes {
        self.object.shard().partition()
    }

    fn run(self, rows: &Transaction) -> Result<FoundParts> {
        let shard = Shard::open(rows, self.object.shard())?;
        let upload = Upload::find(&shard, &self.object.key, self.upload)?;
        let mut parts = Vec::new();
        let start = self.after.saturating_add(1).to_be_bytes();
        scan(rows, &shard.id.key(Tag::Part, &[&upload.id]), &start, |_, part| {
            parts.push(part);
            Ok(parts.len() <= self.limit)
        })?;
        let is_truncated = parts.len() > self.limit;
        parts.truncate(self.limit);
        Ok(FoundParts { upload, parts, is_truncated })
    }
}

impl LeaderCommand<Error> for AbortUpload {
    const NAME: &'static str = "abort-upload";
    type Output = ();

    fn home(&self) -> Bytes {
        self.object.shard().partition()
    }

    fn run(self, rows: &Transaction) -> Result<()> {
        let shard = Shard::open(rows, self.object.shard())?;
        Upload::find(&shard, &self.object.key, self.upload)?;
        Upload::end(rows, shard.id, &self.object.key, self.upload, &[], self.grace_ms)
    }
}

#[cfg(test)]
mod tests {
    use elastickv_store::record::assert_format;

    use super::*;

    #[test]
    fn an_upload_keeps_its_format() {
        let upload = Upload {
            id: *b"0123456789abcdef",
            generation: 1,
            initiated_ms: 2,
            attributes: Attributes::default(),
            algorithm: Some(Algorithm::Sha256),
            is_composite: true,
        };
        assert_format(
            &upload,
            b"\x96\xc4\x100123456789abcdef\x01\x02\x96\x90\x90\xc0\xc2\xc2\x92\xc0\xc0\xa6Sha256\xc3",
        );
    }
}
