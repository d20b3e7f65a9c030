//! A manifest lists the data objects of a full copy or of an increment, and the keys of their blocks.
//!
//! A *block* is the unit of compression, encryption and reading. It never has rows of two tables, queues, buckets or
//! Redis databases. A restore of one of them therefore reads no data of the others.

use bytes::Bytes;
use elastickv_types::key_spaces::container_of;
use elastickv_types::{ClockStep, Span, SpanSet, Timestamp};
use serde::{Deserialize, Serialize};

use crate::{BackupRow, Digest};

const MAX_BLOCK_BYTES: usize = 1 << 20;
/// In an increment, the keys of gRPC clients are divided into about this many blocks.
const CLIENT_BLOCKS: usize = 32;
const MIN_CLIENT_BLOCK_BYTES: usize = 4 << 10;
/// The bounds of a block in an increment have this many bytes after the container. They name a partition.
const PARTITION_BYTES: usize = 2;

#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct Manifest {
    /// The end of the previous manifest. Zero for the full copy.
    pub after: Timestamp,
    pub up_to: Timestamp,
    pub objects: Vec<DataObject>,
    /// Only the full copy has a digest.
    pub digest: Option<Digest>,
    pub placement: Option<Placement>,
    pub clock_leads: Vec<ClockLead>,
    /// The settings of the cluster that are not rows, as an encoded record.
    pub settings: Option<Bytes>,
    pub clock_steps: Vec<ClockStep>,
}

/// A manifest that is not complete.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct DraftManifest {
    pub manifest: Manifest,
    /// The keys that no group has exported yet.
    pub remaining: SpanSet,
}

#[derive(Clone, PartialEq, Eq, derive_more::Debug, Serialize, Deserialize)]
#[debug("DataObject({})", hex::encode(name))]
pub struct DataObject {
    pub name: Bytes,
    pub blocks: Vec<Block>,
    /// One key for each [`Self::SAMPLE_BYTES`] of rows. A restore divides the keys among the groups with them.
    pub samples: Vec<Bytes>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Block {
    pub bytes: u64,
    /// Contains all rows of the block.
    pub span: Span,
}

/// Adjacent blocks of one object. One request reads them.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Extent {
    pub(crate) object: Bytes,
    pub(crate) offset: u64,
    pub(crate) block_bytes: Vec<u64>,
    pub span: Span,
    /// See [`Manifest::after`].
    pub(crate) after: Timestamp,
}

/// What a restore to one timestamp needs.
#[derive(Clone, Debug)]
pub struct Contents {
    pub at: Timestamp,
    /// The full copy, and the increments up to `at`.
    pub manifests: Vec<Manifest>,
}

/// The placement settings of the cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Placement {
    pub replicas: u8,
    pub range_bytes: u64,
    pub dead_after_ms: u64,
}

/// At the wall time `at_ms`, the clock of a node has jumped `by_ms` ahead. It has then run at half speed (ADR 19).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct ClockLead {
    pub at_ms: u64,
    pub by_ms: u64,
}

impl ClockLead {
    /// What the clock has shown at a wall time, if that was ahead.
    pub(crate) fn time_at(self, unix_ms: u64) -> u64 {
        unix_ms
            + unix_ms.checked_sub(self.at_ms).map_or(0, |since| (self.by_ms + 1).saturating_sub(since / 2))
    }
}

impl DataObject {
    pub const SAMPLE_BYTES: u64 = 1 << 20;

    pub fn bytes(&self) -> u64 {
        self.blocks.iter().map(|block| block.bytes).sum()
    }

    fn extents(&self, wanted: &SpanSet, after: Timestamp) -> Vec<Extent> {
        let mut extents: Vec<Extent> = Vec::new();
        let mut offset = 0;
        let mut is_adjacent = false;
        for Block { bytes, span } in &self.blocks {
            let is_wanted = wanted.overlaps(span.keys());
            match extents.last_mut() {
                _ if !is_wanted => {}
                Some(last) if is_adjacent => {
                    last.block_bytes.push(*bytes);
                    last.span.end = span.end.clone();
                }
                _ => extents.push(Extent {
                    object: self.name.clone(),
                    offset,
                    block_bytes: vec![*bytes],
                    span: span.clone(),
                    after,
                }),
            }
            is_adjacent = is_wanted;
            offset += bytes;
        }
        extents
    }
}

impl Extent {
    pub fn is_full_copy(&self) -> bool {
        self.after == Timestamp::ZERO
    }

    pub fn bytes(&self) -> u64 {
        self.block_bytes.iter().sum()
    }
}

impl Contents {
    pub fn objects(&self) -> impl Iterator<Item = &DataObject> {
        self.manifests.iter().flat_map(|manifest| &manifest.objects)
    }

    /// The blocks that may have rows of some keys.
    pub fn extents(&self, wanted: &SpanSet) -> Vec<Extent> {
        let mut extents = Vec::new();
        for manifest in &self.manifests {
            extents.extend(manifest.objects.iter().flat_map(|object| object.extents(wanted, manifest.after)));
        }
        extents
    }
}

/// Divides sorted rows into blocks, and returns each with its span.
pub(crate) fn blocks(rows: &[BackupRow], is_full_copy: bool) -> Vec<(Span, &[BackupRow])> {
    let mut blocks = Vec::new();
    for run in rows.chunk_by(|one, next| container_of(&one.key) == container_of(&next.key)) {
        let container = run.first().and_then(|row| container_of(&row.key));
        let limit = if container.is_none() && !is_full_copy {
            (run.iter().map(BackupRow::bytes).sum::<usize>() / CLIENT_BLOCKS).max(MIN_CLIENT_BLOCK_BYTES)
        } else {
            MAX_BLOCK_BYTES
        };
        for block in BackupRow::batches(run, limit) {
            let mut span = BackupRow::span_of(block);
            // A restore reads the manifests of all increments, so these must be small.
            if let Some(container) = container.filter(|_| !is_full_copy) {
                let length = container.len() + PARTITION_BYTES;
                span.start.truncate(length);
                span.end = span.end.get(..length).map_or(span.end.clone(), |end| Span::with_prefix(end).end);
            }
            blocks.push((span, block));
        }
    }
    blocks
}

/// The first sample is at a random position, so that small objects count too.
pub(crate) fn samples(rows: &[BackupRow]) -> Vec<Bytes> {
    let mut bytes = elastickv_sys::random::fast_u64() % DataObject::SAMPLE_BYTES;
    let mut samples = Vec::new();
    for row in rows {
        bytes += row.bytes() as u64;
        samples.resize((bytes / DataObject::SAMPLE_BYTES) as usize, row.key.clone());
    }
    samples
}

#[cfg(test)]
mod tests {
    use elastickv_fsm::record::assert_format;

    use super::*;

    #[test]
    fn the_records_of_a_manifest_can_gain_a_field() {
        let block = Block { bytes: 3, span: Span::with_prefix(b"k") };
        assert_format(&block, b"\x92\x03\x92\xc4\x01k\xc4\x01l");
        let object = DataObject { name: "n".into(), blocks: Vec::new(), samples: vec!["s".into()] };
        assert_format(&object, b"\x93\xc4\x01n\x90\x91\xc4\x01s");
        let manifest = Manifest {
            after: Timestamp::from_u64(1),
            up_to: Timestamp::from_u64(2),
            objects: Vec::new(),
            digest: Some(Digest { values: 3, sum: u128::from_be_bytes(*b"0123456789abcdef") }),
            placement: Some(Placement { replicas: 4, range_bytes: 5, dead_after_ms: 6 }),
            clock_leads: vec![ClockLead { at_ms: 7, by_ms: 8 }],
            settings: Some("s".into()),
            clock_steps: vec![ClockStep {
                from_ms: 9,
                until_ms: 10,
                outcome: elastickv_types::ClockStepOutcome::Accepted,
            }],
        };
        assert_format(
            &manifest,
            b"\x98\x01\x02\x90\x92\x03\xc4\x100123456789abcdef\x93\x04\x05\x06\x91\x92\x07\x08\xc4\x01s\x91\x93\x09\x0a\xa8Accepted",
        );
    }

    #[test]
    fn each_row_is_in_the_span_of_its_block_and_of_no_other() {
        let keys: [&[u8]; 7] = [
            b"client",
            b"\xff\xffdrSESSION",
            b"\xff\xffdtTABLE",
            b"\xff\xffiDATASET1\x3fiITEM",
            b"\xff\xffiDATASET2\x00iITEM",
            b"\xff\xffn",
            b"\xff\xffr\x00\x3f\xffkHASH",
        ];
        let rows = keys.map(|key| BackupRow::tombstone(key.into()));
        for is_full_copy in [true, false] {
            let blocks = blocks(&rows, is_full_copy);
            assert_eq!(blocks.len(), keys.len());
            for ((span, _), key) in blocks.iter().zip(keys) {
                assert!(keys.into_iter().filter(|other| span.keys().contains(other)).eq([key]), "{key:?}");
            }
        }
    }
}
