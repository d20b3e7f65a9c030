//! Deletes the pages of collections that no longer exist.
//!
//! A root row can expire, and any write can replace it. Its pages then become *orphans*. To find them, each collection
//! with pages has an *owner row*, which names its root row. The leader of each group regularly checks for its own owner
//! rows whether that root row still uses the pages.

use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use elastickv_store::{Executor, Freshness, Group, Home, KeySpan, ReadPace, StoreError, Transaction, Work};
use elastickv_sys::periodic;
use elastickv_types::Span;

use super::layout::{self, CollectionId, DATABASES, OWNER_TAG, RootValue};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Owner rows lie between other rows, so each of them and most slots need a scan.
const SCANS_PER_CHECK: usize = 256;
const PAGES_PER_COMMIT: NonZeroUsize = NonZeroUsize::new(512).unwrap();
const COMMIT_TIME_LIMIT: Duration = Duration::from_secs(5);

/// Runs while this node leads the group. Pauses only after a check that has found nothing, so that it keeps up with the
/// clients.
pub async fn collect_orphans(executor: Executor, group: Arc<Group>) {
    let last_commit = || group.handle().timestamps().last_commit_ts;
    let worker = group.handle().worker("Redis orphans");
    loop {
        let commit_before = last_commit();
        let mut is_idle = true;
        let Span { start, end } = layout::database_span(0..=DATABASES - 1);
        let mut from = start;
        while let Some(span) = group.next_owned(KeySpan { start: &from, end: &end }) {
            let found = worker.record_step(find_owners(&executor, &group, span.clone()).await);
            let (owners, next) = found.unwrap_or_else(|| {
                is_idle = false;
                (Vec::new(), None)
            });
            is_idle &= owners.is_empty();
            let home = Home::new(&group, &span.start);
            let deleted = worker.record_step(delete_orphans(&executor, home, owners).await);
            if next.is_some() && deleted.unwrap_or(0) == 0 {
                periodic::sleep(CHECK_INTERVAL).await;
            }
            from = next.unwrap_or(span.end);
        }
        worker.end_round();
        periodic::sleep(CHECK_INTERVAL).await;
        while is_idle && last_commit() == commit_before {
            periodic::sleep(CHECK_INTERVAL).await;
        }
    }
}

/// Returns some collections, and where to continue.
async fn find_owners(
    executor: &Executor,
    group: &Arc<Group>,
    span: Span,
) -> Result<(Vec<CollectionId>, Option<Bytes>), StoreError> {
    let start = span.start.clone();
    let find = move |rows: &Transaction| {
        let mut owners = Vec::new();
        let mut next = Some(span.start.clone());
        for _ in 0..SCANS_PER_CHECK {
            let Some(from) = next else { break };
            let page = rows.keys_to_delete(&from, &span.end, NonZeroUsize::MIN)?;
            owners.extend(page.keys.iter().filter_map(|key| CollectionId::of_owner_key(key)));
            next = page.next.map(|next| layout::skip_to(OWNER_TAG, next)).filter(|next| *next < span.end);
        }
        Ok((owners, next))
    };
    executor.read(Home::new(group, &start), Freshness::Stale, ReadPace::Unlimited, find).await?
}

/// Returns the number of orphaned collections.
async fn delete_orphans(
    executor: &Executor,
    home: Home<'_>,
    owners: Vec<CollectionId>,
) -> Result<usize, StoreError> {
    if owners.is_empty() {
        return Ok(0);
    }
    // A stale read is enough to find candidates, and it lets an idle group stay idle.
    let find = move |rows: &Transaction| {
        let orphans =
            owners.iter().filter_map(|id| is_orphaned(rows, *id).map(|is| is.then_some(*id)).transpose());
        orphans.collect::<Result<Vec<_>, _>>()
    };
    let candidates = executor.read(home, Freshness::Stale, ReadPace::Unlimited, find).await??;
    let mut remaining: Vec<_> = candidates.iter().map(|id| (*id, id.page_key(0))).collect();
    while !remaining.is_empty() {
        let work = move |rows: &Transaction| {
            let mut remaining = remaining.clone();
            let limit = rows.write_size().rows + PAGES_PER_COMMIT.get();
            while rows.write_size().rows < limit
                && let Some((id, start)) = remaining.pop()
            {
                remaining.extend(delete_pages(rows, id, &start)?.map(|next| (id, next)));
            }
            Ok(remaining)
        };
        remaining =
            executor.write(home, Work { work, time_limit: COMMIT_TIME_LIMIT }).await?.unwrap_or_default();
    }
    Ok(candidates.len())
}

fn is_orphaned(rows: &Transaction, id: CollectionId) -> Result<bool, StoreError> {
    let Some(owner) = rows.get(&id.owner_key())? else { return Ok(false) };
    let root = match rows.get(&owner.value) {
        Err(_) if rows.is_lost(&owner.value) => return Ok(false),
        root => root?.map(|row| RootValue::parse(row.value)),
    };
    Ok(match root {
        None | Some(Ok(RootValue::String(_))) => true,
        Some(Ok(RootValue::Collection(root))) => root.id != Some(id),
        // The root may still own the pages. They remain until a client deletes or replaces the key.
        Some(Err(_)) => false,
    })
}

/// Deletes some pages, and deletes the owner row together with the last page. Returns where to continue.
fn delete_pages(rows: &Transaction, id: CollectionId, start: &Bytes) -> Result<Option<Bytes>, StoreError> {
    if !is_orphaned(rows, id)? {
        return Ok(None);
    }
    let page = rows.keys_to_delete(start, &id.page_key(u64::MAX), PAGES_PER_COMMIT)?;
    page.keys.into_iter().try_for_each(|key| rows.delete(key))?;
    if page.next.is_none() {
        rows.delete(id.owner_key())?;
    }
    Ok(page.next)
}
