//! Creates a backup, and resumes it after an interruption.
//!
//! The files are written to `DIR.partial`, together with a plan. The plan lists the *parts* of the backup: the
//! snapshots that the members have offered to send. After an interruption, the received data can be reused if the
//! members still have the snapshots that are incomplete.
//!
//! The manifest is written last. When all files are complete and synced, the directory is renamed to `DIR`.
//! So a directory with the final name is always complete. The plan is removed only after the rename, so every
//! `DIR.partial` can be resumed.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use elastickv_fsm::GroupState;
use elastickv_sys::atomic_file;
use elastickv_sys::files::{File, Files, OpenMode, SharedFiles};
use elastickv_types::{ClusterId, ClusterName, FullNodeId, GroupId, LogIndex, NodeName, Timestamp};
use serde::{Deserialize, Serialize};

use super::checksum::{bytes_facts, file_facts};
use super::keys;
use super::manifest::{self, DISTRIBUTED_SCHEMA, KeyCount, Manifest, SINGLE_GROUP_SCHEMA, SpanFacts};
use super::sources::sources;
use super::{BackupError, FileFacts, MAX_JSON_BYTES, ValueCounts, io_at, unreadable};
use crate::local_key_state::ReplicatedKeyTable;
use crate::rate_limiter::ReadMeter;
use crate::{ProgressCounter, RateLimiter};

const PLAN_FILE: &str = "PLAN.json";

/// The parts of a backup that the members have offered to send.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BackupPlan {
    pub cluster_id: ClusterId,
    pub cluster_name: ClusterName,
    pub node_name: NodeName,
    pub taken_at: String,
    /// The timestamp of a distributed backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub read_ts: Option<Timestamp>,
    pub parts: Vec<BackupPart>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BackupPart {
    pub group_id: GroupId,
    #[serde(with = "hex")]
    pub snapshot_id: [u8; 16],
    pub bytes: u64,
    pub crc32c: u32,
    /// The member that has the part. `None` stands for the node that prepared the backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node_name: Option<NodeName>,
}

#[derive(Debug)]
pub struct UnfinishedBackup {
    files: SharedFiles,
    dir: PathBuf,
    target: PathBuf,
    pub plan: BackupPlan,
}

/// A part that is being fetched.
#[derive(Debug)]
pub struct PartFile {
    file: Arc<dyn File>,
    path: PathBuf,
    pub len: u64,
}

fn partial_dir(target: &Path) -> PathBuf {
    target.with_added_extension("partial")
}

fn part_name(group_id: GroupId) -> String {
    format!("group-{group_id}.snap")
}

impl UnfinishedBackup {
    /// Whether an unfinished backup for this directory exists.
    pub fn exists(files: &dyn Files, target: &Path) -> Result<bool, BackupError> {
        if files.exists(target).map_err(io_at(target))? {
            return Err(BackupError::Exists { path: target.to_owned() });
        }
        let dir = partial_dir(target);
        files.exists(&dir).map_err(io_at(&dir))
    }

    /// Starts a new backup and removes any unfinished backup.
    pub fn create(files: SharedFiles, target: &Path, plan: BackupPlan) -> Result<Self, BackupError> {
        let dir = partial_dir(target);
        let failed = io_at(&dir);
        if files.exists(&dir).map_err(&failed)? {
            files.remove_dir_all(&dir).map_err(&failed)?;
        }
        files.create_dir_all(&dir).map_err(&failed)?;
        let text = serde_json::to_vec_pretty(&plan).map_err(|error| failed(error.into()))?;
        atomic_file::replace(&*files, &dir.join(PLAN_FILE), &text).map_err(&failed)?;
        Ok(Self { files, dir, target: target.to_owned(), plan })
    }

    /// Resumes an unfinished backup. Returns `None` if it has no plan yet.
    pub fn resume(files: SharedFiles, target: &Path) -> Result<Option<Self>, BackupError> {
        let (dir, nothing_to_resume) =
            (partial_dir(target), || BackupError::NothingToResume { dir: target.to_owned() });
        if !files.exists(&dir).map_err(io_at(&dir))? {
            return Err(nothing_to_resume());
        }
        let path = dir.join(PLAN_FILE);
        if !files.exists(&path).map_err(io_at(&path))? {
            // Do not replace a directory that contains other files.
            let temporary = format!("{PLAN_FILE}.tmp");
            let names = files.list(&dir).map_err(io_at(&dir))?;
            return if names.iter().all(|name| *name == temporary) {
                Ok(None)
            } else {
                Err(nothing_to_resume())
            };
        }
        let text = files.read(&path, MAX_JSON_BYTES).map_err(io_at(&path))?;
        let plan = serde_json::from_slice(&text).map_err(|_| nothing_to_resume())?;
        Ok(Some(Self { files, dir, target: target.to_owned(), plan }))
    }

    /// Opens the file of a part. It may already contain data.
    pub fn open_part(&self, part: &BackupPart) -> Result<PartFile, BackupError> {
        let path = self.dir.join(part_name(part.group_id));
        let failed = io_at(&path);
        let mode = if self.files.exists(&path).map_err(&failed)? { OpenMode::Write } else { OpenMode::New };
        let file = self.files.open(&path, mode).map_err(&failed)?;
        let len = file.len().map_err(&failed)?.min(part.bytes);
        Ok(PartFile { file, path, len })
    }

    /// Checks the length and the checksum of a part. If either is wrong, this method removes the data of the part.
    pub fn check_part(&self, part: &BackupPart, part_file: PartFile) -> Result<bool, BackupError> {
        let failed = io_at(&part_file.path);
        let (mut crc, mut offset, mut buffer) = (0, 0, vec![0; 1 << 20]);
        while offset < part_file.len {
            let read = part_file.file.read_at(&mut buffer, offset).map_err(&failed)?;
            let Some(bytes) = buffer.get(..read).filter(|bytes| !bytes.is_empty()) else { break };
            crc = crc32c::crc32c_append(crc, bytes);
            offset += read as u64;
        }
        if (offset, crc) == (part.bytes, part.crc32c) {
            part_file.file.sync_data().map_err(&failed)?;
            return Ok(true);
        }
        part_file.file.set_len(0).map_err(&failed)?;
        Ok(false)
    }

    /// Moves a finished snapshot of the control group into the backup. Both must be on the same file system.
    pub(crate) fn adopt_snapshot(&self, snapshot: &Path) -> Result<(), BackupError> {
        let path = self.dir.join(part_name(GroupId::CONTROL));
        self.files.rename(snapshot, &path).map_err(io_at(&path))
    }

    /// Verifies the data, writes the keys and the manifest, and renames the directory.
    pub fn finish(
        self,
        limiter: RateLimiter,
        progress: &ProgressCounter,
    ) -> Result<(Manifest, ValueCounts), BackupError> {
        let failed = io_at(&self.dir);
        let (manifest, counts) = self.describe(ReadMeter { limiter, progress })?;
        let text = manifest.clone().text().map_err(|error| failed(error.into()))?;
        let path = self.dir.join(manifest::FILE);
        atomic_file::replace(&*self.files, &path, &text).map_err(io_at(&path))?;
        self.files.rename(&self.dir, &self.target).map_err(&failed)?;
        let parent = self.target.parent().filter(|parent| !parent.as_os_str().is_empty());
        self.files.sync_dir(parent.unwrap_or(Path::new("."))).map_err(&failed)?;
        let plan_file = self.target.join(PLAN_FILE);
        self.files.remove(&plan_file).map_err(io_at(&plan_file))?;
        self.files.sync_dir(&self.target).map_err(io_at(&self.target))?;
        Ok((manifest, counts))
    }

    fn describe(&self, mut meter: ReadMeter<'_>) -> Result<(Manifest, ValueCounts), BackupError> {
        meter.progress.add_total(2 * self.plan.parts.iter().map(|part| part.bytes).sum::<u64>());
        let (mut files, mut counts) = (BTreeMap::new(), ValueCounts::default());
        let (mut heads, mut groups) = (Vec::new(), Vec::new());
        for part in &self.plan.parts {
            let name = part_name(part.group_id);
            files.insert(name.clone(), file_facts(&*self.files, &self.dir.join(&name), &mut meter)?);
            let (head, facts) =
                counts.add_part(&*self.files, &self.dir, (part.group_id, &name), &mut meter)?;
            heads.push(head);
            groups.push(facts);
        }
        let (read_ts, sources) = (self.plan.read_ts, sources(&self.dir, &heads, self.plan.read_ts)?);
        for group in &mut groups {
            group.spans = read_ts.map(|_| SpanFacts::of(&sources, group.group_id));
        }
        let control = heads.iter().find(|head| head.group == GroupId::CONTROL);
        let state = &control.ok_or_else(|| unreadable(&self.dir, "it has no control group"))?.applied.state;
        let storage_cutover = self.write_keys(state, &counts, &mut files)?;
        let keys = counts
            .encrypted
            .iter()
            .map(|(id, encrypted)| KeyCount { key_id: id.get(), rows: encrypted.rows });
        let manifest = Manifest {
            schema: read_ts.map_or(SINGLE_GROUP_SCHEMA, |_| DISTRIBUTED_SCHEMA).to_owned(),
            cluster_id: self.plan.cluster_id,
            cluster_name: self.plan.cluster_name.clone(),
            node_name: self.plan.node_name.clone(),
            taken_at: self.plan.taken_at.clone(),
            read_ts: read_ts.unwrap_or(state.last_commit_ts).get().to_string(),
            storage_envelope_cutover_index: storage_cutover.map(LogIndex::get),
            groups,
            files,
            keys: keys.collect(),
            clear_rows: counts.clear,
            crc32c: String::new(),
        };
        Ok((manifest, counts))
    }

    /// Writes the key file if the cluster has keys, and adds it to `files`. Returns the storage cutover.
    fn write_keys(
        &self,
        control: &GroupState,
        counts: &ValueCounts,
        files: &mut BTreeMap<String, FileFacts>,
    ) -> Result<Option<LogIndex>, BackupError> {
        let path = self.dir.join(keys::FILE);
        // A backup must not contain any node's nonce state. So ask for the table of a node that does not exist.
        let replicated = ReplicatedKeyTable::of(control, self.plan.cluster_id, FullNodeId::of_name(""));
        let replicated = replicated.map_err(|error| unreadable(&path, error))?;
        counts.require_keys(|key| {
            replicated.as_ref().is_some_and(|found| found.table.keys.contains_key(key))
        })?;
        let Some(replicated) = replicated else { return Ok(None) };
        let text = keys::text(&replicated).map_err(|error| io_at(&path)(error.into()))?;
        atomic_file::replace(&*self.files, &path, &text).map_err(io_at(&path))?;
        files.insert(keys::FILE.to_owned(), bytes_facts(&text));
        Ok(replicated.table.storage_cutover)
    }
}

impl PartFile {
    pub fn append(&mut self, bytes: &[u8]) -> Result<(), BackupError> {
        self.file.write_all_at(bytes, self.len).map_err(io_at(&self.path))?;
        self.len += bytes.len() as u64;
        Ok(())
    }
}
