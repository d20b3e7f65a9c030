//! Finds out which changes of keys the snapshots of a data group reflect.

use elastickv_fsm::{SnapshotHead, read_snapshot_head};
use elastickv_types::{GroupId, LogIndex};

use super::{INCOMING, Snapshots, finished_id};

/// An index of the control group. The rows of the snapshot obey the changes of keys up to it.
pub(super) fn control_position(head: &SnapshotHead) -> LogIndex {
    match head.group == GroupId::CONTROL {
        true => LogIndex::of(head.applied.last),
        false => head.keyring_version.unwrap_or_default(),
    }
}

impl Snapshots {
    /// The lowest key version of all snapshots: complete ones, and those that are being built, sent or received. A file
    /// that cannot be read counts as version zero.
    pub fn oldest_key_version(&self) -> Option<LogIndex> {
        // A snapshot is first built, then a file, and then sent. In this order, at least one of the reads sees it.
        let building = self.building();
        let Ok(names) = self.files.list(&self.dir) else { return Some(LogIndex::default()) };
        let files = names.iter().filter(|name| name.ends_with(INCOMING) || finished_id(name).is_some());
        let heads = files.map(|name| read_snapshot_head(&*self.files, &self.dir.join(name), self.group));
        let stored = heads.map(|head| head.map_or_default(|head| control_position(&head))).min();
        [building, stored, self.oldest_sent()].into_iter().flatten().min()
    }
}

/// Whether the file is a partly received snapshot.
pub fn is_incoming(name: &str) -> bool {
    name.ends_with(INCOMING)
}
