//! A distributed lock with a lease and a fencing token. The lock uses conditional writes on two keys:
//!
//! - `NAME/lease` has a time to live, which the holder renews. The lock is free while this key has no value.
//! - `NAME/holder` is written when a client acquires the lock. The commit timestamp of this write is the fencing token.
//!
//! The next holder overwrites `NAME/holder`. From then on, a transaction fails if it checks the old token. The holder
//! also checks its token when it renews or releases the lock. So safety does not depend on any clock.

use std::time::Duration;

use elastickv_proto::v1;
use elastickv_proto::v1::condition::Expected;
use elastickv_sys::process;
use elastickv_types::Timestamp;
use tokio::time::{Instant, sleep_until, timeout, timeout_at};

use super::change_stream::ChangeStream;
use super::commit;
use super::range::KeyBounds;
use crate::args::credentials::quoted;
use crate::client::{CallPlan, CallTarget, Session, TimeLimit, rpc};
use crate::error::{CliError, Code};

/// A value can expire this much too early. The lease is longer by this time, so the holder always gives up first.
const CLOCK_TOLERANCE: Duration = Duration::from_millis(500);

pub struct LeaseLock<'a> {
    pub session: &'a Session,
    pub name: &'a str,
    pub ttl: Duration,
}

/// The proof that a lock was acquired.
#[derive(Clone, Copy)]
pub struct Lease {
    pub token: u64,
    /// The time when the client requested the lease. The lease cannot have started earlier.
    requested: Instant,
}

impl LeaseLock<'_> {
    pub fn holder_key(&self) -> String {
        format!("{}/holder", self.name)
    }

    fn lease_key(&self) -> String {
        format!("{}/lease", self.name)
    }

    pub(crate) async fn acquire(&self, max_wait: Option<Duration>) -> Result<Lease, CliError> {
        let began = Instant::now();
        loop {
            if let Some(lease) = self.try_acquire().await? {
                return Ok(lease);
            }
            self.session.progress().say(format!("waiting for the lock {}", self.name));
            let left = max_wait.unwrap_or(Duration::MAX).saturating_sub(began.elapsed());
            match timeout(left, self.wait_until_free()).await {
                Ok(Err(error)) if error.code() != Code::ReadTimestampCompacted => return Err(error),
                Ok(_) => {}
                Err(_) => {
                    let error =
                        CliError::new(Code::LockBusy, format!("another client has the lock {}", self.name));
                    return Err(error.hint(format!(
                        "{{cli}} kv get {}   # shows the holder",
                        quoted(&self.holder_key())
                    )));
                }
            }
        }
    }

    async fn try_acquire(&self) -> Result<Option<Lease>, CliError> {
        let holder = format!("process {} on {}", std::process::id(), process::host_name());
        let mutations = vec![commit::put(self.holder_key().into(), holder.into(), None)?, self.new_lease()?];
        let requested = Instant::now();
        let lease = match self.commit(self.lease_key(), Expected::Absent(v1::Absent {}), mutations).await {
            Ok(token) => Lease { token, requested },
            Err(error) if matches!(error.code(), Code::ConditionFailed | Code::Conflict) => return Ok(None),
            Err(error) => return Err(error),
        };
        if requested.elapsed() < self.ttl * 2 / 3 {
            return Ok(Some(lease));
        }
        // The commit was slow, for example because of a failover. The lease might expire before its first renewal, so
        // release the lock and retry.
        drop(self.release(lease).await);
        Ok(None)
    }

    /// Waits until the lease is deleted or has expired. The cluster's clock decides when it expires.
    async fn wait_until_free(&self) -> Result<(), CliError> {
        let key = self.lease_key();
        let request = v1::ReadRequest { ts: 0, keys: vec![key.clone().into()] };
        let read = self
            .session
            .call_through_outages(CallPlan::read(CallTarget::Anyone), &request, rpc::read)
            .await?
            .message;
        let Some(mut expire_at) = read.results.iter().find(|lease| lease.found).map(|lease| lease.expire_at)
        else {
            return Ok(());
        };
        let range = KeyBounds { start: key.clone().into(), end: (key + "\0").into() };
        let mut stream = ChangeStream::new(self.session, range, read.ts);
        loop {
            let response = stream.next().await?;
            match response.changes.last().and_then(|change| change.version.as_ref()) {
                Some(version) if version.deleted => return Ok(()),
                Some(version) => expire_at = version.expire_at,
                None => {}
            }
            if expire_at != 0 && Timestamp::from_u64(response.resolved_ts).unix_ms() >= expire_at {
                return Ok(());
            }
        }
    }

    /// Renews the lease again and again. Returns only if the lock is lost.
    pub(crate) async fn keep_alive(&self, lease: Lease) -> CliError {
        let mut renewed = lease.requested;
        loop {
            sleep_until(renewed + self.ttl / 3).await;
            let requested = Instant::now();
            let renewal = async { self.commit_as_holder(lease, vec![self.new_lease()?]).await };
            match timeout_at(renewed + self.ttl, renewal).await {
                Ok(Ok(())) => renewed = requested,
                Ok(Err(error)) if error.code() == Code::LockLost => return error,
                Ok(Err(error)) => return self.lost(error.message()),
                Err(_) => return self.lost("its lease could not be renewed in time"),
            }
        }
    }

    /// Fails with [`Code::LockLost`] if another client has taken the lock.
    pub(crate) async fn release(&self, lease: Lease) -> Result<(), CliError> {
        let keys = [self.holder_key(), self.lease_key()];
        let release = self.commit_as_holder(lease, keys.map(|key| commit::delete(key.into())).into());
        timeout(self.ttl, release).await.unwrap_or(Ok(()))
    }

    fn new_lease(&self) -> Result<v1::Mutation, CliError> {
        commit::put(self.lease_key().into(), Vec::new(), Some(self.ttl + CLOCK_TOLERANCE))
    }

    async fn commit_as_holder(&self, lease: Lease, mutations: Vec<v1::Mutation>) -> Result<(), CliError> {
        match self.commit(self.holder_key(), Expected::Version(lease.token), mutations).await {
            Err(error) if error.code() == Code::ConditionFailed => {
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
    ) -> Result<u64, CliError> {
        self.session.begin_step();
        let request = v1::CommitRequest {
            conditions: vec![v1::Condition { key: key.into(), expected: Some(expected) }],
            mutations,
            request_id: self.session.new_request_id().as_bytes().to_vec().into(),
            ..v1::CommitRequest::default()
        };
        // Use a short timeout for each attempt. Otherwise the lease could expire while the client waits for one node.
        let plan =
            CallPlan { time_limit: TimeLimit::Probe, ..CallPlan::idempotent_write(CallTarget::Anyone) };
        Ok(self.session.call_through_outages(plan, &request, rpc::commit).await?.message.commit_ts)
    }

    fn lost(&self, cause: &str) -> CliError {
        CliError::new(Code::LockLost, format!("the lock {} was lost: {cause}", self.name))
    }
}
