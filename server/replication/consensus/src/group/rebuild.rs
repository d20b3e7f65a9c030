//! Replaces the rows of a replica that a majority has [outvoted](super::comparison) (ADR 109).
//!
//! ```text
//! 1. The replica stops serving reads, and hands over the leadership. It still acknowledges entries.
//! 2. It keeps a copy of its rows as evidence.
//! 3. It waits until the leader can spare it, and drops its rows.
//! 4. It refuses entries, so the leader sends a snapshot.
//! ```
//!
//! The leader spares only one replica at a time, and never itself. Otherwise, replicas that differ in different keys
//! could all drop their rows at the same moment. The leader also compares its own rows first. Otherwise, a second
//! replica with wrong rows could turn them into the majority.

use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use elastickv_fsm::{Command, TimestampBounds};
use elastickv_sys::task;
use elastickv_sys::worker::WorkerError;
use elastickv_types::FullNodeId;
use tokio::time::{Instant, sleep};

use super::GroupHandle;
use super::copy::{CopyRequest, CopyResponse};

const RETRY_INTERVAL: Duration = Duration::from_secs(1);
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// After this time, the leader has noticed that a spared replica refuses its entries.
const SPARING_TIME: Duration = Duration::from_secs(30);

impl GroupHandle {
    /// `start` is the first key that may differ.
    pub(super) async fn rebuild(&self, start: Bytes) {
        self.set_outvoted(true);
        while self.is_leader() && self.transfer_leadership().await.is_err() {
            sleep(RETRY_INTERVAL).await;
        }
        let group = self.clone();
        let kept = task::blocking(move || group.inner.snapshots.keep_evidence(group.replica(), &start)).await;
        match kept.map_err(|error| error.to_string()).and_then(|kept| kept.map_err(|error| error.to_string()))
        {
            Ok(file) => tracing::warn!(group = %self.id(), file = %file.display(), "kept the differing rows"),
            Err(error) => tracing::warn!(group = %self.id(), error, "cannot keep the differing rows"),
        }
        let worker = self.worker("rebuild");
        while worker.record_round(self.drop_rows_if_spared().await) != Some(true) {
            sleep(RETRY_INTERVAL).await;
        }
        self.set_outvoted(false);
        self.finish_rebuild().await;
        tracing::warn!(group = %self.id(), "the replica has the rows of the leader again");
    }

    fn set_outvoted(&self, is_outvoted: bool) {
        self.replica().is_outvoted.store(is_outvoted, Ordering::SeqCst);
        self.inner.raft.runtime_config().elect(self.is_electable());
    }

    async fn drop_rows_if_spared(&self) -> Result<bool, WorkerError> {
        // An election that had begun before the verdict may have succeeded.
        if self.is_leader() {
            drop(self.transfer_leadership().await);
        }
        let is_spared = self.ask_leader_for_rebuild().await;
        if is_spared {
            self.replica().drop_rows().await.map_err(WorkerError::permanent)?;
        }
        Ok(is_spared)
    }

    pub(super) async fn finish_rebuild(&self) {
        while self.replica().lacks_rows() {
            self.ask_leader_for_rebuild().await;
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// Returns whether this replica may drop its rows.
    async fn ask_leader_for_rebuild(&self) -> bool {
        let Some(leader) = self.leader().filter(|id| *id != self.me()).and_then(|id| self.member(id)) else {
            return false;
        };
        let request = CopyRequest::Rebuild { receiver: self.me() };
        let response = self.inner.transport.copy(self.id(), &leader, request, CALL_TIMEOUT).await;
        matches!(response, Ok(CopyResponse::Rebuild { is_dispensable: true }))
    }

    /// On the leader: returns whether the member may drop its rows.
    pub(super) async fn prepare_rebuild(&self, member: FullNodeId) -> bool {
        let Some(term) = self.leading_term().filter(|_| !self.replica().needs_copy()) else { return false };
        if !self.has_current_majority_without(member) {
            return false;
        }
        // The member installs only a snapshot that is newer than its log. An idle group would never have one.
        self.propose(term, &Command::Ceiling(TimestampBounds::default()), Box::new(drop)).await;
        let mut spared = self.inner.spared_member.lock();
        let spares_another =
            spared.is_some_and(|(other, since)| other != member && since.elapsed() < SPARING_TIME);
        if spares_another || !self.confirm_rows_soon() {
            return false;
        }
        *spared = Some((member, Instant::now()));
        true
    }
}
