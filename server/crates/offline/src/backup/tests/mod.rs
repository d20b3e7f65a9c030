//! Crash tests for creating and restoring backups.

#![allow(clippy::disallowed_methods, clippy::indexing_slicing, reason = "tests write files directly")]

mod creating;
mod distributed;
mod format;
mod restoring;

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use elastickv_consensus::{Member, single_member_record};
use elastickv_fsm::{
    AppliedState, ControlState, EncryptionStage, GroupState, KeyRow, KeyState, KeyWrapping, LogEncryption,
    SnapshotHead, SnapshotWriter, UnixMillis,
};
use elastickv_kek::{Kek, KekUri};
use elastickv_mvcc::{EncryptedOnly, KeystoreCipher, RowCipher, RowDraft, RowKey};
use elastickv_sys::files::{SharedFiles, SystemFiles};
use elastickv_sys::random::SystemRandom;
use elastickv_test_support::recording_files::{CallLog, RecordingFiles};
use elastickv_test_support::simulated_disk::{DiskImage, FileOperation};
use elastickv_test_support::test_keys;
use elastickv_types::{GroupId, KeyId, LogId, LogIndex, Purpose, StoreId, Term, Timestamp};
use tempfile::TempDir;
use tokio::time::Instant;

use super::{Backup, BackupError, BackupPart, BackupPlan, UnfinishedBackup, VerifiedBackup};
use crate::{ProgressCounter, RateLimiter};

/// Maximum number of disk states to test per file operation. If there are more, a sample is tested.
fn max_states() -> u64 {
    if std::env::var("ELASTICKV_SCALE").is_ok_and(|scale| scale == "full") { 512 } else { 12 }
}

const ROWS: u64 = 40;

/// An encrypted snapshot and its KEK.
struct Source {
    dir: TempDir,
    kek: Kek,
    snapshot: Vec<u8>,
}

impl Source {
    async fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let kek_file = dir.path().join("kek");
        elastickv_kek::file::generate(&kek_file, &SystemRandom).unwrap();
        let kek = Kek::open(&KekUri::File(kek_file), SystemRandom::shared()).unwrap();
        let path = dir.path().join("snapshot");
        let head = head(&kek).await;
        let mut writer = SnapshotWriter::create(&SystemFiles, &path, &head).unwrap();
        let keystore = test_keys::keystore("n1");
        test_keys::adopt(&keystore, &test_keys::table(keystore.load_token(), Some(LogIndex::new(5))));
        let cipher = KeystoreCipher::new(keystore, EncryptedOnly::default());
        for number in 0..ROWS {
            let key = RowKey::encode(format!("key-{number:03}").as_bytes(), Timestamp::from_u64(1 + number));
            let draft = RowDraft { tombstone: false, expire_at: 0, body: b"a value that is encrypted" };
            writer.row(&key, &cipher.encrypt(&key, draft).unwrap()).unwrap();
        }
        writer.finish().unwrap();
        Self { kek, snapshot: fs::read(path).unwrap(), dir }
    }

    fn plan(&self) -> BackupPlan {
        BackupPlan {
            cluster_id: test_keys::cluster(),
            cluster_name: "source".parse().unwrap(),
            node_name: "n1".parse().unwrap(),
            taken_at: "2026-11-21T10:00:00Z".to_owned(),
            read_ts: None,
            parts: vec![BackupPart {
                group_id: GroupId::CONTROL,
                snapshot_id: [3; 16],
                bytes: self.snapshot.len() as u64,
                crc32c: crc32c::crc32c(&self.snapshot),
                node_name: None,
            }],
        }
    }

    /// Fetches the missing data in pieces, like `backup create`.
    fn fill(&self, partial: UnfinishedBackup) -> Result<(), BackupError> {
        for part in &partial.plan.parts {
            loop {
                let mut part_file = partial.open_part(part)?;
                let missing = self.snapshot.get(part_file.len as usize..).unwrap_or_default();
                missing.chunks(3000).try_for_each(|piece| part_file.append(piece))?;
                if partial.check_part(part, part_file)? {
                    break;
                }
            }
        }
        partial.finish(RateLimiter::unlimited(), &ProgressCounter::default()).map(drop)
    }

    /// Creates a complete backup.
    fn backup(&self) -> VerifiedBackup {
        let dir = self.dir.path().join("backup");
        self.fill(UnfinishedBackup::create(SystemFiles::shared(), &dir, self.plan()).unwrap()).unwrap();
        verify(SystemFiles::shared(), &dir).unwrap()
    }
}

fn verify(files: SharedFiles, dir: &Path) -> Result<VerifiedBackup, BackupError> {
    Backup::open(files, dir)?.verify(RateLimiter::unlimited(), &ProgressCounter::default())
}

async fn head(kek: &Kek) -> SnapshotHead {
    let mut keys = Vec::new();
    for (raw, purpose) in [(1, Purpose::Storage), (2, Purpose::Raft)] {
        let id = KeyId::from_u32(raw).unwrap();
        let material = test_keys::material(id, purpose);
        let wrapped = kek.wrap(test_keys::cluster(), &material, Instant::now() + Duration::from_secs(10));
        let wrapped = wrapped.await.unwrap();
        let row = KeyRow {
            purpose,
            state: KeyState::Active,
            commitment: material.commitment(),
            created: LogIndex::new(3),
            created_at: UnixMillis::new(7),
            wrapping: KeyWrapping::new(wrapped.key, wrapped.by),
        };
        keys.push((id, row));
    }
    let index = |raw| Some(LogIndex::new(raw));
    let control = ControlState {
        stage: EncryptionStage::of(index(3), index(5), index(6)).unwrap(),
        keys: keys.into_iter().collect(),
        control_index: index(6),
        keyring_version: index(3),
        ..ControlState::default()
    };
    let raft = LogEncryption { cutover: index(6), ..LogEncryption::default() };
    let state = GroupState {
        last_commit_ts: Timestamp::from_u64(ROWS),
        raft: Arc::new(raft),
        control: Some(Arc::new(control)),
        ..GroupState::new(GroupId::CONTROL)
    };
    let last = LogId::new(Term::new(2), LogIndex::new(50));
    let member = Member {
        name: "n1".parse().unwrap(),
        address: "127.0.0.1:1".parse().unwrap(),
        store_id: StoreId::from_bytes([1; 16]),
    };
    SnapshotHead {
        group: GroupId::CONTROL,
        applied: AppliedState { last: Some(last), state, ..AppliedState::new(GroupId::CONTROL) },
        membership: single_member_record(&member, last),
        keyring_version: index(3),
    }
}

/// Writes the disk state after a power failure to a new directory.
fn write_image(image: &DiskImage, root: &Path) -> (TempDir, impl Fn(&Path) -> PathBuf) {
    let temp = tempfile::tempdir().unwrap();
    let (from, to) = (root.to_owned(), temp.path().to_owned());
    let relocate = move |path: &Path| to.join(path.strip_prefix(&from).unwrap());
    for dir in image.dirs() {
        fs::create_dir_all(relocate(dir)).unwrap();
    }
    for (path, bytes) in image.files() {
        fs::write(relocate(path), bytes).unwrap();
    }
    (temp, relocate)
}
