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
use elastickv_sys::backoff::Backoff;
use elastickv_sys::worker::{Worker, WorkerError};
use elastickv_types::key_spaces::DYNAMODB_DEFINITIONS;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use serde::de::DeserializeOwned;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, sleep_until};

use crate::error::{Error, Result};
use crate::executor::{RunOperation, lost_response};
use crate::storage::{Database, DatasetId, DroppedDataset, RecordKind};
use crate::table::Table;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The delay between a schema change and the search for tasks. All changes within this time share one search.
const SEARCH_DELAY: Duration = Duration::from_millis(100);
/// While nothing changes, the pause between searches doubles up to this limit. A search wakes up idle groups.
const MAX_SEARCH_PAUSE: Duration = Duration::from_mins(1);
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

struct TaskRunner<'a> {
    operations: &'a RunOperation,
    home: Home<'a>,
    turn: Mutex<()>,
}

pub fn start(operations: Arc<RunOperation>) {
    let store = operations.store.clone();
    store.while_leading("DynamoDB tables", move |group| work_while_serving(operations.clone(), group));
}

async fn work_while_serving(operations: Arc<RunOperation>, group: Arc<Group>) {
    let home = Home::new(&group, DYNAMODB_DEFINITIONS);
    let runner = TaskRunner { operations: &operations, home, turn: Mutex::new(()) };
    group.while_serving(home.partition, || runner.lead()).await;
}

/// The message may contain attribute values, so only the exception is reported.
impl From<Error> for WorkerError {
    fn from(error: Error) -> Self {
        Self { message: error.exception.name(), is_transient: error.is_temporary() }
    }
}

/// A damaged record is an error in the list, so that it does not stop the work on all other tables.
fn find_tasks(db: &Database<'_>) -> Result<Vec<Result<Task>>> {
    let mut tasks = Vec::new();
    for table in records(db, RecordKind::Table) {
        match table? {
            Ok(table) => tasks.extend(tasks_of_table(table).into_iter().map(Ok)),
            Err(damage) => tasks.push(Err(damage)),
        }
    }
    for job in records(db, RecordKind::Copy) {
        tasks.push(job?.map(|copy::Job { target, .. }| Task::Copy { target }));
    }
    for dropped in records(db, RecordKind::DroppedDataset).take(MAX_CLEANUPS) {
        tasks.push(dropped?.map(|DroppedDataset { dataset }| Task::Cleanup(dataset)));
    }
    Ok(tasks)
}

fn tasks_of_table(Table { name, dataset, indexes, settings, .. }: Table) -> Vec<Task> {
    let incomplete = indexes.iter().filter(|index| index.backfill.is_some());
    let backfills = incomplete.map(|index| Task::Backfill { table: name.clone(), index: index.dataset });
    let expiry = settings.ttl_attribute.map(|_| Task::Expiry { table: name.clone(), dataset });
    backfills.chain(expiry).collect()
}

/// The outer error is temporary, and ends the search. The inner error concerns only one record.
fn records<T: DeserializeOwned>(
    db: &Database<'_>,
    kind: RecordKind,
) -> impl Iterator<Item = Result<Result<T>>> {
    db.records(kind, None).map(|record| match record {
        Err(error) if error.is_temporary() => Err(error),
        record => Ok(record),
    })
}

impl TaskRunner<'_> {
    async fn lead(&self) {
        let worker = self.home.group.handle().worker("DynamoDB tables");
        let (mut started, mut running) = (HashSet::new(), FuturesUnordered::new());
        let mut next_search = Instant::now();
        let mut backoff = Backoff::new(CHECK_INTERVAL, MAX_SEARCH_PAUSE);
        // A stale read never writes to the Raft log, so a cluster without tables stays idle.
        let mut freshness = Freshness::Stale;
        loop {
            if next_search <= Instant::now() {
                let found = self.read(std::mem::replace(&mut freshness, Freshness::Stale), find_tasks).await;
                let found = worker.record_step(found).into_iter().flatten();
                let readable = found.filter_map(|task| worker.record_step(task));
                let new = readable.filter(|task| started.insert(task.clone()));
                running.extend(new.map(|task| self.perform(task)));
                worker.end_round();
                next_search = Instant::now() + backoff.next_delay();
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
            next_search = next_search.min(Instant::now() + delay);
            backoff.reset();
        }
    }

    async fn perform(&self, task: Task) -> Task {
        let worker = self.home.group.handle().worker("DynamoDB tasks");
        let mut backoff = Backoff::new(CHECK_INTERVAL, Duration::from_mins(1));
        while let Err(error) = self.attempt(&task, &worker).await {
            let is_interrupted = error.is_temporary() || self.operations.store.is_stopping();
            worker.record_round::<()>(Err(WorkerError::from(error).context(format!("{task:?}"))));
            if is_interrupted {
                break;
            }
            backoff.sleep().await;
        }
        task
    }

    async fn attempt(&self, task: &Task, worker: &Worker) -> Result<()> {
        match task {
            Task::Backfill { table, index } => backfill::run(self, table, *index).await,
            Task::Expiry { table, dataset } => expiry::run(self, worker, table, *dataset).await,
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
