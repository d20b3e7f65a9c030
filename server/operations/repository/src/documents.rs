//! The JSON documents of a backup.

use bytes::Bytes;
use elastickv_types::{ClusterId, KekLabel, KeyId, Span, SpanSet, Timestamp};
use serde::{Deserialize, Serialize};

use crate::Digest;

pub(crate) const FORMAT: u32 = 1;

/// Not encrypted, but every other object is bound to its checksum. It never changes.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BackupHeader {
    pub format: u32,
    pub id: String,
    pub cluster_id: ClusterId,
    /// The timestamp of the full copy.
    pub from: Timestamp,
    /// Whether the schedule of the cluster has created the backup.
    pub scheduled: bool,
    /// `None` if the backup is not encrypted.
    pub key: Option<WrappedBackupKey>,
}

#[derive(Clone, PartialEq, Eq, derive_more::Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[debug("WrappedBackupKey({kek:?})")]
pub struct WrappedBackupKey {
    pub id: KeyId,
    #[serde(with = "hex")]
    pub wrapped: Vec<u8>,
    pub kek: KekLabel,
}

/// How far a backup reaches. Not encrypted, but authenticated.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Summary {
    pub until: Timestamp,
    pub manifests: u64,
    /// The size of the data objects and the manifests of the full copy, and of all increments.
    pub full_bytes: u64,
    pub increment_bytes: u64,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct SignedSummary {
    pub id: String,
    pub summary: Summary,
    #[serde(with = "hex")]
    pub proof: Vec<u8>,
}

/// The full copy, or an increment.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Manifest {
    /// An increment has all versions after this timestamp. Zero for the full copy.
    pub after: Timestamp,
    pub up_to: Timestamp,
    /// If several objects have versions of one key, the first has the newest versions.
    pub objects: Vec<DataObject>,
    /// The digest of the full copy.
    pub digest: Digest,
    pub placement: Option<Placement>,
    pub clock_leads: Vec<ClockLead>,
}

#[derive(Clone, PartialEq, Eq, derive_more::Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[debug("DataObject({name:?}, {bytes} bytes)")]
pub struct DataObject {
    /// `None` if the spans of a full copy contain no values.
    pub name: Option<String>,
    pub bytes: u64,
    pub rows: u64,
    /// All rows are in these spans. An object of the full copy has all values of its spans.
    #[serde(with = "hex_spans")]
    pub spans: SpanSet,
    /// One key for each [`Self::SAMPLE_BYTES`] of rows. A restore divides the keys among the groups with them.
    #[serde(with = "hex_keys")]
    pub samples: Vec<Bytes>,
}

impl DataObject {
    pub const SAMPLE_BYTES: u64 = 1 << 20;
}

/// The placement settings of the cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Placement {
    pub replicas: u8,
    pub range_bytes: u64,
    pub dead_after_ms: u64,
}

/// At the wall time `at_ms`, the clock of a node has jumped `by_ms` ahead. It has then run at half speed (ADR 19).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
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

mod hex_keys {
    use serde::de::Error;
    use serde::{Deserializer, Serializer};

    use super::{Bytes, Deserialize};

    pub fn serialize<S: Serializer>(keys: &[Bytes], serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(keys.iter().map(hex::encode))
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<Bytes>, D::Error> {
        let decode = |text: String| hex::decode(text).map(Bytes::from).map_err(D::Error::custom);
        Vec::<String>::deserialize(deserializer)?.into_iter().map(decode).collect()
    }
}

/// The start and the end of each span, in one list.
mod hex_spans {
    use serde::{Deserializer, Serializer};

    use super::{Span, SpanSet, hex_keys};

    pub fn serialize<S: Serializer>(spans: &SpanSet, serializer: S) -> Result<S::Ok, S::Error> {
        let bounds = spans.iter().flat_map(|span| [span.start.clone(), span.end.clone()]);
        hex_keys::serialize(&Vec::from_iter(bounds), serializer)
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<SpanSet, D::Error> {
        let bounds = hex_keys::deserialize(deserializer)?;
        Ok(bounds.as_chunks().0.iter().cloned().map(|[start, end]| Span { start, end }).collect())
    }
}
