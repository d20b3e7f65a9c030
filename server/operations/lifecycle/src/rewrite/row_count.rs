//! Counts the rows and the files of one replica, grouped by the key that encrypts them. Each row is read.
//!
//! The last count is kept, because a key can be retired only if a recent count found no rows that use it. A count
//! becomes invalid when a snapshot replaces the rows.

use std::num::{NonZeroU64, NonZeroUsize};
use std::sync::Arc;
use std::time::Duration;

use elastickv_consensus::{FileCounts, GroupHandle, RewriteError};
use elastickv_mvcc::rewrite::RowsByKey;
use elastickv_sys::clock::SharedClock;
use elastickv_sys::task::blocking;
use elastickv_types::LogIndex;
use parking_lot::Mutex;

const ROWS_PER_STEP: NonZeroUsize = NonZeroUsize::new(20_000).unwrap();

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RowCount {
    /// The generation of the counted rows. It changes when a snapshot replaces all rows.
    pub generation: u64,
    /// The index of the control group when the count began. For a data group, it is a key version.
    pub begun: LogIndex,
    /// Whether a rewrite had encrypted all plaintext rows before the count began.
    pub encrypted_only: bool,
    pub tally: RowsByKey,
    pub rows: u64,
    /// `None` while files are not encrypted.
    pub files: Option<FileCounts>,
    pub took: Duration,
}

impl RowCount {
    /// Adds the count of a data group to the count of the control group.
    pub fn merge(mut self, other: RowCount) -> Self {
        self.encrypted_only &= other.encrypted_only;
        self.tally.clear.add(other.tally.clear);
        self.tally.malformed += other.tally.malformed;
        for (key, amount) in other.tally.keys {
            self.tally.keys.entry(key).or_default().add(amount);
        }
        if let (Some(total), Some(files)) = (&mut self.files, &other.files) {
            total.add(files);
        }
        Self { rows: self.rows + other.rows, took: self.took + other.took, ..self }
    }
}

#[derive(Debug, thiserror::Error)]
pub enum RowCountError {
    #[error(transparent)]
    Rewrite(#[from] RewriteError),
    #[error("the count was aborted: {0}")]
    Aborted(String),
}

fn aborted(error: impl ToString) -> RowCountError {
    RowCountError::Aborted(error.to_string())
}

#[derive(Debug)]
pub struct RowCounter {
    group: GroupHandle,
    clock: SharedClock,
    last: Mutex<Option<RowCount>>,
    /// Only one count runs at a time.
    running: tokio::sync::Mutex<()>,
}

impl RowCounter {
    pub fn new(group: GroupHandle, clock: SharedClock) -> Arc<Self> {
        Arc::new(Self { group, clock, last: Mutex::new(None), running: tokio::sync::Mutex::default() })
    }

    /// Returns the last count, or `None` if a snapshot has replaced the rows after that count.
    pub fn last(&self) -> Option<RowCount> {
        let generation = self.group.applied().generation.get();
        self.last.lock().clone().filter(|last| last.generation == generation)
    }

    /// Counts all rows, at most `rate` per second. Passes the number of rows counted so far to `on_progress`.
    pub async fn count(
        &self,
        rate: Option<NonZeroU64>,
        on_progress: impl Fn(u64) + Send,
    ) -> Result<RowCount, RowCountError> {
        let _running = self.running.lock().await;
        let began = self.clock.now();
        let group = self.group.clone();
        let mut scan = blocking(move || group.replica().begin_key_scan()).await.map_err(aborted)?;
        while !scan.is_over() {
            let group = self.group.clone();
            let step = move || group.replica().scan_step(&mut scan, ROWS_PER_STEP).map(|()| scan);
            scan = blocking(step).await.map_err(aborted)??;
            on_progress(rows_of(&scan.tally));
            if let Some(rate) = rate {
                let target = Duration::from_secs_f64(scan.visited as f64 / rate.get() as f64);
                tokio::time::sleep(target.saturating_sub(self.clock.now().since(began))).await;
            }
        }
        let group = self.group.clone();
        blocking(move || group.replica().persist()).await.map_err(aborted)?.map_err(aborted)?;
        let count = RowCount {
            generation: scan.generation.get(),
            begun: scan.begun,
            encrypted_only: scan.encrypted_only,
            rows: rows_of(&scan.tally),
            tally: scan.tally,
            files: self.group.count_files().await.map_err(aborted)?,
            took: self.clock.now().since(began),
        };
        self.group.replica().mark_scan_end();
        *self.last.lock() = Some(count.clone());
        Ok(count)
    }
}

fn rows_of(tally: &RowsByKey) -> u64 {
    tally.total_for(|_| true).rows + tally.malformed
}
