//! Deletes the items whose time to live has ended.
//!
//! The task scans the table again and again. An index of expiry times would put attribute values into row keys, which
//! are not encrypted.

use std::sync::Arc;
use std::time::Duration;

use elastickv_store::Freshness;
use elastickv_sys::worker::Worker;
use tokio::time::sleep;

use super::TaskRunner;
use super::step::Step;
use crate::error::{Error, Result};
use crate::storage::{Database, DatasetId};
use crate::table::Table;
use crate::value::{AttributeValue, Item, Number};

/// As on AWS, an older time is ignored, because it is probably not a Unix time in seconds.
const MAX_AGE_SECONDS: usize = 5 * 365 * 24 * 3600;
/// The pause after a step without expired items.
const STEP_PAUSE: Duration = Duration::from_millis(20);
const MIN_SCAN_PAUSE: Duration = Duration::from_secs(2);
const SCAN_PAUSE_PER_ITEM: Duration = Duration::from_millis(1);
const MAX_SCAN_PAUSE: Duration = Duration::from_hours(1);

/// Runs until the table is deleted or has no TTL attribute. If an item cannot be read or deleted, the task fails
/// after the scan.
pub(super) async fn run(
    runner: &TaskRunner<'_>,
    worker: &Worker,
    name: &str,
    dataset: DatasetId,
) -> Result<()> {
    let (mut after, mut scanned, mut failure) = (None, 0_u32, None);
    loop {
        let (owned_name, start) = (name.to_owned(), after.take());
        let read = runner.read(Freshness::Stale, move |db| {
            let table = table_with_ttl(db, &owned_name, dataset)?;
            table.map(|table| Ok((Step::read_undamaged(db, &table, start.as_ref())?, table))).transpose()
        });
        let Some(((step, damage), table)) = runner.step(read).await? else { return Ok(()) };
        failure = damage.or(failure);
        (after, scanned) = (step.next(&table), scanned.saturating_add(step.items.len() as u32));

        // In an idle cluster, the time of a stale snapshot does not advance.
        let now_ms = runner.home.group.clock().wall_time().unix_ms();
        let expired: Vec<Item> =
            step.items.into_iter().filter(|item| is_expired(&table, item, now_ms)).collect();
        let delete = |items: Vec<Item>| {
            let table = table.clone();
            runner.write(move |db| delete_expired(db, &table, &items))
        };
        match expired.is_empty() {
            true => sleep(STEP_PAUSE).await,
            false => failure = together_or_singly(expired, delete).await?.or(failure),
        }
        if after.is_none() {
            sleep(MAX_SCAN_PAUSE.min(MIN_SCAN_PAUSE + SCAN_PAUSE_PER_ITEM * std::mem::take(&mut scanned)))
                .await;
            failure.take().map_or(Ok(()), Err)?;
            worker.end_round();
        }
    }
}

/// Writes all items together. After a permanent error, it retries each item alone, and returns the last such error as
/// `Ok(Some(_))`. A temporary error stops the work at once.
async fn together_or_singly<T: Clone, F: Future<Output = Result<()>>>(
    items: Vec<T>,
    write: impl Fn(Vec<T>) -> F,
) -> Result<Option<Error>> {
    let lasting_error = |result: Result<()>| match result {
        Err(error) if error.is_temporary() => Err(error),
        other => Ok(other.err()),
    };
    let mut failure = None;
    if lasting_error(write(items.clone()).await)?.is_some() {
        for item in items {
            failure = lasting_error(write(vec![item]).await)?.or(failure);
        }
    }
    Ok(failure)
}

fn table_with_ttl(db: &Database<'_>, name: &str, dataset: DatasetId) -> Result<Option<Arc<Table>>> {
    Ok(db.table(name)?.filter(|table| table.dataset == dataset && table.settings.ttl_attribute.is_some()))
}

/// The table and the items may have changed since they were read.
fn delete_expired(db: &Database<'_>, scanned: &Table, candidates: &[Item]) -> Result<()> {
    let Some(table) = table_with_ttl(db, &scanned.name, scanned.dataset)? else { return Ok(()) };
    for candidate in candidates {
        if let Some(item) =
            db.get_item(&table, candidate)?.filter(|item| is_expired(&table, item, db.now_ms()))
        {
            db.expire_item(&table, &item)?;
        }
    }
    Ok(())
}

fn is_expired(table: &Table, item: &Item, now_ms: u64) -> bool {
    let Some(AttributeValue::N(expiry)) =
        table.settings.ttl_attribute.as_ref().and_then(|name| item.get(name))
    else {
        return false;
    };
    let now = (now_ms / 1000) as usize;
    (Number::from(now.saturating_sub(MAX_AGE_SECONDS))..=Number::from(now)).contains(expiry)
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;
    use crate::error::Exception;

    #[tokio::test]
    async fn a_failing_item_does_not_block_the_others() {
        for (exception, expected) in
            [(Exception::Validation, &[1, 3][..]), (Exception::ServiceUnavailable, &[])]
        {
            let (error, deleted) = (Error::new(exception, ""), RefCell::new(Vec::new()));
            let delete = |items: Vec<u8>| {
                let result = if items.contains(&2) { Err(error.clone()) } else { Ok(items) };
                std::future::ready(result.map(|items| deleted.borrow_mut().extend(items)))
            };
            let outcome = together_or_singly(vec![1, 2, 3], delete).await;
            assert_eq!(outcome.unwrap_or_else(Some), Some(error));
            assert_eq!(deleted.into_inner(), expected);
        }
    }
}
