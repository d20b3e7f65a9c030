//! What a replica reports about itself: its role, its progress and its disk.

use std::time::Duration;

use elastickv_types::{FullNodeId, LogIndex, Term};
use openraft::{Instant, RaftMetrics, ServerState};

use super::GroupHandle;
use crate::convert::{self, TypeConfig};
use crate::log_space;
use crate::log_store::SyncTimes;
use crate::status::{GroupRole, GroupStatus, MemberProgress};

impl GroupHandle {
    pub fn copy_failure(&self) -> Option<String> {
        self.inner
            .copy_failure
            .lock()
            .clone()
            .filter(|(index, _)| *index >= self.applied_end())
            .map(|(_, reason)| reason)
    }

    /// The longest wait also counts a stall of the store. A wait for free space does not count.
    pub fn sync_times(&self) -> SyncTimes {
        /// Shorter waits for the store are its normal backpressure.
        const STALL: Duration = Duration::from_secs(10);
        if self.log_space() != elastickv_log::LogSpace::Available {
            return SyncTimes::default();
        }
        let stall = self.inner.replica.write_delay().filter(|delay| *delay >= STALL);
        let times = self.inner.sync_delay.lock().times();
        SyncTimes { longest: times.longest.max(stall.unwrap_or_default()), ..times }
    }

    /// Whether the log definitely has space for a command of `bytes` encoded bytes.
    pub fn has_log_space_for(&self, bytes: usize) -> bool {
        log_space::has_space_for_command(&self.inner.log, bytes)
    }

    /// The free space for further log entries. This call is cheap.
    pub fn log_space(&self) -> elastickv_log::LogSpace {
        self.inner.log.space()
    }

    /// The number of snapshot bytes that this node has received since it started.
    pub fn snapshot_bytes_received(&self) -> u64 {
        self.inner.snapshots.received_bytes()
    }

    /// Disk usage of the store, or `None` if it cannot be determined.
    pub fn store_bytes(&self) -> Option<u64> {
        elastickv_sys::task::in_place(|| self.inner.replica.engine.disk_bytes()).ok()
    }

    pub fn status(&self) -> GroupStatus {
        let metrics = self.metrics();
        let applied = self.inner.replica.applied();
        let stored = &metrics.membership_config;
        let membership = convert::membership(stored.membership());
        let fault = self.supervisor().fault();
        GroupStatus {
            role: role(&metrics, fault.is_some()),
            leader: metrics.current_leader.and_then(FullNodeId::from_u64),
            term: Term::new(metrics.current_term),
            committed: metrics.local_committed.as_ref().map(convert::log_id),
            applied: applied.last,
            last_log: self.inner.log.last_id(),
            first_log_index: self.inner.log.first_index(),
            snapshot: self.inner.snapshots.current().and_then(|file| file.last()),
            membership_id: stored.log_id().as_ref().map(convert::log_id),
            membership_pending: membership.changing()
                || stored.log_id() != metrics.committed_membership_config.log_id(),
            membership,
            has_quorum: self.inner.quorum.is_reachable(&metrics),
            leading_for: (metrics.state == ServerState::Leader)
                .then(|| self.inner.quorum.leading_since(metrics.current_term).elapsed()),
            progress: progress(&metrics),
            last_commit_ts: applied.state.last_commit_ts,
            waiting: self.inner.replica.waiting(),
            fault,
            log: self.inner.log.stats(),
        }
    }
}

fn role(metrics: &RaftMetrics<TypeConfig>, faulty: bool) -> GroupRole {
    if faulty || metrics.running_state.is_err() {
        return GroupRole::Stopped;
    }
    match metrics.state {
        ServerState::Leader => GroupRole::Leader,
        ServerState::Candidate => GroupRole::Candidate,
        ServerState::Follower => GroupRole::Follower,
        ServerState::Learner => GroupRole::Learner,
        ServerState::Shutdown => GroupRole::Stopped,
    }
}

pub(super) fn progress(metrics: &RaftMetrics<TypeConfig>) -> Vec<MemberProgress> {
    let Some(replication) = &metrics.replication else { return Vec::new() };
    let contact = |id: &u64| -> Option<Duration> {
        metrics.heartbeat.as_ref()?.get(id)?.as_ref().map(|instant| instant.elapsed())
    };
    replication
        .iter()
        .filter_map(|(id, matched)| {
            Some(MemberProgress {
                id: FullNodeId::from_u64(*id)?,
                matched: matched.as_ref().map(|id| LogIndex::new(id.index)),
                last_contact: contact(id),
            })
        })
        .collect()
}
