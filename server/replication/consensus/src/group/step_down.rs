//! A leader that cannot make progress transfers its leadership to another voter.
//!
//! This happens in two cases. In the first case, the leader waits for a key, which blocks the whole group. In the
//! second case, a member needs a snapshot, but the leader's store is too damaged to provide it.
//!
//! The leader does not check whether its successor can make progress. A blocked successor simply transfers the
//! leadership again. A node chooses its successors in rotation. This keeps two blocked nodes from passing the
//! leadership back and forth.

use std::time::Duration;

use elastickv_sys::periodic;
use elastickv_types::FullNodeId;
use tokio::time::Instant;

use super::GroupHandle;
use crate::replica::GroupWaitReason;

const CHECK_INTERVAL: Duration = Duration::from_millis(250);
const DAMAGE_RETRY_INTERVAL: Duration = Duration::from_mins(10);

impl GroupHandle {
    pub(super) fn step_down_while_waiting_for_a_key(&self) {
        let handle = self.clone();
        self.supervisor().start("missing keys", async move {
            // Step down only if the wait for the key lasts longer than an election would.
            let threshold = handle.config().longest_election_timeout();
            let mut waits_since = None;
            // The nodes that took over from this node, in chronological order.
            let mut successors = Vec::new();
            loop {
                periodic::sleep(CHECK_INTERVAL).await;
                let waits = handle.waits_for_a_key();
                if !waits {
                    successors.clear();
                }
                waits_since = (waits && handle.is_leader()).then(|| waits_since.unwrap_or_else(Instant::now));
                if waits_since.take_if(|since| since.elapsed() >= threshold).is_some() {
                    handle.step_down(&mut successors, "this node has not unwrapped a key").await;
                }
            }
        });
    }

    fn waits_for_a_key(&self) -> bool {
        let replica = self.replica();
        matches!(replica.waiting(), Some(GroupWaitReason::Key(_)))
            || !replica.keys.can_encrypt(&replica.applied().state)
    }

    /// Transfers the leadership if a member needs a snapshot and the store of this node is damaged. The stores of the
    /// other members may be damaged too. So each node does this at most once per `DAMAGE_RETRY_INTERVAL`.
    pub(super) fn step_down_if_snapshots_fail(&self) {
        let handle = self.clone();
        self.supervisor().start("failed snapshots", async move {
            let mut successors = Vec::new();
            loop {
                handle.inner.snapshot_failed.notified().await;
                if handle.is_leader() {
                    let reason = "the store of this node is damaged, and a member or a backup needs its rows";
                    handle.step_down(&mut successors, reason).await;
                    tokio::time::sleep(DAMAGE_RETRY_INTERVAL).await;
                }
            }
        });
    }

    async fn step_down(&self, successors: &mut Vec<FullNodeId>, reason: &str) {
        let group = self.id().get();
        let mut candidates = self.transfer_candidates();
        candidates.sort_by_key(|id| successors.iter().position(|before| before == id));
        match self.transfer_to_first(&candidates).await {
            Ok(to) => {
                successors.retain(|before| *before != to);
                successors.push(to);
                tracing::warn!(group, %to, "handed over the leadership, because {reason}");
            }
            Err(error) => {
                tracing::warn!(group, %error, "no other member took over the leadership, although {reason}")
            }
        }
    }
}
