//! Deletes the pages of collections that no longer exist.
//!
//! A root row can expire, and any write can replace it. Its pages then become *orphans*. To find them, each collection
//! with pages has an *owner row*, which names its root row. The leader regularly checks whether that root row still
//! uses the pages.

use std::num::NonZeroUsize;
use std::time::Duration;

use bytes::Bytes;
use elastickv_store::{Freshness, Store, StoreError, Transaction};
use elastickv_sys::task::blocking;

use super::layout::{CollectionId, InternalTable, RootValue, page_key};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The pause after all owners were checked, if they are in a data group. There, a check wakes up an idle group.
const REMOTE_PAUSE: Duration = Duration::from_secs(30);
const OWNERS_PER_CHECK: NonZeroUsize = NonZeroUsize::new(256).unwrap();
const PAGES_PER_COMMIT: NonZeroUsize = NonZeroUsize::new(512).unwrap();

/// Runs until the node stops. Pauses only after a check that has found nothing, so that it keeps up with the clients.
pub async fn collect_orphans(store: Store) {
    let mut position = None;
    loop {
        let found = check_next_owners(&store, &mut position).await;
        if let Err(error) = &found {
            tracing::debug!(%error, "cannot delete unused pages of Redis collections yet");
        }
        if found.unwrap_or(0) == 0 {
            let is_costly = position.is_none() && store.is_distributed();
            elastickv_sys::periodic::sleep(if is_costly { REMOTE_PAUSE } else { CHECK_INTERVAL }).await;
        }
    }
}

/// Returns the number of orphaned collections.
async fn check_next_owners(store: &Store, position: &mut Option<Bytes>) -> Result<usize, StoreError> {
    // A stale read is enough to find candidates. In the control group, it never writes to the Raft log.
    let pending = store.begin_local(Freshness::Stale).await?;
    let start = position.take();
    let (candidates, next) = on_own_thread(move || {
        let (rows, owners) = (pending.open()?, InternalTable::Owners);
        let page = rows.scan(&start.unwrap_or(owners.key(&[])), &owners.end(), OWNERS_PER_CHECK)?;
        let ids = page.rows.iter().filter_map(|(key, _)| key.last_chunk().copied().map(CollectionId));
        let orphans =
            ids.filter_map(|id| is_orphaned(&rows, id).map(|found| found.then_some(id)).transpose());
        Ok((orphans.collect::<Result<Vec<_>, _>>(), page.next))
    })
    .await?;
    *position = next;
    let candidates = candidates?;
    let mut remaining: Vec<_> = candidates.iter().map(|id| (*id, page_key(*id, 0))).collect();
    while !remaining.is_empty() {
        let pending = store.begin_local(Freshness::Settled).await?;
        let rows;
        (rows, remaining) = on_own_thread(move || {
            let rows = pending.open()?;
            while rows.write_size().rows < PAGES_PER_COMMIT.get()
                && let Some((id, start)) = remaining.pop()
            {
                remaining.extend(delete_pages(&rows, id, &start)?.map(|next| (id, next)));
            }
            Ok((rows, remaining))
        })
        .await?;
        store.commit_local(rows).await?;
    }
    Ok(candidates.len())
}

/// With data groups, a read waits for an async task. So it cannot run in place.
async fn on_own_thread<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, StoreError> + Send + 'static,
) -> Result<T, StoreError> {
    blocking(work).await.unwrap_or(Err(StoreError::Stopping))
}

fn is_orphaned(rows: &Transaction, id: CollectionId) -> Result<bool, StoreError> {
    let Some(owner) = rows.get(&InternalTable::Owners.key(&id.0))? else { return Ok(false) };
    // The root row is not in the read set, because it may belong to a new collection that changes all the time. An
    // orphan never gets a root row again.
    let root = rows.get_unvalidated(&owner.value)?.map(|row| RootValue::parse(row.value));
    Ok(!matches!(root, Some(Ok(RootValue::Collection(root))) if root.id == Some(id)))
}

/// Deletes some pages, and deletes the owner row together with the last page. Returns where to continue.
fn delete_pages(rows: &Transaction, id: CollectionId, start: &Bytes) -> Result<Option<Bytes>, StoreError> {
    if !is_orphaned(rows, id)? {
        return Ok(None);
    }
    let page = rows.scan_unvalidated(start, &page_key(id, u64::MAX), PAGES_PER_COMMIT)?;
    page.rows.into_iter().try_for_each(|(key, _)| rows.delete(key))?;
    if page.next.is_none() {
        rows.delete(InternalTable::Owners.key(&id.0))?;
    }
    Ok(page.next)
}
