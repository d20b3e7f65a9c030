//! Replaces the rows of a replica that a majority has [outvoted](super::comparison) (ADR 109).
//!
//! ```text
//! 1. The replica stops serving reads, and hands over the leadership.
//! 2. It keeps a copy of its rows as evidence.
//! 3. While the leader can spare it, it refuses entries. The leader then sends a snapshot.
//! ```
//!
//! At all other times, the replica acknowledges entries, so it still counts for the quorum. The leader spares one
//! replica at a time. It also compares its own rows first. Otherwise, a second replica with wrong rows could turn them
//! into the majority.

use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use elastickv_sys::task;
use elastickv_types::FullNodeId;
use tokio::time::{Instant, sleep};

use super::GroupHandle;
use super::copy::{CopyRequest, CopyResponse};

const RETRY_INTERVAL: Duration = Duration::from_secs(1);
const CALL_TIMEOUT: Duration = Duration::from_secs(2);
/// A spared replica asks again within this time.
const SPARING_TIME: Duration = Duration::from_secs(5);

impl GroupHandle {
    /// `start` is the first key that may differ.
    pub(super) async fn rebuild(&self, start: Bytes) {
        let replica = self.replica();
        replica.is_outvoted.store(true, Ordering::SeqCst);
        self.inner.raft.runtime_config().elect(self.is_electable());
        self.leave_leadership().await;
        self.keep_evidence(start).await;
        // The installation of a snapshot clears the flag.
        while replica.is_outvoted.load(Ordering::SeqCst) {
            // An election that had begun before the verdict may have succeeded.
            self.leave_leadership().await;
            let is_spared = self.ask_leader_for_rebuild().await;
            self.inner.is_spared.store(is_spared, Ordering::SeqCst);
            sleep(RETRY_INTERVAL).await;
        }
        self.inner.is_spared.store(false, Ordering::SeqCst);
        self.inner.raft.runtime_config().elect(self.is_electable());
        tracing::warn!(group = %self.id(), "the replica has the rows of the leader again");
    }

    /// Whether the replica refuses entries in order to get a snapshot.
    pub(super) fn awaits_rebuild(&self) -> bool {
        self.inner.is_spared.load(Ordering::SeqCst) && self.replica().is_outvoted.load(Ordering::SeqCst)
    }

    async fn leave_leadership(&self) {
        while self.is_leader() && self.transfer_leadership().await.is_err() {
            sleep(RETRY_INTERVAL).await;
        }
    }

    async fn keep_evidence(&self, start: Bytes) {
        let group = self.clone();
        let kept =
            task::blocking(move || match group.inner.snapshots.keep_evidence(group.replica(), &start) {
                Ok(file) => {
                    tracing::warn!(group = %group.id(), file = %file.display(), "kept the differing rows")
                }
                Err(error) => tracing::warn!(group = %group.id(), %error, "cannot keep the differing rows"),
            });
        drop(kept.await);
    }

    /// Returns whether the leader can spare this replica.
    async fn ask_leader_for_rebuild(&self) -> bool {
        let Some(leader) = self.leader().filter(|id| *id != self.me()).and_then(|id| self.member(id)) else {
            return false;
        };
        let request = CopyRequest::Rebuild { receiver: self.me() };
        let response = self.inner.transport.copy(self.id(), &leader, request, CALL_TIMEOUT).await;
        matches!(response, Ok(CopyResponse::Rebuild { is_dispensable: true }))
    }

    /// On the leader: returns whether the group can commit without the member.
    pub(super) async fn prepare_rebuild(&self, member: FullNodeId) -> bool {
        let Some(term) = self.leading_term() else { return false };
        if !self.confirm_rows_soon() || !self.has_current_majority_without(member) || !self.spare(member) {
            return false;
        }
        // The member installs only a snapshot that is newer than its log.
        self.propose_empty_entry(term).await;
        true
    }

    fn spare(&self, member: FullNodeId) -> bool {
        let mut spared = self.inner.spared_member.lock();
        if spared.is_some_and(|(other, since)| other != member && since.elapsed() < SPARING_TIME) {
            return false;
        }
        *spared = Some((member, Instant::now()));
        true
    }
}
