//! Makes backups and exports give way to writes (ADR 103).
//!
//! Their holds keep garbage collection waiting, so old versions use more and more disk space. Each node watches its own
//! disk. If half of its room is gone since garbage collection began to wait, it asks the leaders to end the holds.

use std::sync::Arc;
use std::time::Duration;

use elastickv_store::{Call, Group, Procedure, Store, StoreError};
use elastickv_sys::periodic;
use elastickv_sys::safety_rules::SafetyRule;
use elastickv_types::{GroupId, millis};
use futures_util::future::join_all;

use super::disk_space::DiskSpaceMonitor;

const CHECK_INTERVAL: Duration = Duration::from_millis(500);
const CALL_TIMEOUT: Duration = Duration::from_secs(2);

struct GiveUpHolds;

impl Procedure for GiveUpHolds {
    const NAME: &'static str = "holds.give-up";
    type Request = ();
    type Response = bool;

    async fn execute(&self, Call { group, .. }: Call<'_>, (): &()) -> Result<bool, StoreError> {
        group.wait_for_leadership().await?;
        Ok(group.give_up_holds())
    }
}

pub(super) fn start(store: &Store, space: Arc<DiskSpaceMonitor>, retention: Duration) {
    store.register(Arc::new(GiveUpHolds));
    if !SafetyRule::HoldsGiveWay.is_disabled() {
        store.supervisor().start("held versions", watch(store.clone(), space, retention));
    }
}

async fn watch(store: Store, space: Arc<DiskSpaceMonitor>, retention: Duration) {
    let mut room_before = 0;
    loop {
        periodic::sleep(CHECK_INTERVAL).await;
        let groups = store.groups().all();
        let held =
            Vec::from_iter(groups.iter().filter(|group| is_held(group, retention)).map(|group| group.id()));
        drop(groups);
        let room = space.room();
        room_before = if held.is_empty() { room } else { room_before.max(room) };
        if room <= room_before / 2 {
            join_all(held.into_iter().map(|group| give_up(&store, group, room))).await;
        }
    }
}

/// Without a hold, the watermark lags by at most a tenth more than the retention.
fn is_held(group: &Group, retention: Duration) -> bool {
    let timestamps = group.handle().timestamps();
    let overdue = timestamps.oldest.saturating_add_ms(millis(retention + retention / 4));
    timestamps.last_commit_ts > timestamps.oldest && group.clock().wall_time() > overdue
}

/// If the call fails, the next check repeats it.
async fn give_up(store: &Store, group: GroupId, room_bytes: u64) {
    if matches!(store.call_group(&GiveUpHolds, group, &(), CALL_TIMEOUT).await, Ok(true)) {
        tracing::warn!(
            %group,
            room_bytes,
            "the disk is filling up, so garbage collection no longer waits for backups and exports"
        );
    }
}
