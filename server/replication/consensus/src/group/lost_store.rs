//! A replica that has lost its store, and whose snapshot has no rows (ADR 81), or is damaged or forged.
//!
//! Its log and its vote are intact, so it has broken no promise. It only needs a snapshot from any other member before
//! it starts. The start then continues like one after a crash during the installation of a snapshot.

use std::sync::Arc;
use std::time::Duration;

use elastickv_sys::backoff::Backoff;
use elastickv_types::LogIndex;

use super::GroupParts;
use crate::member::Member;
use crate::replica::{GroupWaitReason, Replica};
use crate::snapshots::{Download, SnapshotError, SnapshotFile, Snapshots};
use crate::stored_group::StoredGroup;

#[derive(Debug)]
pub(super) struct LostStore {
    /// The new snapshot must contain this entry.
    needed: LogIndex,
    /// The other members of the group, according to the log.
    sources: Vec<Member>,
}

impl LostStore {
    /// Returns `None` if another member cannot help. Opening the group reports any problem.
    pub(super) fn find(parts: &GroupParts, replica: &Replica, snapshots: &Snapshots) -> Option<Self> {
        let GroupParts { group, me, dir, engine, log, files, .. } = parts;
        let snapshot = snapshots.current().filter(|file| file.last() > replica.applied().last)?;
        if snapshot.has_rows() && !snapshots.is_current_damaged() {
            return None;
        }
        // A received snapshot may be ahead of the log.
        if log.vote().is_none() || (log.last_id() < snapshot.last() && !snapshot.was_streamed()) {
            return None;
        }
        let mut members =
            StoredGroup::read(*group, engine, files, dir).ok()?.replay_log(log, &[]).ok()?.membership.members;
        members.remove(me);
        (!members.is_empty())
            .then(|| Self { needed: LogIndex::of(snapshot.last()), sources: members.into_values().collect() })
    }

    /// Returns when one of the members has sent its data. Fails if the store must be opened again.
    pub(super) async fn download(
        &self,
        parts: &GroupParts,
        replica: &Arc<Replica>,
        snapshots: &Arc<Snapshots>,
    ) -> Result<SnapshotFile, SnapshotError> {
        let group = parts.group;
        // The delays are long, because each attempt makes a member verify its snapshot.
        let mut backoff = Backoff::new(Duration::from_millis(500), Duration::from_mins(1));
        loop {
            for source in &self.sources {
                replica.engine.check_fault()?;
                replica.set_waiting(Some(GroupWaitReason::Copy));
                let download = Download {
                    snapshots: snapshots.clone(),
                    replica: replica.clone(),
                    transport: parts.transport.clone(),
                    me: parts.me,
                    source: source.clone(),
                };
                match download.snapshot(self.needed).await {
                    Ok(file) => {
                        tracing::warn!(%group, from = %source.name, "received the rows of a lost store");
                        return Ok(file);
                    }
                    Err(error) => {
                        tracing::warn!(%group, from = %source.name, %error, "cannot get the rows of a lost store yet")
                    }
                }
            }
            backoff.sleep().await;
        }
    }
}
