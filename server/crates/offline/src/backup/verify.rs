//! Verifies a backup: its checksums, its structure and its keys.

use std::path::{Path, PathBuf};

use elastickv_crypto::{Dek, KeyMaterial, RowContext, Storage};
use elastickv_fsm::{KeyState, SnapshotHead, read_snapshot_head};
use elastickv_mvcc::{ROW_HEADER_BYTES, RowHeader};
use elastickv_sys::files::SharedFiles;
use elastickv_types::{GroupId, KeyId, Span};

use super::checksum::file_facts;
use super::keys::{self, BackupKey, BackupKeys};
use super::manifest::{GroupFacts, Manifest, SpanFacts};
use super::sources::sources;
use super::value_counts::ValueCounts;
use super::{BackupError, MAX_JSON_BYTES, io_at, unreadable};
use crate::rate_limiter::ReadMeter;
use crate::{ProgressCounter, RateLimiter};

/// A backup whose manifest has been read.
#[derive(Clone, Debug)]
pub struct Backup {
    pub(super) files: SharedFiles,
    pub(super) dir: PathBuf,
    pub manifest: Manifest,
    /// `None` if the backup contains no keys.
    pub keys: Option<BackupKeys>,
}

/// A backup that has been verified completely.
#[derive(Clone, Debug)]
pub struct VerifiedBackup {
    pub backup: Backup,
    /// The header of the control group's snapshot.
    pub head: SnapshotHead,
    pub counts: ValueCounts,
    pub bytes: u64,
}

impl Backup {
    pub fn open(files: SharedFiles, dir: &Path) -> Result<Self, BackupError> {
        let manifest = Manifest::read(&*files, dir)?;
        let path = dir.join(keys::FILE);
        let exists = files.exists(&path).map_err(io_at(&path))?;
        let text = exists.then(|| files.read(&path, MAX_JSON_BYTES)).transpose().map_err(io_at(&path))?;
        let keys = text.map(|text| keys::parse(&path, &text)).transpose();
        let keys = match keys {
            // The file is unreadable. If its checksum is wrong too, report the checksum, which is the likely cause.
            Err(BackupError::Unreadable { .. }) if !matches_manifest(&*files, &path, &manifest) => {
                return Err(BackupError::ChecksumMismatch { path });
            }
            keys => keys?,
        };
        Ok(Self { files, dir: dir.to_owned(), manifest, keys })
    }

    /// Reads everything. Compares the files with the manifest, checks the snapshots, and checks that all
    /// necessary keys exist.
    pub fn verify(
        self,
        limiter: RateLimiter,
        progress: &ProgressCounter,
    ) -> Result<VerifiedBackup, BackupError> {
        let bytes: u64 = self.manifest.files.values().map(|file| file.bytes).sum();
        progress.add_total(2 * bytes);
        let mut meter = ReadMeter { limiter, progress };
        for (name, expected) in &self.manifest.files {
            let path = self.dir.join(name);
            if !self.files.exists(&path).map_err(io_at(&path))? {
                return Err(match name.as_str() {
                    keys::FILE => {
                        let rows = self.manifest.keys.iter().map(|key| key.rows).sum();
                        BackupError::MissingSidecar { path, rows }
                    }
                    _ => BackupError::Missing { path },
                });
            }
            let found = file_facts(&*self.files, &path, &mut meter)?;
            if found.bytes < expected.bytes {
                let (found, expected) = (found.bytes, expected.bytes);
                return Err(BackupError::Truncated { path, found, expected });
            }
            if found != *expected {
                return Err(BackupError::ChecksumMismatch { path });
            }
        }
        let counts = self.check_parts(&mut meter)?;
        self.assume_verified(counts)
    }

    /// Checks only the keys. The data must have been verified before, for example by `UnfinishedBackup::finish`.
    pub(crate) fn assume_verified(self, counts: ValueCounts) -> Result<VerifiedBackup, BackupError> {
        let head = read_snapshot_head(&*self.files, &self.snapshot_path(), GroupId::CONTROL)?;
        self.check_keys(&head, &counts)?;
        let bytes = self.manifest.files.values().map(|file| file.bytes).sum();
        Ok(VerifiedBackup { backup: self, head, counts, bytes })
    }

    /// The snapshot of the control group.
    pub(super) fn snapshot_path(&self) -> PathBuf {
        self.dir.join(self.manifest.group(GroupId::CONTROL).map_or("", |group| &group.file))
    }

    /// Spans that cover all keys, in key order, each with the group of the part that provides it.
    pub(super) fn sources(&self) -> Result<Vec<(Span, GroupId)>, BackupError> {
        let head =
            |part: &GroupFacts| read_snapshot_head(&*self.files, &self.dir.join(&part.file), part.group_id);
        let heads = self.manifest.groups.iter().map(head).collect::<Result<Vec<_>, _>>()?;
        sources(&self.dir, &heads, self.manifest.distributed_at())
    }

    /// Reads all snapshots and compares them with the manifest.
    fn check_parts(&self, meter: &mut ReadMeter<'_>) -> Result<ValueCounts, BackupError> {
        let Self { files, dir, manifest, .. } = self;
        manifest.group(GroupId::CONTROL).ok_or_else(|| unreadable(dir, "it has no control group"))?;
        if let Some(part) = manifest.groups.iter().find(|part| !manifest.files.contains_key(&part.file)) {
            return Err(BackupError::Missing { path: dir.join(&part.file) });
        }
        let foreign = |path, what: &str| Err(BackupError::OtherBackup { path, what: what.to_owned() });
        let (sources, mut counts) = (self.sources()?, ValueCounts::default());
        for part in &manifest.groups {
            let path = dir.join(&part.file);
            let (_, found) = counts.add_part(&**files, dir, (part.group_id, &part.file), meter)?;
            if (found.term, found.applied_index) != (part.term, part.applied_index) {
                return foreign(path, "its last log entry is not the one in the manifest");
            }
            if (found.rows, found.locks) != (part.rows, part.locks) {
                return foreign(path, "its number of rows differs from the manifest");
            }
            if part.spans != manifest.distributed_at().map(|_| SpanFacts::of(&sources, part.group_id)) {
                return foreign(path, "its ranges differ from the manifest");
            }
        }
        match counts.clear == manifest.clear_rows {
            true => Ok(counts),
            false => foreign(self.snapshot_path(), "its number of rows differs from the manifest"),
        }
    }

    /// Checks that the backup has the keys for all of its data. The keys must also match the key table in the snapshot.
    fn check_keys(&self, head: &SnapshotHead, counts: &ValueCounts) -> Result<(), BackupError> {
        let path = self.dir.join(keys::FILE);
        let foreign = |what: String| BackupError::OtherBackup { path: path.clone(), what };
        let Some(keys) = &self.keys else {
            return match counts.encrypted_rows() {
                0 => Ok(()),
                rows => Err(BackupError::MissingSidecar { path, rows }),
            };
        };
        if keys.cluster != self.manifest.cluster_id {
            return Err(foreign(format!("it contains the keys of cluster {}", keys.cluster)));
        }
        counts.require_keys(|key| keys.keys.contains_key(key))?;
        let control = head.applied.state.control.as_deref();
        for (id, row) in control.into_iter().flat_map(|control| control.keys.unretired()) {
            let stored = keys.keys.get(&id).ok_or(BackupError::KeyMissing { key: id, rows: 0 })?;
            if (stored.purpose, stored.commitment) != (row.purpose, row.commitment) {
                return Err(foreign(format!("key {id} is not the key of the data")));
            }
        }
        Ok(())
    }
}

fn matches_manifest(files: &dyn elastickv_sys::files::Files, path: &Path, manifest: &Manifest) -> bool {
    let mut meter = ReadMeter { limiter: RateLimiter::unlimited(), progress: &ProgressCounter::default() };
    file_facts(files, path, &mut meter).ok().as_ref() == manifest.files.get(keys::FILE)
}

impl VerifiedBackup {
    /// The keys in the backup, each with its number of values.
    pub fn keys(&self) -> impl Iterator<Item = (KeyId, &BackupKey, u64)> {
        let rows = |key| self.counts.encrypted.get(&key).map_or(0, |encrypted| encrypted.rows);
        let keys = self.backup.keys.iter().flat_map(|keys| &keys.keys);
        keys.map(move |(&id, key)| (id, key, rows(id)))
    }

    /// Decrypts one value to prove that the key is correct. Returns `false` if the key encrypts no value.
    pub fn prove_key(&self, material: KeyMaterial) -> Result<bool, BackupError> {
        let Some(encrypted) = self.counts.encrypted.get(&material.id()) else { return Ok(false) };
        let (row_key, value) = &encrypted.sample;
        let (header, envelope) = RowHeader::split(value.clone())?;
        let header: [u8; ROW_HEADER_BYTES] = header.encode();
        let mut out = bytes::BytesMut::new();
        Dek::<Storage>::new(material)?.decrypt(
            RowContext { header: &header, row_key },
            &envelope,
            &mut out,
        )?;
        Ok(true)
    }

    pub fn has_keys(&self) -> bool {
        let control = self.head.applied.state.control.as_deref();
        control.is_some_and(|control| control.keys.iter().any(|(_, row)| row.state == KeyState::Active))
    }
}
