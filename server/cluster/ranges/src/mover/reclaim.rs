//! Frees the disk space of rows that have moved away. Each replica does this on its own.
//!
//! Deleted rows stay in the tables of the store, in the last snapshot and in the log. Normally, new writes cause these
//! files to be replaced. But a group that has given its keys away may get no more writes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use elastickv_consensus::EraseError;
use elastickv_fsm::Ownership;
use elastickv_store::{Group, Store};
use elastickv_sys::periodic;
use elastickv_sys::worker::Worker;
use elastickv_types::{GroupId, SpanSet};
use tokio::time::{Instant, timeout};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The work rewrites all remaining rows of a group. So the pause after it is this many times longer than the work.
const PAUSE_FACTOR: u32 = 4;
const MIN_PAUSE: Duration = Duration::from_secs(5);
const FAILURE_BACKOFF: Duration = Duration::from_secs(30);
const PURGE_TIMEOUT: Duration = Duration::from_secs(20);

/// What the files of one replica may contain.
struct DiskContents {
    keys: SpanSet,
    not_before: Instant,
}

impl DiskContents {
    /// The node does not know what it has reclaimed before a restart. It repeats the work only where that is cheap.
    fn new(ownership: &Ownership) -> Self {
        let is_emptied = ownership.is_shared() && ownership.owned.is_empty();
        Self {
            keys: if is_emptied { SpanSet::all() } else { SpanSet::default() },
            not_before: Instant::now(),
        }
    }

    /// Records the current keys of the group. Returns whether to reclaim space now.
    fn observe(&mut self, ownership: &Ownership) -> bool {
        let needed = needed_keys(ownership);
        needed.iter().chain(ownership.garbage.iter()).for_each(|span| self.keys.insert(span));
        self.keys != needed && ownership.garbage.is_empty() && Instant::now() >= self.not_before
    }
}

fn needed_keys(ownership: &Ownership) -> SpanSet {
    let mut keys = ownership.owned.clone();
    ownership.import.iter().for_each(|import| keys.insert(&import.span));
    keys
}

pub(super) async fn reclaim_regularly(store: Store) {
    let mut replicas = BTreeMap::<GroupId, (DiskContents, Worker)>::new();
    loop {
        replicas.retain(|id, _| store.groups().by_id(*id).is_some());
        let ids: Vec<_> = store.groups().all().into_iter().map(|group| group.id()).collect();
        for id in ids {
            let Some(group) = store.groups().by_id(id) else { continue };
            let ownership = group.handle().applied().state.ownership;
            let (contents, worker) = replicas.entry(id).or_insert_with(|| {
                (DiskContents::new(&ownership), group.handle().worker("disk space of moved rows"))
            });
            if !contents.observe(&ownership) {
                continue;
            }
            let began = Instant::now();
            let pause = match worker.record_round(reclaim(&group).await) {
                Some(()) => {
                    contents.keys = needed_keys(&ownership);
                    MIN_PAUSE
                }
                None => FAILURE_BACKOFF,
            };
            contents.not_before = Instant::now() + pause.max(began.elapsed() * PAUSE_FACTOR);
        }
        periodic::sleep(CHECK_INTERVAL).await;
    }
}

async fn reclaim(group: &Arc<Group>) -> Result<(), EraseError> {
    // If one step fails for lack of space, the other step may free enough for the next attempt.
    let compacted = group.handle().reclaim_store().await;
    let snapshot = group.handle().take_snapshot().await?;
    // A purge waits while another member needs the entries. The next periodic snapshot then purges them.
    if let Ok(purged) = timeout(PURGE_TIMEOUT, group.handle().purge(snapshot.last, 0)).await {
        purged?;
    }
    compacted?;
    tracing::info!(group = group.id().get(), "freed the disk space of moved rows");
    Ok(())
}
