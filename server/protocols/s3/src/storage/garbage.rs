//! The records of chunks that no object uses.
//!
//! Every chunk belongs to an object, to a part, or to a record. An upload writes a record before its first chunk, and
//! its commit deletes the record. The deletion of an object writes a record too. A record is a lease: a running upload
//! or download renews it. After its end, one transaction deletes the chunks and changes the record.
//!
//! The commit of an upload and the deletion of its chunks both change the record, so only one of them succeeds. A wrong
//! clock can therefore fail an upload, but it cannot publish an object whose chunks are deleted.

use std::collections::BTreeMap;

use bytes::Bytes;
use elastickv_store::Transaction;
use elastickv_sys::safety_rules::SafetyRule;
use elastickv_types::Timestamp;
use serde::{Deserialize, Serialize};

use super::layout::{Blob, CHUNK_BYTES, Id, ObjectKey, ShardId, Tag, get, put, scan};
use super::outbox::{Backlog, BacklogId, Outbox};
use super::shard::{BucketUsage, Shard};
use super::uploads::Upload;
use super::{BucketId, Condition, LeaderCommand};
use crate::checksum::Algorithm;
use crate::error::{Code, Error, Result};

/// A chunk may be written until the end of its lease, by the clock of another node.
const CLOCK_MARGIN_MS: u64 = 1000;
const CHUNKS_PER_STEP: u32 = 1024;
const RECORDS_PER_STEP: usize = 200;

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Garbage {
    /// The end of the lease. `None` if some chunks are deleted already.
    until_ms: Option<u64>,
    written_at: Timestamp,
    blobs: Vec<Blob>,
}

/// Writes the record of a new blob, whose size is an upper limit. It must not run after the commit of the blob,
/// because the chunks of an object would then be deleted.
#[derive(Debug, Serialize, Deserialize)]
pub struct BeginBlob {
    pub object: ObjectKey,
    pub blob: Blob,
    pub grace_ms: u64,
    /// These only make a hopeless request fail before its body is sent.
    pub upload: Option<Id>,
    pub condition: Condition,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct BegunBlob {
    /// The end of the lease.
    pub until_ms: u64,
    /// The checksum that each part of the multipart upload must have.
    pub required_algorithm: Option<Algorithm>,
}

/// Extends the lease of a record, if there is one. Returns its end.
#[derive(Debug, Serialize, Deserialize)]
pub struct RenewBlobs {
    pub shard: ShardId,
    pub id: Id,
    pub grace_ms: u64,
}

/// Returns the counts of some shards, and the first records of each whose lease has ended.
#[derive(Debug, Serialize, Deserialize)]
pub struct Inspect {
    pub bucket: BucketId,
    pub shards: Vec<u8>,
    pub finds_garbage: bool,
}

/// The counts and the undelivered events of some shards.
#[derive(Clone, Default, Debug, Serialize, Deserialize)]
pub struct BucketMeasurement {
    pub usage: BucketUsage,
    pub(crate) backlogs: Vec<(BacklogId, Backlog)>,
    /// The age of the oldest event, or zero.
    pub event_delay_ms: u64,
}

/// Deletes some chunks of the records whose lease has ended.
#[derive(Debug, Serialize, Deserialize)]
pub struct DeleteGarbage {
    pub shard: ShardId,
    pub records: Vec<Id>,
}

impl BucketMeasurement {
    fn of(rows: &Transaction, shard: ShardId) -> Result<Self> {
        let backlogs = Outbox::of(rows, shard)?.backlogs;
        let oldest = backlogs.values().map(Backlog::since_ms).min();
        Ok(Self {
            usage: BucketUsage::of(rows, shard)?,
            backlogs: backlogs
                .into_iter()
                .map(|(queue, backlog)| (BacklogId { shard, queue }, backlog))
                .collect(),
            event_delay_ms: oldest.map_or(0, |oldest| rows.wall_ms().saturating_sub(oldest)),
        })
    }

    pub(crate) fn plus(mut self, other: Self) -> Self {
        self.usage = self.usage.plus(other.usage);
        self.backlogs.extend(other.backlogs);
        self.event_delay_ms = self.event_delay_ms.max(other.event_delay_ms);
        self
    }

    /// The number of undelivered events, by the name of the queue.
    pub fn events_by_queue(&self) -> BTreeMap<String, u64> {
        let mut counts = BTreeMap::new();
        for (id, backlog) in &self.backlogs {
            *counts.entry(id.queue.clone()).or_default() += backlog.events;
        }
        counts
    }

    pub fn pending_events(&self) -> u64 {
        self.backlogs.iter().map(|(_, backlog)| backlog.events).sum()
    }
}

impl Garbage {
    fn is_due(&self, rows: &Transaction) -> bool {
        self.until_ms.is_none_or(|until| until + CLOCK_MARGIN_MS <= rows.wall_ms())
    }
}

/// Schedules the deletion of blobs. Returns the end of their lease.
pub(super) fn add(
    rows: &Transaction,
    shard: ShardId,
    id: Id,
    blobs: Vec<Blob>,
    grace_ms: u64,
) -> Result<u64> {
    let until_ms = rows.wall_ms() + grace_ms;
    let written_at = Timestamp::from_unix_ms(rows.now_ms());
    put(rows, shard.key(Tag::Garbage, &[&id]), &Garbage { until_ms: Some(until_ms), written_at, blobs })?;
    Ok(until_ms)
}

/// Deletes the record of a blob that an object or a part now uses.
pub(super) fn adopt(rows: &Transaction, shard: ShardId, blob: Id) -> Result<()> {
    let key = shard.key(Tag::Garbage, &[&blob]);
    // A restore may have kept the record, but deleted the chunks that were newer than its backup.
    let is_intact = |record: Garbage| record.until_ms.is_some() && record.written_at > rows.last_restore();
    let is_intact = get(rows, &key)?.is_some_and(is_intact);
    if !is_intact && !SafetyRule::UploadFence.is_disabled() {
        return Err(Code::RequestTimeout.into());
    }
    Ok(rows.delete(key)?)
}

impl LeaderCommand<Error> for BeginBlob {
    const NAME: &'static str = "begin-blob";
    type Output = BegunBlob;

    fn home(&self) -> Bytes {
        self.object.shard().partition()
    }

    fn run(self, rows: &Transaction) -> Result<Self::Output> {
        let shard = Shard::open(rows, self.object.shard())?;
        self.condition.check(shard.current(&self.object.key)?.as_ref())?;
        let upload = self.upload.map(|id| Upload::find(&shard, &self.object.key, id)).transpose()?;
        let until_ms = add(rows, shard.id, self.blob.id, vec![self.blob], self.grace_ms)?;
        Ok(BegunBlob { until_ms, required_algorithm: upload.and_then(|upload| upload.algorithm) })
    }
}

impl LeaderCommand<Error> for RenewBlobs {
    const NAME: &'static str = "renew-blobs";
    type Output = Option<u64>;

    fn home(&self) -> Bytes {
        self.shard.partition()
    }

    fn run(self, rows: &Transaction) -> Result<Option<u64>> {
        let key = self.shard.key(Tag::Garbage, &[&self.id]);
        let Some(record) = get::<Garbage>(rows, &key)? else { return Ok(None) };
        // Another node may have a longer grace period.
        let until_ms = record.until_ms.map(|until_ms| until_ms.max(rows.wall_ms() + self.grace_ms));
        put(rows, key, &Garbage { until_ms, ..record })?;
        Ok(until_ms)
    }
}

impl LeaderCommand<Error> for Inspect {
    const NAME: &'static str = "inspect";
    type Output = (BucketMeasurement, Vec<DeleteGarbage>);

    fn home(&self) -> Bytes {
        self.bucket.shard(self.shards.first().copied().unwrap_or_default()).partition()
    }

    fn run(self, rows: &Transaction) -> Result<Self::Output> {
        let mut total = BucketMeasurement::default();
        let mut work = Vec::new();
        for shard in self.shards.iter().map(|number| self.bucket.shard(*number)) {
            total = total.plus(BucketMeasurement::of(rows, shard)?);
            let mut records = Vec::new();
            if self.finds_garbage {
                scan(rows, &shard.key(Tag::Garbage, &[]), &[], |id, record: Garbage| {
                    if record.is_due(rows) {
                        records.push(Id::try_from(&*id).map_err(|_| Code::InternalError)?);
                    }
                    Ok(records.len() < RECORDS_PER_STEP)
                })?;
            }
            if !records.is_empty() {
                work.push(DeleteGarbage { shard, records });
            }
        }
        Ok((total, work))
    }
}

impl LeaderCommand<Error> for DeleteGarbage {
    const NAME: &'static str = "delete-garbage";
    type Output = ();

    fn home(&self) -> Bytes {
        self.shard.partition()
    }

    fn run(self, rows: &Transaction) -> Result<()> {
        let bucket = self.shard.bucket;
        let mut budget = CHUNKS_PER_STEP;
        for id in self.records {
            let key = self.shard.key(Tag::Garbage, &[&id]);
            let Some(Garbage { mut blobs, written_at, .. }) =
                get::<Garbage>(rows, &key)?.filter(|record| record.is_due(rows))
            else {
                continue;
            };
            // The deletion starts at the end, so a smaller size describes the chunks that remain.
            while let Some(blob) = blobs.pop() {
                let kept = blob.chunks().saturating_sub(budget);
                for index in kept..blob.chunks() {
                    rows.delete(bucket.chunk_key(blob.id, index))?;
                }
                budget -= blob.chunks() - kept;
                if kept > 0 {
                    blobs.push(Blob { size: u64::from(kept) * CHUNK_BYTES as u64, ..blob });
                    return put(rows, key, &Garbage { until_ms: None, written_at, blobs });
                }
            }
            rows.delete(key)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use elastickv_store::record::assert_format;

    use super::*;

    #[test]
    fn a_garbage_record_keeps_its_format() {
        let blobs = vec![Blob { id: *b"0123456789abcdef", size: 2 }];
        let garbage = Garbage { until_ms: Some(1), written_at: Timestamp::ZERO, blobs };
        assert_format(&garbage, b"\x93\x01\x00\x91\x92\xc4\x100123456789abcdef\x02");
    }
}
