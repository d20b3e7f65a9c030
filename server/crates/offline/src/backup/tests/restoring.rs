//! Interrupts a restore after each file operation, and tests the disk states after a power failure.

use elastickv_datadir::{identity_path, read_identity};
use elastickv_types::ClusterId;

use super::*;
use crate::backup::{EmptyDir, RestoredNode};
use crate::{DataDir, DataDirError};

pub(super) async fn restore(
    files: SharedFiles,
    source: &Source,
    backup: &VerifiedBackup,
    dir: &Path,
) -> Result<(), BackupError> {
    let random = SystemRandom::shared();
    let cluster = ClusterId::from_random(random.bytes16());
    let rekeyed = backup.rekey(Some(&source.kek), cluster, &*random).await.unwrap();
    let node = RestoredNode {
        name: "r1".parse().unwrap(),
        address: "127.0.0.1:1".parse().unwrap(),
        cluster: "restored".parse().unwrap(),
        unix_ms: 9,
    };
    let progress = ProgressCounter::default();
    EmptyDir::open(files, dir)?.restore(
        backup,
        rekeyed,
        &node,
        &random,
        RateLimiter::unlimited(),
        &progress,
    )?;
    Ok(())
}

/// A restore with a record of all file operations.
struct RecordedRestore {
    source: Source,
    backup: VerifiedBackup,
    root: TempDir,
    call_log: Arc<CallLog>,
    /// The disk after the restore.
    complete: DiskImage,
}

impl RecordedRestore {
    async fn new() -> Self {
        let source = Source::new().await;
        let (backup, root) = (source.backup(), tempfile::tempdir().unwrap());
        let (files, call_log) =
            RecordingFiles::over(SystemFiles::shared(), DiskImage::empty(root.path())).unwrap();
        restore(files, &source, &backup, &root.path().join("node")).await.unwrap();
        let complete = call_log.disk_after(call_log.len()).unwrap().states(1, 1).next().unwrap();
        Self { source, backup, root, call_log, complete }
    }

    fn dir(&self) -> PathBuf {
        self.root.path().join("node")
    }

    /// Whether a node could start from this disk state. If it could, but a file is incomplete, this method returns an
    /// error.
    fn is_node(&self, image: &DiskImage) -> Result<bool, PathBuf> {
        let identity = read_identity(&*image.to_memory(), &self.dir());
        let has_identity = identity.map_err(|_| identity_path(&self.dir()))?.is_some();
        let missing =
            self.complete.files().iter().find(|(path, bytes)| image.get(path) != Some(bytes.as_slice()));
        match (has_identity, missing) {
            (true, Some((path, _))) => Err(path.clone()),
            (has_identity, _) => Ok(has_identity),
        }
    }

    /// Repeats the restore, as an operator would.
    async fn repeat(&self, image: &DiskImage) {
        let (_temp, relocate) = write_image(image, self.root.path());
        let (files, dir) = (SystemFiles::shared(), relocate(&self.dir()));
        if files.exists(&identity_path(&dir)).unwrap() {
            let again = restore(files.clone(), &self.source, &self.backup, &dir).await;
            assert!(matches!(again, Err(BackupError::NotEmpty { .. })), "{again:?}");
            return;
        }
        let opened = DataDir::open(files.clone(), &dir);
        assert!(matches!(opened, Err(DataDirError::NotADataDir { .. })), "{opened:?}");
        restore(files.clone(), &self.source, &self.backup, &dir).await.unwrap();
        let names = |below: &str| files.list(&dir.join(below)).unwrap();
        assert_eq!(names(""), ["LOCK", "encryption", "groups", "identity.json"]);
        assert_eq!(names("groups/1/snapshots").len(), 1, "only the snapshot of this restore");
        assert_eq!(names("encryption"), ["keys.json"]);
        let held = DataDir::open(files, &dir).unwrap();
        assert_eq!(held.sidecar().load().unwrap().unwrap().sidecar().keys.len(), 4);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_interrupted_restore_is_not_a_valid_node_and_can_be_repeated() {
    let recorded = RecordedRestore::new().await;
    let calls = recorded.call_log.len();
    let (mut nodes, mut others) = (0, 0);
    for call in 0..=calls {
        let disk = recorded.call_log.disk_after(call).unwrap();
        for (number, image) in disk.states(max_states(), call as u64).enumerate() {
            let is_node = recorded.is_node(&image).unwrap_or_else(|missing| {
                panic!("after {call} of {calls} calls a node without {}", missing.display())
            });
            assert!(is_node || call < calls, "acknowledged but lost");
            (nodes, others) = (nodes + u32::from(is_node), others + u32::from(!is_node));
            if number == call % 5 {
                recorded.repeat(&image).await;
            }
        }
    }
    assert!(nodes > 0 && others > 100, "{nodes} nodes, {others} unfinished ones");
}

/// Control test: if nothing is synced, an incomplete directory can look like a valid data directory.
#[tokio::test(flavor = "multi_thread")]
async fn control_without_syncs_an_incomplete_restore_looks_valid() {
    let recorded = RecordedRestore::new().await;
    for unsynced in [
        |op: &FileOperation| matches!(op, FileOperation::Sync(_)),
        |op: &FileOperation| matches!(op, FileOperation::SyncDir(_)),
    ] {
        let disk = recorded.call_log.disk_after_without(recorded.call_log.len(), unsynced).unwrap();
        let found = disk.states(256, 1).filter(|image| recorded.is_node(image).is_err()).count();
        assert!(found > 0, "no incomplete node was found");
    }
}

#[tokio::test]
async fn a_directory_with_unrelated_files_is_not_changed() {
    let source = Source::new().await;
    let (backup, root) = (source.backup(), tempfile::tempdir().unwrap());
    let dir = root.path().join("node");
    fs::create_dir_all(dir.join("groups")).unwrap();
    let files = SystemFiles::shared();
    let refused = restore(files.clone(), &source, &backup, &dir).await;
    assert!(matches!(refused, Err(BackupError::NotEmpty { .. })), "no restore was started here: {refused:?}");
    assert_eq!(files.list(&dir).unwrap(), ["groups"], "no lock file is created");
    fs::write(dir.join("identity.json.restoring"), "").unwrap();
    fs::write(dir.join("letter"), "dear").unwrap();
    let refused = restore(files.clone(), &source, &backup, &dir).await;
    assert!(matches!(refused, Err(BackupError::NotEmpty { .. })), "{refused:?}");
    fs::remove_file(dir.join("letter")).unwrap();
    restore(files, &source, &backup, &dir).await.unwrap();
}

#[test]
fn a_newly_formatted_volume_counts_as_empty() {
    let dir = tempfile::tempdir().unwrap();
    fs::create_dir(dir.path().join("lost+found")).unwrap();
    EmptyDir::open(SystemFiles::shared(), dir.path()).unwrap();
}

#[test]
#[ignore = "second tier: needs root"]
fn root_creates_no_files_in_the_directory_of_another_user() {
    let dir = tempfile::tempdir().unwrap();
    std::os::unix::fs::chown(dir.path(), Some(12345), None).unwrap();
    let opened = EmptyDir::open(SystemFiles::shared(), dir.path());
    let Err(BackupError::DataDir(refused)) = opened else { panic!("{opened:?}") };
    assert!(matches!(refused, DataDirError::OtherUser { owner: 12345, user: 0, .. }), "{refused:?}");
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0, "no lock file is created");
}
