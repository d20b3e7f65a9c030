//! Decides whether the disk of this node is slow: by itself, or beside the disks of the other members (ADR 113).

use std::sync::Arc;
use std::time::Duration;

use elastickv_consensus::SyncTimes;
use elastickv_store::{Call, Procedure, StoreError};
use elastickv_sys::periodic;
use elastickv_sys::safety_rules::SafetyRule;
use elastickv_types::{FullNodeId, millis};

use super::Hosting;
use super::leadership::ANSWER_TIMEOUT;

const COMPARISON_INTERVAL: Duration = Duration::from_secs(1);
/// A disk is slow in any case if a log entry waits this long for it.
const SLOW_SYNC: Duration = Duration::from_secs(2);
/// By default, a request has this time limit.
const STALLED_SYNC: Duration = Duration::from_secs(5);
/// A disk with shorter syncs is never slow, however fast the others are.
const HARMLESS_SYNC: Duration = Duration::from_millis(250);
/// With this gap, two nodes cannot take each other for the faster one because of noise.
const SLOWER_BY: u32 = 4;

/// Returns how many milliseconds the latest log entries of a member have waited for its disk.
pub(super) struct LatestSync;

impl Procedure for LatestSync {
    const NAME: &'static str = "hosting.latest-sync";
    type Request = ();
    type Response = u64;

    async fn execute(&self, Call { router, .. }: Call<'_>, (): &()) -> Result<u64, StoreError> {
        let groups = router.groups().all();
        Ok(groups.iter().map(|group| millis(group.handle().sync_times().latest)).max().unwrap_or(0))
    }
}

impl Hosting {
    /// How long log entries wait for the disk, if that is too long.
    pub fn slow_sync(&self) -> Option<Duration> {
        let longest = self.sync_time(|times| times.longest);
        if longest >= SLOW_SYNC { Some(longest) } else { *self.slower_than_others.lock() }
    }

    /// Whether this disk is too slow for any request, and that of a member is much faster, even if it is slow too.
    pub(super) async fn is_stalled_beside(&self, member: FullNodeId) -> bool {
        let own = self.sync_time(|times| times.latest);
        if own < STALLED_SYNC || SafetyRule::DiskComparison.is_disabled() {
            return false;
        }
        let other = self.store.call_member(&LatestSync, member, &(), ANSWER_TIMEOUT).await;
        other.is_ok_and(|sync_ms| sync_ms <= millis(own / SLOWER_BY))
    }

    fn sync_time(&self, pick: fn(SyncTimes) -> Duration) -> Duration {
        self.replicas().iter().map(|replica| pick(replica.handle().sync_times())).max().unwrap_or_default()
    }

    pub(super) async fn compare_disks(self: Arc<Self>) {
        loop {
            periodic::sleep(COMPARISON_INTERVAL).await;
            let own = self.sync_time(|times| times.shortest);
            let is_slower = own >= HARMLESS_SYNC && self.are_others_faster(own / SLOWER_BY).await;
            *self.slower_than_others.lock() = is_slower.then_some(own);
        }
    }

    /// Whether at least half of the other members need no longer than `limit`.
    async fn are_others_faster(&self, limit: Duration) -> bool {
        if SafetyRule::DiskComparison.is_disabled() {
            return false;
        }
        let others = self.store.call_members::<LatestSync>(&()).await;
        let faster = others.iter().filter(|(_, sync_ms)| *sync_ms <= millis(limit)).count();
        faster > 0 && 2 * faster >= others.len()
    }
}
