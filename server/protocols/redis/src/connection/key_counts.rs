//! The numbers of keys for `INFO`.
//!
//! Counters in the store would make each `SET` read its key, and an expiry writes nothing that could lower them. So a
//! node counts the keys in the background, and reuses the result. The longer a count takes, the longer it is reused.

use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use elastickv_store::{
    Call, CallKind, Executor, Freshness, Home, Procedure, ReadPace, Store, StoreError, Transaction,
};
use elastickv_sys::task;
use serde::{Deserialize, Serialize};
use tokio::sync::{Mutex, watch};
use tokio::time::{Instant, timeout};

use crate::storage::{DATABASES, database_of_root, database_span, partition_at};

const ROWS_PER_CALL: NonZeroUsize = NonZeroUsize::new(2048).unwrap();
/// A count is reused for this many times its duration.
const REUSE_FACTOR: u32 = 50;
/// How long `INFO` waits for a new count.
const PATIENCE: Duration = Duration::from_millis(100);

#[derive(Clone, Copy, Default, Debug, Serialize, Deserialize)]
pub struct KeyCount {
    pub keys: u64,
    pub expiring: u64,
    /// The sum of the times to live, in milliseconds.
    pub time_left: u64,
}

pub type Counts = [KeyCount; DATABASES as usize];

#[derive(Debug)]
pub struct KeyCounter {
    executor: Executor,
    last: watch::Sender<Counts>,
    /// When the last count becomes outdated. A running count holds the lock.
    due: Arc<Mutex<Instant>>,
}

impl KeyCount {
    fn add(&mut self, other: Self) {
        self.keys += other.keys;
        self.expiring += other.expiring;
        self.time_left = self.time_left.saturating_add(other.time_left);
    }
}

impl KeyCounter {
    pub fn start(store: &Store, executor: Executor) -> Arc<Self> {
        let due = Arc::new(Mutex::new(Instant::now()));
        let counter = Arc::new(Self { executor, last: watch::Sender::default(), due });
        store.register(counter.clone());
        counter
    }

    pub async fn recent(self: &Arc<Self>, store: &Store) -> Counts {
        if let Some(mut due) = self.due.clone().try_lock_owned().ok().filter(|due| **due <= Instant::now()) {
            let (counter, store, began) = (self.clone(), store.clone(), Instant::now());
            let counting = task::spawn(async move {
                // A failed count may have waited for a timeout, so its duration is not its cost.
                let factor = if counter.count(&store).await.is_ok() { REUSE_FACTOR } else { 2 };
                *due = Instant::now() + began.elapsed() * factor;
            });
            drop(timeout(PATIENCE, counting).await);
        }
        *self.last.borrow()
    }

    pub async fn count(&self, store: &Store) -> Result<Counts, StoreError> {
        let (mut total, mut next) = (Counts::default(), Some(database_span(0..=DATABASES - 1).start));
        while let Some(from) = next {
            let counts;
            (counts, next) = store.call_home(self, &partition_at(&from), &from, CallKind::LongRead).await?;
            total.iter_mut().zip(counts).for_each(|(total, count)| total.add(count));
        }
        self.last.send_replace(total);
        Ok(total)
    }
}

/// Counts some keys from a position on, and returns the next position.
impl Procedure for KeyCounter {
    const NAME: &'static str = "redis.count-keys";
    type Request = Bytes;
    type Response = (Counts, Option<Bytes>);

    async fn execute(
        &self,
        Call { group, .. }: Call<'_>,
        from: &Bytes,
    ) -> Result<Self::Response, StoreError> {
        let (start, end) = (from.clone(), database_span(0..=DATABASES - 1).end);
        let count = move |rows: &Transaction| {
            let (page, mut counts) = (rows.scan_unvalidated(&start, &end, ROWS_PER_CALL)?, Counts::default());
            for (key, row) in page.rows {
                if let Some(count) =
                    database_of_root(&key).and_then(|index| counts.get_mut(usize::from(index)))
                {
                    let time_left = row.expire_at.map_or(0, |at| at.saturating_sub(rows.now_ms()));
                    count.add(KeyCount { keys: 1, expiring: row.expire_at.is_some().into(), time_left });
                }
            }
            Ok((counts, page.next))
        };
        let home = Home { group, partition: &partition_at(from) };
        self.executor.read(home, Freshness::Acknowledged, ReadPace::Unlimited, count).await?
    }
}
