//! Finds out whether a batch across groups is slow because a group has failed (ADR 118).
//!
//! During an outage, each set of groups gets its own lane, so that the failed group stops only the jobs that need it. But
//! a batch may also be slow because it waits for the locks of others. More lanes would then only add conflicts.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use elastickv_fsm::{Command, TimestampBounds};
use futures_util::future::try_join_all;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::calls::{Call, Procedure, Router};
use crate::error::StoreError;

/// Commits an entry without any effect.
struct Probe;

impl Procedure for Probe {
    const NAME: &'static str = "executor.probe";
    type Request = ();
    type Response = ();

    async fn execute(&self, Call { group, .. }: Call<'_>, (): &()) -> Result<(), StoreError> {
        Ok(group.propose(&Command::Ceiling(TimestampBounds::default())).await.map(drop)?)
    }
}

pub(super) fn register(router: &Router) {
    router.register(Arc::new(Probe));
}

#[derive(Default, Debug)]
pub(super) struct Outages {
    last_seen: Mutex<Option<Instant>>,
    /// When the last successful probe of all groups has begun.
    last_success: Mutex<Option<Instant>>,
    /// All lanes share one probe. This is the end of the last one.
    last_probe: tokio::sync::Mutex<Option<Instant>>,
}

impl Outages {
    pub fn record(&self) {
        *self.last_seen.lock() = Some(Instant::now());
    }

    /// While a group is down, each of its batches fails once per request timeout.
    pub fn is_recent(&self, router: &Router) -> bool {
        self.last_seen.lock().is_some_and(|seen| seen.elapsed() < 2 * router.request_timeout())
    }

    /// Whether all groups have committed an entry that was proposed within this time.
    pub fn all_have_committed(&self, within: Duration) -> bool {
        self.last_success.lock().is_some_and(|began| began.elapsed() <= within)
    }

    /// Returns whether all groups commit within the limit. If they do not, this records an outage.
    pub async fn probe(&self, router: &Router, limit: Duration) -> bool {
        let asked = Instant::now();
        let mut last_probe = self.last_probe.lock().await;
        if last_probe.is_none_or(|end| end < asked) {
            let began = Instant::now();
            let groups = BTreeSet::from_iter(router.groups().catalog().ranges().map(|range| range.group));
            let probes = groups.into_iter().map(|group| router.call_group(&Probe, group, &(), limit));
            let has_succeeded = router.is_distributed() && try_join_all(Vec::from_iter(probes)).await.is_ok();
            *self.last_success.lock() = has_succeeded.then_some(began);
            *last_probe = Some(Instant::now());
        }
        let has_succeeded = self.last_success.lock().is_some();
        if !has_succeeded {
            self.record();
        }
        has_succeeded
    }
}
