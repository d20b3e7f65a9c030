//! A distributed lock with a lease and a fencing token. The lock uses conditional writes on two keys:
//!
//! - `NAME/lease` has a time to live, which the holder renews. The lock is free while this key has no value.
//! - `NAME/holder` is written when a client acquires the lock. The commit timestamp of this write is the fencing token.
//!
//! The next holder overwrites `NAME/holder`. From then on, a transaction fails if it checks the old token. The holder
//! also checks its token when it renews or releases the lock. So safety does not depend on any clock.

use std::ops::RangeInclusive;
use std::time::Duration;

use bytes::Bytes;
use elastickv_proto::v1;
use elastickv_proto::v1::condition::Expected;
use elastickv_sys::{process, task};
use elastickv_types::{ErrorReason, Timestamp};
use futures_util::TryStreamExt;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout, timeout_at};

use crate::call::{CallPlan, TimeLimit};
use crate::transaction::settle_by_check;
use crate::{Client, Error, Event, KeyRange, Transaction, kv};

/// A value can expire this much too early. The lease is longer by this time, so the holder always gives up first.
const CLOCK_TOLERANCE: Duration = Duration::from_millis(500);

/// A lock that this client holds. A task renews its lease. If you drop the lock, it stays until the lease expires.
///
/// A paused process can lose its lock without noticing. Call [`Self::fence`] in each transaction that needs the lock.
#[derive(Debug)]
pub struct Lock {
    lease: Lease,
    token: Timestamp,
    lost: watch::Receiver<Option<Error>>,
}

impl Lock {
    /// The limits for the duration of a lease. A lease of less than 15 seconds can expire during a leader change.
    pub const TTL: RangeInclusive<Duration> = Duration::from_secs(1)..=Duration::from_hours(24);

    /// The fencing token. Each holder of a lock has a higher token than the holder before it.
    pub fn token(&self) -> Timestamp {
        self.token
    }

    /// The key whose version is the token.
    pub fn holder_key(&self) -> String {
        self.lease.holder_key()
    }

    /// Lets the transaction fail with [`ErrorReason::ConditionFailed`] if another client has taken the lock.
    pub fn fence(&self, txn: &Transaction) {
        txn.require(self.holder_key(), Expected::Version(self.token.get()));
    }

    /// Returns when the lease could not be renewed in time.
    pub async fn lost(&self) -> Error {
        let error = self.lost.clone().wait_for(Option::is_some).await.ok().and_then(|error| error.clone());
        error.unwrap_or_else(|| self.lease.lost("the task that renews its lease has stopped"))
    }

    /// Fails with [`Error::LockLost`] if another client has taken the lock. If the cluster does not answer, this method
    /// succeeds when the lease has expired.
    pub async fn release(self) -> Result<(), Error> {
        drop(self.lost);
        self.lease.release(self.token).await
    }
}

impl Client {
    /// Waits for a lock, and acquires it with a lease of `ttl`. Clients get the lock in no particular order.
    ///
    /// If another client still has the lock after `max_wait`, the error is [`Error::LockBusy`].
    pub async fn lock(&self, name: &str, ttl: Duration, max_wait: Option<Duration>) -> Result<Lock, Error> {
        if !Lock::TTL.contains(&ttl) {
            return Err(Error::InvalidArgument("a lease must last between 1s and 24h".to_owned()));
        }
        let lease = Lease { client: self.clone(), name: name.to_owned(), ttl };
        let began = Instant::now();
        let max_wait = max_wait.unwrap_or(Duration::MAX);
        loop {
            match lease.try_acquire().await {
                Ok(Some(lock)) => return Ok(lock),
                Ok(None) => self.report(Event::WaitingForLock(name)),
                Err(Error::LockLost { .. }) if began.elapsed() < max_wait.max(self.remaining()) => continue,
                Err(error) => return Err(error),
            }
            let left = max_wait.saturating_sub(began.elapsed());
            let left = self.deadline.map_or(left, |deadline| left.min(deadline - Instant::now()));
            match timeout(left, lease.wait_until_free()).await {
                Ok(Err(error)) if error.reason() != Some(ErrorReason::ReadTimestampCompacted) => {
                    return Err(error);
                }
                Ok(_) => {}
                Err(_) => return Err(Error::LockBusy { name: lease.name }),
            }
        }
    }
}

#[derive(Clone, derive_more::Debug)]
#[debug("Lease({ttl:?})")]
struct Lease {
    client: Client,
    name: String,
    ttl: Duration,
}

impl Lease {
    fn holder_key(&self) -> String {
        format!("{}/holder", self.name)
    }

    fn lease_key(&self) -> String {
        format!("{}/lease", self.name)
    }

    /// Returns `None` if another client has the lock.
    async fn try_acquire(&self) -> Result<Option<Lock>, Error> {
        let holder = format!("process {} on {}", std::process::id(), process::host_name());
        let mutations = vec![kv::put(self.holder_key(), holder, None), self.renewal()];
        // The lease cannot start before this time.
        let requested = Instant::now();
        let token = match self.commit(self.lease_key(), Expected::Absent(v1::Absent {}), mutations).await {
            Ok(token) => token,
            Err(error)
                if matches!(error.reason(), Some(ErrorReason::ConditionFailed | ErrorReason::Conflict)) =>
            {
                return Ok(None);
            }
            Err(error) => return Err(error),
        };
        // The lock outlives the deadline of the call that acquires it.
        let mut lease = self.clone();
        lease.client.deadline = None;
        if requested.elapsed() >= self.ttl * 2 / 3 {
            // The commit was slow, for example because of a failover. The lease might expire before its first renewal,
            // so release the lock.
            drop(lease.release(token).await);
            return Err(self.lost("the cluster needed most of the lease to grant it"));
        }
        let (sender, lost) = watch::channel(None);
        let renewed = Lease { client: lease.client.with_timeout(Duration::MAX), ..lease.clone() };
        task::spawn(async move {
            tokio::select! {
                () = sender.closed() => {}
                error = renewed.keep_alive(token, requested) => drop(sender.send(Some(error))),
            }
        });
        Ok(Some(Lock { lease, token, lost }))
    }

    /// Waits until the lease is deleted or has expired. The cluster's clock decides when it expires.
    async fn wait_until_free(&self) -> Result<(), Error> {
        let now = self.client.now().await?;
        let Some(lease) = self.client.read(now, &[self.lease_key().into()]).await?.pop().flatten() else {
            return Ok(());
        };
        let mut expires_ms = lease.expires_ms;
        let mut batches = self.client.watch_after(KeyRange::key(lease.key), now);
        while let Some(batch) = batches.try_next().await? {
            match batch.changes.last() {
                Some(change) if change.value.is_none() => break,
                Some(change) => expires_ms = change.expires_ms,
                None => {}
            }
            if expires_ms.is_some_and(|expires_ms| batch.resolved_ts.unix_ms() >= expires_ms) {
                break;
            }
        }
        Ok(())
    }

    /// Renews the lease again and again. Returns only if the lock is lost.
    async fn keep_alive(&self, token: Timestamp, mut renewed: Instant) -> Error {
        loop {
            sleep_until(renewed + self.ttl / 3).await;
            let requested = Instant::now();
            match timeout_at(renewed + self.ttl, self.commit_as_holder(token, vec![self.renewal()])).await {
                Ok(Ok(())) => renewed = requested,
                Ok(Err(error @ Error::LockLost { .. })) => return error,
                Ok(Err(error)) => return self.lost(error),
                Err(_) => return self.lost("its lease could not be renewed in time"),
            }
        }
    }

    async fn release(&self, token: Timestamp) -> Result<(), Error> {
        let mutations = vec![kv::delete(self.holder_key()), kv::delete(self.lease_key())];
        timeout(self.ttl, self.commit_as_holder(token, mutations)).await.unwrap_or(Ok(()))
    }

    fn renewal(&self) -> v1::Mutation {
        kv::put(self.lease_key(), [], Some(self.ttl + CLOCK_TOLERANCE))
    }

    async fn commit_as_holder(&self, token: Timestamp, mutations: Vec<v1::Mutation>) -> Result<(), Error> {
        match self.commit(self.holder_key(), Expected::Version(token.get()), mutations).await {
            Err(error) if error.reason() == Some(ErrorReason::ConditionFailed) => {
                Err(self.lost("another client has taken it"))
            }
            result => result.map(drop),
        }
    }

    /// Commits the mutations if `key` is in the expected state. Returns the commit timestamp.
    async fn commit(
        &self,
        key: String,
        expected: Expected,
        mutations: Vec<v1::Mutation>,
    ) -> Result<Timestamp, Error> {
        let request = v1::CommitRequest {
            conditions: vec![v1::Condition { key: key.into(), expected: Some(expected) }],
            mutations,
            request_id: Bytes::copy_from_slice(self.client.new_request_id().as_bytes()),
            ..v1::CommitRequest::default()
        };
        // Use a short timeout for each attempt. Otherwise the lease could expire while the client waits for one node.
        let plan = CallPlan { time_limit: TimeLimit::Probe, ..kv::write_plan() };
        // A delayed attempt may still acquire a free lock. That lease is not renewed, and so expires.
        Ok(self.client.commit(plan, &request).await.map_err(settle_by_check)?.commit_ts)
    }

    fn lost(&self, cause: impl ToString) -> Error {
        Error::LockLost { name: self.name.clone(), cause: cause.to_string() }
    }
}
