//! A replica that has lost its store, and whose snapshot has no rows (ADR 81).
//!
//! Its log and its vote are intact, so it has broken no promise. It only needs a snapshot from any other member before
//! it starts. The start then continues like one after a crash during the installation of a snapshot.

use std::path::Path;

use elastickv_engine::SharedEngine;
use elastickv_log::Log;
use elastickv_sys::files::SharedFiles;
use elastickv_sys::random::SharedRandom;
use elastickv_types::{GroupId, LogIndex};

use crate::member::Member;
use crate::snapshots::{self, SnapshotError, SnapshotId, Snapshots};
use crate::stored_group::StoredGroup;

#[derive(Debug)]
pub struct LostStore {
    snapshots: Snapshots,
    /// The new snapshot must contain this entry.
    pub needed: LogIndex,
    /// The members of the group, according to the log. They include this node.
    pub members: Vec<Member>,
}

impl LostStore {
    /// Returns `None` if another member cannot help. Opening the group reports any problem.
    pub fn find(
        (group, dir): (GroupId, &Path),
        (engine, log): (&SharedEngine, &Log),
        files: &SharedFiles,
        random: &SharedRandom,
        reserve: u64,
    ) -> Option<Self> {
        let stored = StoredGroup::read(group, engine, files, dir).ok()?;
        let (applied, head) = (stored.applied.last, stored.snapshot.as_ref()?.applied.last?);
        let is_log_intact = log.vote().is_some() && log.last_id() >= Some(head);
        if applied >= Some(head) || !is_log_intact {
            return None;
        }
        let snapshots =
            Snapshots::open(group, &snapshots::dir(dir), files.clone(), random.clone(), reserve).ok()?;
        snapshots.current().filter(|file| !file.has_rows())?;
        let members = stored.replay_log(log, &[]).ok()?.membership.members.into_values().collect();
        Some(Self { snapshots, needed: head.index, members })
    }

    /// Returns the offset of the first chunk that is missing.
    pub fn begin(&self, id: SnapshotId, bytes: u64) -> Result<u64, SnapshotError> {
        self.snapshots.offer(id, bytes)
    }

    /// Returns the offset of the next chunk.
    pub fn write(&self, id: SnapshotId, offset: u64, chunk: &[u8]) -> Result<u64, SnapshotError> {
        self.snapshots.receive(id, offset, chunk)
    }

    /// Verifies the snapshot. The group installs it when it starts.
    pub fn finish(&self, id: SnapshotId, bytes: u64, crc32c: u32) -> Result<(), SnapshotError> {
        self.snapshots.make_current(self.snapshots.complete(id, bytes, crc32c)?).map(drop)
    }
}
