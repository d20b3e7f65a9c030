//! `identity.json`: the node and the cluster that a data directory belongs to.
//!
//! ```json
//! { "format": 8, "node_name": "n1", "store_id": "…", "cluster_id": "…", "cluster_name": "demo",
//!   "crc32c": "…" }
//! ```
//!
//! The store id is created with the directory. The cluster id and name are added once, when the node creates or joins a
//! cluster. If the node joins an encrypted cluster, `begins_with` contains one log index per group. The first snapshot
//! that the node receives must reach that index.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::{fmt, io};

use elastickv_sys::files::Files;
use elastickv_sys::small_file;
use elastickv_types::{ClusterId, ClusterName, NodeName, StoreId};

const FILE: &str = "identity.json";
/// The format of the whole data directory. Within one format, the cluster version decides what a build may write.
const FORMAT: u32 = 8;
const MAX_BYTES: u64 = 64 << 10;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Identity {
    pub node: NodeName,
    pub store: StoreId,
    pub cluster: Option<(ClusterId, ClusterName)>,
    /// `None` until the node has sent or accepted an invitation.
    pub cluster_secret: Option<ClusterSecret>,
    /// For each group id, the minimum index of the first snapshot. The map is empty unless the node joins an encrypted
    /// cluster.
    pub begins_with: BTreeMap<u64, u64>,
    /// Set before the first file is encrypted.
    pub has_encrypted_files: bool,
}

/// A random text that only invited nodes know.
#[derive(Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct ClusterSecret(pub String);

impl fmt::Debug for ClusterSecret {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("ClusterSecret(..)")
    }
}

impl Identity {
    /// The identity of a node that does not belong to a cluster yet.
    pub fn new(node: NodeName, store: StoreId) -> Self {
        Self {
            node,
            store,
            cluster: None,
            cluster_secret: None,
            begins_with: BTreeMap::new(),
            has_encrypted_files: false,
        }
    }

    /// The content of the file.
    pub fn to_bytes(&self) -> io::Result<Vec<u8>> {
        Ok(text(self)?)
    }
}

#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    #[error("cannot read or write {}: {error}", path.display())]
    Io { path: PathBuf, error: io::Error },
    #[error("{} {reason}", path.display())]
    Damaged { path: PathBuf, reason: String },
    #[error(
        "the data directory {} was written by {}: it has format {found}, but this build reads only format {FORMAT}",
        dir.display(),
        if *found < FORMAT { "0.1.0 or another earlier build" } else { "a later build" }
    )]
    Format { dir: PathBuf, found: u32 },
}

#[derive(Clone, serde::Serialize, serde::Deserialize)]
#[serde(deny_unknown_fields)]
struct IdentityFile {
    format: u32,
    node_name: NodeName,
    store_id: StoreId,
    #[serde(skip_serializing_if = "Option::is_none", default)]
    cluster_id: Option<ClusterId>,
    #[serde(skip_serializing_if = "Option::is_none", default)]
    cluster_name: Option<ClusterName>,
    #[serde(skip_serializing_if = "Option::is_none", default)]
    cluster_secret: Option<ClusterSecret>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty", default)]
    begins_with: BTreeMap<u64, u64>,
    has_encrypted_files: bool,
    /// Checksum of the fields above, as JSON without whitespace. Without the checksum, a changed character in an id
    /// would not be noticed.
    crc32c: String,
}

#[derive(serde::Deserialize)]
struct FormatField {
    format: u32,
}

pub fn identity_path(dir: &Path) -> PathBuf {
    dir.join(FILE)
}

/// Returns `None` if the directory has no identity file.
pub fn read_identity(files: &dyn Files, dir: &Path) -> Result<Option<Identity>, IdentityError> {
    small_file::read(&identity_path(dir), |path| {
        let read = || if files.exists(path)? { files.read(path, MAX_BYTES).map(Some) } else { Ok(None) };
        let bytes = read().map_err(|error| IdentityError::Io { path: path.to_owned(), error })?;
        bytes.map(|bytes| parse(path, &bytes)).transpose()
    })
}

/// Fails only for the directory of another build. That directory must stay as it is, so call this before any change.
pub fn check_format(files: &dyn Files, dir: &Path) -> Result<(), IdentityError> {
    match read_identity(files, dir) {
        Err(error @ IdentityError::Format { .. }) => Err(error),
        _ => Ok(()),
    }
}

/// Writes the identity durably.
pub fn write_identity(files: &dyn Files, dir: &Path, identity: &Identity) -> Result<(), IdentityError> {
    let path = identity_path(dir);
    let written = identity.to_bytes().and_then(|text| small_file::replace(files, &path, &text));
    written.map_err(|error| IdentityError::Io { path, error })
}

fn parse(path: &Path, bytes: &[u8]) -> Result<Identity, IdentityError> {
    let damaged = |reason: String| IdentityError::Damaged { path: path.to_owned(), reason };
    let invalid = |error| damaged(format!("is invalid: {error}"));
    // Another format may have other fields, so the number is read first.
    let FormatField { format } = serde_json::from_slice(bytes).map_err(invalid)?;
    if format != FORMAT {
        return Err(IdentityError::Format { dir: path.parent().unwrap_or(path).to_owned(), found: format });
    }
    let record: IdentityFile = serde_json::from_slice(bytes).map_err(invalid)?;
    let computed = record.checksum().map_err(|error| damaged(error.to_string()))?;
    if record.crc32c != computed {
        return Err(damaged(format!("has checksum {computed} instead of {}", record.crc32c)));
    }
    let cluster = match (record.cluster_id, record.cluster_name) {
        (Some(id), Some(name)) => Some((id, name)),
        (None, None) => None,
        _ => return Err(damaged("must contain both cluster id and cluster name, or neither".to_owned())),
    };
    let (node, store, begins_with) = (record.node_name, record.store_id, record.begins_with);
    Ok(Identity {
        node,
        store,
        cluster,
        cluster_secret: record.cluster_secret,
        begins_with,
        has_encrypted_files: record.has_encrypted_files,
    })
}

fn text(identity: &Identity) -> serde_json::Result<Vec<u8>> {
    let (cluster_id, cluster_name) = identity.cluster.clone().unzip();
    let mut record = IdentityFile {
        format: FORMAT,
        node_name: identity.node.clone(),
        store_id: identity.store,
        cluster_id,
        cluster_name,
        cluster_secret: identity.cluster_secret.clone(),
        begins_with: identity.begins_with.clone(),
        has_encrypted_files: identity.has_encrypted_files,
        crc32c: String::new(),
    };
    record.crc32c = record.checksum()?;
    let mut bytes = serde_json::to_vec_pretty(&record)?;
    bytes.push(b'\n');
    Ok(bytes)
}

impl IdentityFile {
    fn checksum(&self) -> serde_json::Result<String> {
        let without_checksum = Self { crc32c: String::new(), ..self.clone() };
        Ok(format!("{:08x}", elastickv_crc::crc32c(&serde_json::to_vec(&without_checksum)?)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_documented_examples_round_trip() {
        let page = include_str!("../../../../docs/internals/formats/identity.md");
        let mut files = 0;
        for part in page.split("```json\n").skip(1) {
            let (file, _) = part.split_once("```").unwrap();
            let identity = parse(Path::new(FILE), file.as_bytes()).unwrap();
            assert_eq!(String::from_utf8(text(&identity).unwrap()).unwrap(), file);
            files += 1;
        }
        assert_eq!(files, 2);
    }
}
