//! `MANIFEST.json`: the contents of a backup.

use std::collections::BTreeMap;
use std::path::Path;

use elastickv_sys::files::Files;
use elastickv_types::{ClusterId, ClusterName, GroupId, NodeName, Span, Timestamp};
use serde::{Deserialize, Serialize};

use super::{BackupError, MAX_JSON_BYTES, io_at, unreadable};

pub(super) const SINGLE_GROUP_SCHEMA: &str = "elastickv.backup/v3";
pub(super) const DISTRIBUTED_SCHEMA: &str = "elastickv.backup/v4";
pub(super) const FILE: &str = "MANIFEST.json";

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Manifest {
    pub schema: String,
    pub cluster_id: ClusterId,
    pub cluster_name: ClusterName,
    /// The node that prepared the backup.
    pub node_name: NodeName,
    /// The time of the backup in RFC 3339 format, according to the clock of that node.
    pub taken_at: String,
    /// The backup contains the writes up to this timestamp. It is a string, because a JSON number would lose precision.
    pub read_ts: String,
    /// The log index in the control group from which rows are encrypted.
    pub storage_envelope_cutover_index: Option<u64>,
    pub groups: Vec<GroupFacts>,
    pub files: BTreeMap<String, FileFacts>,
    /// The keys that encrypt the values in the backup.
    pub keys: Vec<KeyCount>,
    /// Number of plaintext values.
    pub clear_rows: u64,
    /// Checksum of the fields above, as JSON without whitespace.
    pub crc32c: String,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct GroupFacts {
    pub group_id: GroupId,
    pub file: String,
    /// Term and index of the last log entry in the snapshot.
    pub term: u64,
    pub applied_index: u64,
    /// Log entries after this index are encrypted.
    pub raft_envelope_cutover_index: Option<u64>,
    pub rows: u64,
    pub locks: u64,
    /// The keys that this part provides. Only a distributed backup has this field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub spans: Option<Vec<SpanFacts>>,
}

/// The keys from `start` (inclusive) to `end` (exclusive), in hex. An empty `end` means no upper bound.
#[derive(Clone, PartialEq, Eq, derive_more::Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[debug("SpanFacts")]
pub struct SpanFacts {
    pub start: String,
    pub end: String,
}

impl SpanFacts {
    /// The spans that one group provides.
    pub(super) fn of(sources: &[(Span, GroupId)], group: GroupId) -> Vec<Self> {
        let spans = sources.iter().filter(|(_, source)| *source == group);
        spans.map(|(span, _)| Self { start: hex::encode(&span.start), end: hex::encode(&span.end) }).collect()
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FileFacts {
    pub bytes: u64,
    pub sha256: String,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct KeyCount {
    pub key_id: u32,
    /// Number of values and locks that are encrypted with this key.
    pub rows: u64,
}

#[derive(Deserialize)]
struct SchemaField {
    schema: String,
}

impl Manifest {
    /// The content of the file.
    pub fn text(mut self) -> serde_json::Result<Vec<u8>> {
        self.crc32c = self.checksum()?;
        let mut text = serde_json::to_vec_pretty(&self)?;
        text.push(b'\n');
        Ok(text)
    }

    pub fn read(files: &dyn Files, dir: &Path) -> Result<Self, BackupError> {
        let path = dir.join(FILE);
        if !files.exists(&path).map_err(io_at(&path))? {
            return Err(BackupError::NoManifest { dir: dir.to_owned() });
        }
        Self::parse(&path, &files.read(&path, MAX_JSON_BYTES).map_err(io_at(&path))?)
    }

    pub(super) fn parse(path: &Path, text: &[u8]) -> Result<Self, BackupError> {
        let invalid = |error: serde_json::Error| unreadable(path, error);
        let SchemaField { schema } = serde_json::from_slice(text).map_err(invalid)?;
        if schema != SINGLE_GROUP_SCHEMA && schema != DISTRIBUTED_SCHEMA {
            return Err(BackupError::Schema { path: path.to_owned(), found: schema });
        }
        let manifest: Self = serde_json::from_slice(text).map_err(invalid)?;
        if manifest.checksum().map_err(invalid)? != manifest.crc32c {
            return Err(BackupError::ChecksumMismatch { path: path.to_owned() });
        }
        // All files must be directly in the backup directory.
        let plain = |name: &String| !name.is_empty() && !name.starts_with('.') && !name.contains('/');
        if !manifest.files.keys().all(plain) {
            return Err(unreadable(path, "it lists a file outside of the backup directory"));
        }
        if manifest.read_ts.parse::<u64>().is_err() {
            return Err(unreadable(path, "its read_ts is not a timestamp"));
        }
        Ok(manifest)
    }

    fn checksum(&self) -> serde_json::Result<String> {
        let without_checksum = Self { crc32c: String::new(), ..self.clone() };
        Ok(format!("{:08x}", crc32c::crc32c(&serde_json::to_vec(&without_checksum)?)))
    }

    /// The timestamp of a distributed backup. `None` if the backup has only one part.
    pub(super) fn distributed_at(&self) -> Option<Timestamp> {
        self.read_ts.parse().ok().filter(|_| self.schema == DISTRIBUTED_SCHEMA).map(Timestamp::from_u64)
    }

    pub fn group(&self, group_id: GroupId) -> Option<&GroupFacts> {
        self.groups.iter().find(|group| group.group_id == group_id)
    }
}
