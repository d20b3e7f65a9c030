//! The background work on tables. It runs on the leader of the group that serves the definitions.
//!
//! The stored records show which work is left, so a new leader continues the work of the old one. All tasks work in
//! small steps, and only one step runs at a time.

pub mod backfill;
pub mod copy;
mod expiry;
mod step;

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use elastickv_store::{Freshness, Group, Home, ReadPace, Transaction, Work};
use elastickv_types::key_spaces::DYNAMODB_DEFINITIONS;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use serde::de::DeserializeOwned;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, sleep_until};

use crate::error::Result;
use crate::executor::{RunOperation, lost_response};
use crate::storage::{Database, DatasetId, RecordKind};
use crate::table::Table;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The delay between a schema change and the search for tasks. All changes within this time share one search.
const SEARCH_DELAY: Duration = Duration::from_millis(100);
/// While nothing changes, the pause between searches doubles up to this limit. A search wakes up idle groups.
const MAX_SEARCH_PAUSE: Duration = Duration::from_secs(60);
const MAX_RETRY_PAUSE: Duration = Duration::from_secs(60);
const MAX_CLEANUPS: usize = 100;

/// The log must not contain the names of tables.
#[derive(Clone, PartialEq, Eq, Hash, derive_more::Debug)]
enum Task {
    #[debug("Backfill({index})")]
    Backfill {
        table: String,
        index: DatasetId,
    },
    #[debug("Expiry({dataset})")]
    Expiry {
        table: String,
        dataset: DatasetId,
    },
    Copy {
        target: DatasetId,
    },
    Cleanup(DatasetId),
}

struct Worker<'a> {
    operations: &'a RunOperation,
    home: Home<'a>,
    turn: Mutex<()>,
}

pub fn start(operations: Arc<RunOperation>) {
    let store = operations.store.clone();
    store.while_leading("DynamoDB tables", move |group| work_while_serving(operations.clone(), group));
}

async fn work_while_serving(operations: Arc<RunOperation>, group: Arc<Group>) {
    let home = Home { group: &group, partition: DYNAMODB_DEFINITIONS };
    let worker = Worker { operations: &operations, home, turn: Mutex::new(()) };
    loop {
        group.wait_until_serving(home.partition, true).await;
        tokio::select! {
            () = worker.lead() => {}
            () = group.wait_until_serving(home.partition, false) => {}
        }
    }
}

fn find_tasks(db: &Database<'_>) -> Result<Vec<Task>> {
    let mut tasks = Vec::new();
    for table in readable_records(db, RecordKind::Table) {
        let Table { name, dataset, indexes, settings, .. } = table?;
        let incomplete = indexes.iter().filter(|index| index.backfill.is_some());
        tasks.extend(incomplete.map(|index| Task::Backfill { table: name.clone(), index: index.dataset }));
        tasks.extend(settings.ttl_attribute.map(|_| Task::Expiry { table: name, dataset }));
    }
    let copies = readable_records(db, RecordKind::Copy)
        .map(|job| job.map(|copy::Job { target, .. }| Task::Copy { target }));
    let cleanups =
        readable_records(db, RecordKind::DroppedDataset).take(MAX_CLEANUPS).map(|id| id.map(Task::Cleanup));
    tasks.into_iter().map(Ok).chain(copies).chain(cleanups).collect()
}

/// Skips damaged records, so that one of them does not stop the work on all other tables.
fn readable_records<T: DeserializeOwned>(
    db: &Database<'_>,
    kind: RecordKind,
) -> impl Iterator<Item = Result<T>> {
    db.records(kind, None).filter(move |record| match record {
        Err(error) if !error.is_temporary() => {
            tracing::warn!(?kind, ?error, "the background work for DynamoDB tables skips a record");
            false
        }
        _ => true,
    })
}

impl Worker<'_> {
    async fn lead(&self) {
        let (mut started, mut running) = (HashSet::new(), FuturesUnordered::new());
        let (mut next_search, mut pause) = (Instant::now(), CHECK_INTERVAL);
        // A stale read never writes to the Raft log, so a cluster without tables stays idle.
        let mut freshness = Freshness::Stale;
        loop {
            if next_search <= Instant::now() {
                let found = self.read(std::mem::replace(&mut freshness, Freshness::Stale), find_tasks).await;
                let new = found.into_iter().flatten().filter(|task| started.insert(task.clone()));
                running.extend(new.map(|task| self.perform(task)));
                (next_search, pause) = (Instant::now() + pause, MAX_SEARCH_PAUSE.min(2 * pause));
                continue;
            }
            let delay = tokio::select! {
                () = sleep_until(next_search) => continue,
                () = self.operations.schema_changed() => {
                    freshness = Freshness::Settled;
                    SEARCH_DELAY
                }
                // If the task has failed, the next search finds it again.
                Some(task) = running.next() => {
                    started.remove(&task);
                    CHECK_INTERVAL
                }
            };
            (next_search, pause) = (next_search.min(Instant::now() + delay), CHECK_INTERVAL);
        }
    }

    async fn perform(&self, task: Task) -> Task {
        let mut pause = CHECK_INTERVAL;
        while let Err(error) = self.attempt(&task).await {
            if error.is_temporary() || self.operations.store.is_stopping() {
                tracing::debug!(?task, ?error, "a background task for DynamoDB tables was interrupted");
                break;
            }
            // The first failure may be an unknown outcome after a leader change.
            if pause > CHECK_INTERVAL {
                tracing::warn!(?task, ?error, retry_in = ?pause, "a background task for DynamoDB tables keeps failing");
            }
            sleep(pause).await;
            pause = MAX_RETRY_PAUSE.min(2 * pause);
        }
        task
    }

    async fn attempt(&self, task: &Task) -> Result<()> {
        match task {
            Task::Backfill { table, index } => backfill::run(self, table, *index).await,
            Task::Expiry { table, dataset } => expiry::run(self, table, *dataset).await,
            Task::Copy { target } => copy::run(self, *target).await,
            Task::Cleanup(dataset) => self.clean_up(*dataset).await,
        }
    }

    async fn clean_up(&self, dataset: DatasetId) -> Result<()> {
        let mut next = Some(dataset.rows().start);
        while let Some(start) = next {
            next = self.write(move |db| db.delete_dropped_rows(dataset, &start)).await?;
        }
        Ok(())
    }

    async fn write<T: Send + 'static>(
        &self,
        work: impl Fn(&Database<'_>) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let RunOperation { executor, shared, .. } = self.operations;
        let (time_limit, shared) = (shared.time_limit, shared.clone());
        let work =
            move |rows: &Transaction| Ok(rows.savepoint(|| work(&Database::for_background(rows, &shared))));
        let write =
            async { executor.write(self.home, Work { work, time_limit }).await?.ok_or_else(lost_response)? };
        self.step(write).await
    }

    async fn read<T: Send + 'static>(
        &self,
        freshness: Freshness,
        work: impl Fn(&Database<'_>) -> Result<T> + Clone + Send + 'static,
    ) -> Result<T> {
        let shared = self.operations.shared.clone();
        let read = move |rows: &Transaction| work(&Database::for_background(rows, &shared));
        self.operations.executor.read(self.home, freshness, ReadPace::Unlimited, read).await?
    }

    /// Pauses after the work for as long as the work took, so that clients have at least half of the time.
    async fn step<T>(&self, work: impl Future<Output = Result<T>>) -> Result<T> {
        let _turn = self.turn.lock().await;
        let began = Instant::now();
        let output = work.await?;
        sleep(began.elapsed().min(CHECK_INTERVAL)).await;
        Ok(output)
    }
}
