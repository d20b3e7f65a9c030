//! Waits for changes of keys in any groups.
//!
//! A lane sees only the changes of its home group. For other keys, the node calls the leader of each group. That leader
//! runs a job that only waits, in an executor of its own.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use elastickv_types::Timestamp;
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, select_all};
use tokio::time::{Instant, sleep, timeout_at};

use super::job::{Batch, Home, Job, RunOutcome, Wait};
use super::transaction::Transaction;
use super::{Executor, Executors};
use crate::calls::{Call, CallKind, Procedure};
use crate::error::StoreError;

/// A request that waits for more keys is not woken. It runs again regularly.
pub const MAX_AWAITED_KEYS: usize = 10_000;
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The pause after a wait that has ended without a change, for example because a range has moved.
const RETRY_PAUSE: Duration = Duration::from_millis(20);

/// Waits until one of the keys may have changed after a timestamp. Returns false if the group does not serve all keys.
pub(super) struct AwaitChange(pub Arc<Executors>);

struct WaitForChange {
    keys: Vec<Bytes>,
    after: Timestamp,
    time_limit: Duration,
}

impl Job for WaitForChange {
    type Output = bool;

    fn run(&mut self, rows: &Transaction, _: &Batch<'_>) -> Result<RunOutcome<bool>, StoreError> {
        for key in &self.keys {
            if !rows.is_at_home(key) || rows.changed_after(key, self.after)? {
                return Ok(RunOutcome::Declined(rows.is_at_home(key)));
            }
        }
        Ok(RunOutcome::Waiting(Wait { keys: self.keys.clone(), until: None }))
    }

    fn time_limit(&self) -> Duration {
        self.time_limit
    }
}

impl Procedure for AwaitChange {
    const NAME: &'static str = "executor.await-change";
    type Request = (Vec<Bytes>, Timestamp);
    type Response = bool;

    async fn execute(
        &self,
        Call { router, group, .. }: Call<'_>,
        (keys, after): &Self::Request,
    ) -> Result<bool, StoreError> {
        let executor = self.0.key_watcher.get_or_init(|| Executor::new(&self.0, "key-watcher"));
        let home = Home::new(group, keys.first().map_or(&[], |key| key));
        let job = WaitForChange { keys: keys.clone(), after: *after, time_limit: router.request_timeout() };
        Ok(executor.write(home, job).await? == Some(true))
    }
}

impl Executors {
    /// Waits until one of the keys has changed after a timestamp, or until a time. The keys can be in any groups. The
    /// wait can also end for other reasons, so the caller must read the keys again.
    pub fn wait_for_change<'a>(
        self: &'a Arc<Self>,
        keys: &'a [Bytes],
        after: Timestamp,
        until: Option<Instant>,
    ) -> BoxFuture<'a, ()> {
        let wait = async move {
            if keys.is_empty() || keys.len() > MAX_AWAITED_KEYS {
                return sleep(POLL_INTERVAL).await;
            }
            let catalog = self.router.groups().catalog();
            let mut by_group = BTreeMap::<_, Vec<_>>::new();
            for key in keys {
                by_group.entry(catalog.range_of(key).group).or_default().push(key.clone());
            }
            let waits = by_group.into_values().map(|keys| {
                Box::pin(async move {
                    let first = keys.first().expect("a group is listed only with a key").clone();
                    self.router
                        .call_home(&AwaitChange(self.clone()), &first, &(keys, after), CallKind::LongRead)
                        .await
                })
            });
            if !matches!(select_all(waits).await.0, Ok(true)) {
                sleep(RETRY_PAUSE).await;
            }
        };
        match until {
            Some(until) => timeout_at(until, wait).map(drop).boxed(),
            None => wait.boxed(),
        }
    }
}
