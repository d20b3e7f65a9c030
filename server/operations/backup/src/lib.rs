//! Creates, schedules and restores the backups of a running cluster (ADR 84).
//!
//! The leader of the control group directs all work, and records it in the replicated [`BackupState`]. The leader of
//! each group reads and writes the objects of its own keys. The crate `repository` defines these objects.

mod access;
mod copy;
mod export;
mod jobs;
mod restore;
mod schedule;
mod state;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use elastickv_kek::Kek;
use elastickv_ranges::Balancer;
use elastickv_repository::{BackupError, ErrorKind, Result};
use elastickv_store::{NameHash, Store};
use elastickv_sys::worker::Worker;
use elastickv_types::{ClusterId, GroupId, NodeName, Span, Timestamp};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

pub use access::{JobId, Target};
pub use jobs::{JobOutcome, JobStatus};
pub use restore::{RestoreOutcome, RestoreRequest, Scope};
pub use state::{BackupState, KnownBackup, Schedule};

const FIRST_RETRY_PAUSE: Duration = Duration::from_millis(50);
const MAX_RETRY_PAUSE: Duration = Duration::from_secs(2);

type HashName<'a> = &'a dyn Fn(&[u8]) -> NameHash;

/// What a restore must know about the rows of the protocols.
#[derive(Clone, Copy, Debug)]
pub struct RowFormats {
    /// The key of the row that defines a DynamoDB table.
    pub table_key: fn(HashName<'_>, &str) -> Bytes,
    /// All other rows of a table, given its definition.
    pub table_spans: fn(HashName<'_>, &[u8]) -> Option<Vec<Span>>,
    /// The rows of an SQS queue. The first span has only its definition.
    pub queue_spans: fn(HashName<'_>, &str) -> Vec<Span>,
    /// The same for an S3 bucket.
    pub bucket_spans: fn(HashName<'_>, &str) -> Vec<Span>,
    /// The key of the row that a Redis row depends on.
    pub referenced_row: fn(&[u8], &Bytes) -> Option<Bytes>,
}

#[derive(derive_more::Debug)]
#[debug("BackupParts")]
pub struct BackupParts {
    pub store: Store,
    pub balancer: Arc<Balancer>,
    pub node: NodeName,
    pub cluster_id: Box<dyn Fn() -> Option<ClusterId> + Send + Sync>,
    /// `None` on a node without encryption.
    pub kek: Option<Kek>,
    pub compresses: bool,
    pub formats: RowFormats,
}

#[derive(derive_more::Debug)]
#[debug("Backups")]
pub struct Backups {
    parts: BackupParts,
    opened: access::OpenBackups,
    jobs: Arc<jobs::Jobs>,
    /// Locked during a change of the state.
    saving: tokio::sync::Mutex<()>,
    /// Gets a signal after each change of the state by this node.
    changes: watch::Sender<()>,
}

impl Backups {
    /// Registers the procedures of this crate, and starts its tasks. Every node must call this.
    pub fn start(parts: BackupParts) -> Arc<Self> {
        let (opened, jobs, saving, changes) = Default::default();
        let backups = Arc::new(Self { parts, opened, jobs, saving, changes });
        let (store, control) = (backups.store(), backups.store().groups().control().group());
        store.register(backups.jobs.clone());
        store.register(Arc::new(access::Probe(backups.clone())));
        export::register(&backups);
        restore::register(&backups);
        let (scheduler, restorer) = (backups.clone(), backups.clone());
        control.while_leading("scheduled backups", move || scheduler.clone().follow_schedule());
        control.while_leading("restore", move || restorer.clone().run_restores());
        backups
    }

    fn store(&self) -> &Store {
        &self.parts.store
    }

    fn worker(&self, name: &'static str) -> Worker {
        self.store().groups().control().group().worker(name)
    }

    fn now(&self) -> Timestamp {
        self.store().groups().control().clock().wall_time()
    }

    fn cluster_id(&self) -> Result<ClusterId> {
        (self.parts.cluster_id)().ok_or_else(|| unavailable("this node belongs to no cluster"))
    }

    /// Names this node in an error, because the nodes may have different credentials, files and KEKs.
    fn here(&self, error: BackupError) -> BackupError {
        error.context(format!("on {}", self.parts.node))
    }
}

fn unavailable(cause: impl ToString) -> BackupError {
    ErrorKind::GroupUnavailable.with(cause)
}

fn group_unavailable(group: GroupId, cause: impl std::fmt::Display) -> BackupError {
    unavailable(format!("group {group}: {cause}"))
}

/// The pauses between the attempts of some work.
struct Retries {
    /// How long the work may fail before its error is final.
    patience: Duration,
    failing_since: Option<Instant>,
    pause: Duration,
}

impl Retries {
    fn new(patience: Duration) -> Self {
        Self { patience, failing_since: None, pause: FIRST_RETRY_PAUSE }
    }

    /// Returns the error if it is final. Otherwise, waits for the next attempt.
    async fn after(&mut self, error: BackupError) -> Result<()> {
        if !error.is_transient()
            || self.failing_since.get_or_insert_with(Instant::now).elapsed() >= self.patience
        {
            return Err(error);
        }
        tracing::debug!(%error, "repeating a step of a backup or a restore");
        sleep(self.pause).await;
        self.pause = MAX_RETRY_PAUSE.min(2 * self.pause);
        Ok(())
    }
}

async fn retry<T, F: Future<Output = Result<T>>>(patience: Duration, attempt: impl Fn() -> F) -> Result<T> {
    let mut retries = Retries::new(patience);
    loop {
        match attempt().await {
            Ok(done) => return Ok(done),
            Err(error) => retries.after(error).await?,
        }
    }
}
