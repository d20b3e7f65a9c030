//! The permanent identity of this node, stored as `identity.json` in its data directory.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use elastickv_datadir::{self as datadir, ClusterSecret, IdentityError};
use elastickv_keyring::SIDECAR_DIR;
use elastickv_sys::files::SharedFiles;
use elastickv_sys::random::Random;
use elastickv_sys::small_file;
use elastickv_types::{ClusterId, ClusterName, GroupId, LogIndex, NodeName, StoreId};
use parking_lot::Mutex;
use subtle::ConstantTimeEq;

use crate::exit::StopReason;

pub const IDENTITY_DAMAGED: &str = "restore the file from a copy; if there is no copy, keep this data directory, remove \
                                    the member, and join with a new directory under a new name";

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ClusterIdentity {
    pub id: ClusterId,
    pub name: ClusterName,
}

/// For each group, the minimum index of a new node's first snapshot. The entries up to this index are plaintext, so the
/// node must not receive them as log entries.
pub type RequiredSnapshots = BTreeMap<GroupId, LogIndex>;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum JoinError {
    #[error("this node already belongs to cluster {name} ({id})")]
    Foreign { name: ClusterName, id: ClusterId },
    #[error("cannot write the identity file: {0}")]
    Write(String),
}

#[derive(Debug)]
pub struct LocalIdentity {
    dir: PathBuf,
    files: SharedFiles,
    record: Mutex<datadir::Identity>,
}

impl LocalIdentity {
    /// Reads the identity, or creates one for a new data directory.
    pub fn load(
        files: &SharedFiles,
        dir: &Path,
        name: &NodeName,
        new_store_id: impl FnOnce() -> StoreId,
    ) -> Result<Self, StopReason> {
        let record = match datadir::read_identity(&**files, dir)? {
            Some(record) => record,
            None => {
                check_not_orphaned(files, dir)?;
                let record = datadir::Identity::new(name.clone(), new_store_id());
                datadir::write_identity(&**files, dir, &record)?;
                record
            }
        };
        if record.node != *name {
            return Err(StopReason::refused(
                "NodeNameMismatch",
                format!("{} belongs to node {}, not to {name}", dir.display(), record.node),
                "start it with the name of that node, or use another data directory",
            ));
        }
        Ok(Self { dir: dir.to_owned(), files: files.clone(), record: Mutex::new(record) })
    }

    pub fn path(&self) -> PathBuf {
        datadir::identity_path(&self.dir)
    }

    /// Calls `check` with the path and the correct content of the file, which cannot change meanwhile.
    pub fn with_file(&self, check: impl FnOnce(&Path, &[u8]) -> io::Result<()>) -> io::Result<()> {
        let record = self.record.lock();
        check(&self.path(), &record.to_bytes()?)
    }

    pub fn node_name(&self) -> NodeName {
        self.record.lock().node.clone()
    }

    pub fn store_id(&self) -> StoreId {
        self.record.lock().store
    }

    pub fn cluster(&self) -> Option<ClusterIdentity> {
        let cluster = self.record.lock().cluster.clone();
        cluster.map(|(id, name)| ClusterIdentity { id, name })
    }

    pub fn cluster_id(&self) -> Option<ClusterId> {
        self.record.lock().cluster.as_ref().map(|(id, _)| *id)
    }

    pub fn cluster_secret(&self) -> Option<ClusterSecret> {
        self.record.lock().cluster_secret.clone()
    }

    pub fn is_cluster_secret(&self, text: &str) -> bool {
        let record = self.record.lock();
        record.cluster_secret.as_ref().is_some_and(|own| own.0.as_bytes().ct_eq(text.as_bytes()).into())
    }

    /// Returns the secret for an invitation. The first node of a cluster creates it before its first invitation.
    pub fn get_or_create_secret(&self, random: &dyn Random) -> Result<ClusterSecret, JoinError> {
        let mut record = self.record.lock();
        let mut updated = record.clone();
        let create = || ClusterSecret(hex::encode(random.bytes16()));
        let secret = updated.cluster_secret.get_or_insert_with(create).clone();
        self.save(&mut record, updated).map(|()| secret)
    }

    pub fn has_encrypted_files(&self) -> bool {
        self.record.lock().has_encrypted_files
    }

    pub fn record_encrypted_files(&self) -> Result<(), JoinError> {
        let mut record = self.record.lock();
        let updated = datadir::Identity { has_encrypted_files: true, ..record.clone() };
        self.save(&mut record, updated)
    }

    pub fn required_snapshots(&self) -> RequiredSnapshots {
        let entry = |(&group, &index): (&u64, &u64)| Some((GroupId::from_u64(group)?, LogIndex::new(index)));
        self.record.lock().begins_with.iter().filter_map(entry).collect()
    }

    /// Joins a cluster permanently. If the node has already joined, the call only raises the stored indexes to the values
    /// in `required`. This happens if the cluster enabled encryption between two invitations.
    pub fn join(
        &self,
        cluster: &ClusterIdentity,
        secret: Option<ClusterSecret>,
        required: &RequiredSnapshots,
    ) -> Result<(), JoinError> {
        let mut record = self.record.lock();
        if let Some((id, name)) = record.cluster.clone()
            && id != cluster.id
        {
            return Err(JoinError::Foreign { name, id });
        }
        let mut updated = record.clone();
        updated.cluster.get_or_insert_with(|| (cluster.id, cluster.name.clone()));
        updated.cluster_secret = updated.cluster_secret.or(secret);
        for (group, min_index) in required {
            let stored = updated.begins_with.entry(group.get()).or_default();
            *stored = (*stored).max(min_index.get());
        }
        self.save(&mut record, updated)
    }

    fn save(&self, record: &mut datadir::Identity, updated: datadir::Identity) -> Result<(), JoinError> {
        if updated == *record {
            return Ok(());
        }
        datadir::write_identity(&*self.files, &self.dir, &updated)
            .map_err(|error| JoinError::Write(error.to_string()))?;
        *record = updated;
        Ok(())
    }
}

/// Fails if the directory has data but no identity file. A new identity would assign the old data to another node.
fn check_not_orphaned(files: &SharedFiles, dir: &Path) -> Result<(), StopReason> {
    let path = datadir::identity_path(dir);
    let unlisted = |error| StopReason::from(IdentityError::Io { path: dir.to_owned(), error }).temporary();
    let names = files.list(dir).map_err(unlisted)?;
    let has = |wanted: &Path| names.iter().any(|name| dir.join(name) == wanted);
    let what = format!("{} is missing, but the directory contains data of a node", path.display());
    let stop = StopReason::refused("IdentityMissing", what, IDENTITY_DAMAGED);
    if has(&path) || has(&small_file::copy_path(&path)) {
        // The file has returned since the attempt to read it.
        Err(stop.temporary())
    } else if has(&dir.join(datadir::GROUPS_DIR)) || has(&dir.join(SIDECAR_DIR)) {
        Err(stop)
    } else {
        Ok(())
    }
}

impl From<IdentityError> for StopReason {
    fn from(error: IdentityError) -> Self {
        let (name, remedy) = match error {
            IdentityError::Io { .. } => {
                ("IdentityUnreadable", "check the file system and the owner of the data directory")
            }
            IdentityError::Damaged { .. } => ("IdentityDamaged", IDENTITY_DAMAGED),
            IdentityError::Format { .. } => (
                "DataDirFormat",
                "nothing was changed; start the build that wrote it; to move the data to this build, use `elastickv-admin kv export` and `kv import`",
            ),
        };
        StopReason::refused(name, error, remedy)
    }
}

#[cfg(test)]
mod tests {
    use elastickv_sys::files::SystemFiles;
    use elastickv_test_support::failing_files::{ENOENT, FailingFiles, FailureRule, FileCall};

    use super::*;
    use crate::exit::ServerExitCode;

    fn load(dir: &Path, name: &str) -> Result<LocalIdentity, StopReason> {
        LocalIdentity::load(&SystemFiles::shared(), dir, &name.parse().unwrap(), || {
            StoreId::from_bytes([1; 16])
        })
    }

    fn cluster(byte: u8) -> ClusterIdentity {
        ClusterIdentity { id: ClusterId::from_bytes([byte; 16]), name: "demo".parse().unwrap() }
    }

    #[test]
    fn a_directory_belongs_to_one_node_and_one_cluster() {
        let dir = tempfile::tempdir().unwrap();
        let first = load(dir.path(), "n1").unwrap();
        assert_eq!(first.cluster(), None);
        let open = RequiredSnapshots::new();
        first.join(&cluster(1), None, &open).unwrap();
        first.join(&cluster(1), None, &open).unwrap();
        assert!(matches!(first.join(&cluster(2), None, &open), Err(JoinError::Foreign { .. })));
        assert_eq!(load(dir.path(), "n1").unwrap().cluster(), Some(cluster(1)));
        assert_eq!(load(dir.path(), "n2").unwrap_err().name, "NodeNameMismatch");
    }

    #[test]
    fn the_index_of_a_required_snapshot_is_stored_and_never_decreases() {
        let dir = tempfile::tempdir().unwrap();
        let identity = load(dir.path(), "n4").unwrap();
        let snapshots = |index: Option<u64>| -> RequiredSnapshots {
            index.into_iter().map(|index| (GroupId::CONTROL, LogIndex::new(index))).collect()
        };
        for (required, stored) in
            [(None, None), (Some(7), Some(7)), (Some(9), Some(9)), (Some(8), Some(9)), (None, Some(9))]
        {
            identity.join(&cluster(1), None, &snapshots(required)).unwrap();
            assert_eq!(identity.required_snapshots(), snapshots(stored));
            assert_eq!(load(dir.path(), "n4").unwrap().required_snapshots(), snapshots(stored));
        }
    }

    #[test]
    #[expect(clippy::disallowed_methods, reason = "the test damages the file from outside")]
    fn a_damaged_or_missing_identity_is_rejected() {
        let dir = tempfile::tempdir().unwrap();
        load(dir.path(), "n1").unwrap();
        let path = datadir::identity_path(dir.path());
        let good = std::fs::read_to_string(&path).unwrap();
        let refusal = |text: &str| {
            std::fs::write(&path, text).unwrap();
            load(dir.path(), "n1").unwrap_err().name
        };
        assert_eq!(refusal(&good.replace("\"format\": 8", "\"format\": 7")), "DataDirFormat");
        assert_eq!(refusal(r#"{"format": 9, "other_field": 1}"#), "DataDirFormat");
        assert_eq!(refusal(&good.replace("store_id", "stored_id")), "IdentityDamaged");
        assert_eq!(refusal(&good.replace("0101-", "0102-")), "IdentityDamaged");
        assert_eq!(refusal(""), "IdentityDamaged");
    }

    #[test]
    fn a_directory_with_files_of_a_node_gets_no_new_identity() {
        for name in ["groups", "encryption"] {
            let dir = tempfile::tempdir().unwrap();
            SystemFiles.create_dir_all(&dir.path().join(name)).unwrap();
            assert_eq!(load(dir.path(), "n1").unwrap_err().name, "IdentityMissing");
            assert!(!datadir::identity_path(dir.path()).exists());
        }
    }

    #[test]
    fn an_identity_that_is_missing_for_a_moment_is_not_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let first = load(dir.path(), "n1").unwrap().store_id();
        let (files, failures) = FailingFiles::over(SystemFiles::shared());
        failures.add(FailureRule::every(FileCall::Read, ENOENT).on("identity.json"));
        let loaded = LocalIdentity::load(&files, dir.path(), &"n1".parse().unwrap(), || unreachable!());
        assert_eq!(loaded.unwrap_err().exit, ServerExitCode::Fault);
        assert_eq!(load(dir.path(), "n1").unwrap().store_id(), first);
    }
}
