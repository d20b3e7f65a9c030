//! Copies the items that a dataset had at one timestamp into a new backup or a new table.
//!
//! The source may change or disappear meanwhile, because the copy reads old versions. A hold protects these versions
//! from garbage collection.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use elastickv_store::{
    Consistency, Direction, ErrorKind, Freshness, HoldId, RangeScan, ReadAt, Requester, ScanPage, Store,
    StoreError,
};
use elastickv_types::Timestamp;
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use super::TaskRunner;
use super::step::{STEP_ITEMS, Step};
use crate::error::{Error, Exception, Result};
use crate::storage::{Database, DatasetId, RecordKind, parse_item};
use crate::table::Table;

const PAGE_ITEMS: usize = 5 * STEP_ITEMS;
/// A hold lasts for this time or for the retention period, whichever is shorter.
const MAX_LEASE: Duration = Duration::from_mins(1);
const RENEWALS_PER_LEASE: u32 = 6;

/// A record of the kind `Copy`. Its name is `target` as text. Dropping that dataset cancels the job.
#[derive(Serialize, Deserialize)]
pub struct Job {
    pub source: DatasetId,
    pub at: Timestamp,
    pub target: DatasetId,
    pub owner: Owner,
    /// All source rows below this key are copied.
    #[serde(with = "hex")]
    pub next: Vec<u8>,
}

/// The name of the record that the target dataset belongs to.
#[derive(Debug, Serialize, Deserialize)]
pub enum Owner {
    Backup(String),
    Table(String),
}

enum Progress {
    SamePage,
    NextPage,
    Ended,
}

/// Without `at`, this copies the current items, and a small source is copied at once. Returns whether a job was needed.
pub fn start(
    db: &Database<'_>,
    source: &Table,
    at: Option<Timestamp>,
    target: &Table,
    owner: Owner,
) -> Result<bool> {
    if at.is_none()
        && let Step { items, is_last: true } = Step::read(db, source, None)?
    {
        return items
            .iter()
            .try_for_each(|item| db.write_item(target, None, Some(item)).map(drop))
            .map(|()| false);
    }
    db.rows.cover(&source.dataset.rows().start, &source.dataset.rows().end);
    // If this transaction has just finished the copy into the source, the snapshot lacks the last copied items.
    let (source, snapshot) = (source.dataset, db.rows.timestamp());
    if db.rows.changed_after(&RecordKind::Copy.key(db.rows, &source.to_string()), snapshot)? {
        return Err(Error::new(Exception::ServiceUnavailable, "The source is not complete yet; try again"));
    }
    let next = source.rows().start.to_vec();
    Job { source, at: at.unwrap_or(snapshot), target: target.dataset, owner, next }.save(db).map(|()| true)
}

pub fn find(db: &Database<'_>, target: DatasetId) -> Result<Option<Job>> {
    db.record(RecordKind::Copy, &target.to_string())
}

pub(super) async fn run(runner: &TaskRunner<'_>, target: DatasetId) -> Result<()> {
    let found =
        runner.read(Freshness::Acknowledged, move |db| Ok((find(db, target)?, db.shared.gc_retention)));
    let (Some(job), gc_retention) = found.await? else { return Ok(()) };
    if job.is_from_another_cluster(&runner.operations.store).await? {
        return abandon(runner, target, "it has begun in the cluster that this one was restored from").await;
    }
    tokio::select! {
        result = job.copy_pages(runner) => result,
        () = job.hold(&runner.operations.store, gc_retention.min(MAX_LEASE) / RENEWALS_PER_LEASE) => Ok(()),
    }
}

async fn abandon(runner: &TaskRunner<'_>, target: DatasetId, error: impl std::fmt::Display) -> Result<()> {
    tracing::warn!(%error, %target, "deleting a DynamoDB backup or restore that cannot be completed");
    runner.write(move |db| find(db, target)?.map_or(Ok(()), |job| job.abandon(db))).await
}

impl Job {
    /// Such a job would find no items at its timestamp. Only a restore makes the secret newer than a table.
    async fn is_from_another_cluster(&self, store: &Store) -> Result<bool, StoreError> {
        let key = Bytes::from_static(elastickv_types::key_spaces::NAME_SECRET);
        let secret =
            store.kv().get(Requester::INTERNAL, &key, ReadAt::Newest, Consistency::Linearizable).await?;
        Ok(secret.found.is_some_and(|secret| secret.commit_ts > self.at))
    }

    async fn copy_pages(&self, runner: &TaskRunner<'_>) -> Result<()> {
        let (target, mut next) = (self.target, Some(Bytes::from(self.next.clone())));
        while let Some(start) = next {
            let read = async { Ok(self.scan(&runner.operations.store, start, PAGE_ITEMS, None).await) };
            let page = match runner.step(read).await? {
                Ok(page) => Arc::new(page),
                // A read has this kind of error only if garbage collection has passed its timestamp.
                Err(error) if error.kind() == ErrorKind::Conflict => {
                    return abandon(runner, target, error).await;
                }
                Err(error) => return Err(error.into()),
            };
            next = page.next.as_ref().map(|token| token.position().clone());
            let write = move |db: &Database<'_>| {
                find(db, target)?.map_or(Ok(Progress::Ended), |job| job.write(db, &page))
            };
            loop {
                match runner.write(write.clone()).await? {
                    Progress::SamePage => {}
                    Progress::NextPage => break,
                    Progress::Ended => return Ok(()),
                }
            }
        }
        Ok(())
    }

    /// Renews the hold until it is cancelled. This does not wait for other tasks, because the lease could expire.
    async fn hold(&self, store: &Store, interval: Duration) {
        let id = HoldId::from_slice(&[self.source.0, self.target.0].concat());
        loop {
            drop(self.scan(store, self.source.rows().start, 1, id).await);
            sleep(interval).await;
        }
    }

    async fn scan(
        &self,
        store: &Store,
        start: Bytes,
        limit: usize,
        hold: Option<HoldId>,
    ) -> Result<ScanPage, StoreError> {
        let scan = RangeScan {
            start,
            end: self.source.rows().end,
            at: ReadAt::Timestamp(self.at),
            direction: Direction::Forward,
            keys_only: false,
            limit: Some(limit),
            token: None,
            resumes: true,
            hold,
        };
        let (mut page, items) = (
            store.kv().scan(Requester::INTERNAL, &scan, Consistency::Linearizable).await?.found,
            self.source.items(),
        );
        page.pairs.retain(|pair| items.contains(&pair.key));
        Ok(page)
    }

    /// Writes the next items of a page, unless an earlier attempt has written them.
    fn write(mut self, db: &Database<'_>, page: &ScanPage) -> Result<Progress> {
        let target = match &self.owner {
            Owner::Backup(resource) => db.backup(resource)?.map(|backup| backup.contents()),
            Owner::Table(name) => db.definition(name)?.as_deref().cloned(),
        };
        let mut target = target.ok_or_else(|| Error::damaged("the target of a copy"))?;
        let mut unwritten = page.pairs.iter().filter(|pair| pair.key[..] >= self.next[..]);
        let step = Step::take(unwritten.clone().map(|pair| parse_item(&pair.value)))?;
        step.items.iter().try_for_each(|item| db.write_item(&target, None, Some(item)).map(drop))?;

        let next = unwritten.nth(step.items.len()).map(|pair| &pair.key);
        if let Some(next) = next.or(page.next.as_ref().map(|token| token.position())) {
            self.next = self.next.max(next.to_vec());
            return self
                .save(db)
                .map(|()| if step.is_last { Progress::NextPage } else { Progress::SamePage });
        }
        if let (Owner::Table(_), Some(restore)) = (&self.owner, &mut target.settings.restore) {
            restore.is_running = false;
            db.save_table(&target)?;
        }
        db.delete_record(RecordKind::Copy, &self.target.to_string()).map(|()| Progress::Ended)
    }

    fn abandon(self, db: &Database<'_>) -> Result<()> {
        match &self.owner {
            Owner::Backup(resource) => {
                db.backup(resource)?.map_or(Ok(()), |backup| db.delete_backup(&backup))
            }
            Owner::Table(name) => db.definition(name)?.map_or(Ok(()), |table| db.delete_table(&table)),
        }
    }

    fn save(&self, db: &Database<'_>) -> Result<()> {
        db.save_record(RecordKind::Copy, &self.target.to_string(), self, None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::testing::assert_format;

    #[test]
    fn a_job_keeps_its_stored_format() {
        assert_format::<Job>(
            r#"{"source": "0001020304050607", "at": 9, "target": "1011121314151617",
                "owner": {"Table": "orders"}, "next": "ff00"}"#,
        );
    }
}
