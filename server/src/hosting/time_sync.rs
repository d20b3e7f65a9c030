//! Keeps the wall time of this node at the time of a majority of the voters (ADR 64).
//!
//! The node reads the system clocks of the voters of the control group. A reading gives an interval for the offset of
//! that clock, because the call takes time. A majority of the clocks is at or after the start of the *majority
//! interval*, and a majority is at or before its end. So a minority of wrong clocks cannot move this interval away from
//! the correct time. The node corrects its wall time only if it is outside of the interval. A slow or missing answer
//! makes the interval wider, so it does not move a clock that is already synchronized.
//!
//! A starting node takes an early time within the interval. Until a measurement shows more, its wall time may lag by the
//! rest of the interval.

use std::sync::Arc;
use std::time::Duration;

use elastickv_store::{Call, Procedure, Router, Store, StoreError};
use elastickv_sys::clock::SharedClock;
use elastickv_sys::periodic;
use elastickv_sys::safety_rules::SafetyRule;
use elastickv_types::FullNodeId;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::time::Instant;

use crate::hosting::{Hosting, LeadershipObstacle};

const INTERVAL: Duration = Duration::from_secs(2);
/// The intervals until the first success, before and after `STARTUP_LIMIT`. A leader serves no requests until then.
const STARTUP_INTERVAL: Duration = Duration::from_millis(50);
const RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// A node that is not synchronized after this time hands over its leaderships.
const STARTUP_LIMIT: Duration = Duration::from_secs(5);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
/// The first correction takes the earliest possible time. So a slow answer would set a correct clock back.
const STARTUP_ANSWER_TIMEOUT: Duration = Duration::from_millis(200);
/// A larger difference between the system clock and the majority is logged.
const WARNING_SKEW_MS: i64 = 500;
/// With a larger difference, the node hands over its leaderships.
const MAX_SKEW_MS: i64 = 10_000;
/// A starting node trusts its own clock if it is at most this far ahead of the time that a majority has reached.
const TRUSTED_LEAD_MS: i64 = 50;
/// Even the fastest measurement leaves a small doubt. It is part of the tolerance for early expiry.
const IGNORED_LAG_MS: i64 = 10;

/// Bounds for how far a clock is ahead of the wall time of this node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Offset {
    min_ms: i64,
    max_ms: i64,
}

impl Offset {
    /// The majority interval, or `None` if less than a majority has answered.
    fn of_majority(readings: &[Self], voters: usize) -> Option<Self> {
        let mut starts: Vec<_> = readings.iter().map(|reading| reading.min_ms).collect();
        let mut ends: Vec<_> = readings.iter().map(|reading| reading.max_ms).collect();
        starts.sort_unstable_by(|a, b| b.cmp(a));
        ends.sort_unstable();
        Some(Self { min_ms: *starts.get(voters / 2)?, max_ms: *ends.get(voters / 2)? })
    }

    /// The point of this interval that is closest to `ms`.
    fn nearest(self, ms: i64) -> i64 {
        ms.max(self.min_ms).min(self.max_ms)
    }

    fn width_ms(self) -> i64 {
        self.max_ms.saturating_sub(self.min_ms)
    }

    /// The correction for a node that has only its system clock so far. If the voters disagree, the node chooses the
    /// earlier time, because expiry may be late. If they are far apart, it waits for more answers.
    fn first_correction(self) -> Option<i64> {
        (self.width_ms() <= MAX_SKEW_MS)
            .then(|| self.nearest(0).min(self.min_ms.saturating_add(TRUSTED_LEAD_MS)))
    }

    /// How far the wall time may lag after a correction. A wide interval does not undo what earlier ones have shown.
    fn lag_after(self, correction_ms: i64, earlier_lag_ms: i64) -> i64 {
        self.max_ms.min(earlier_lag_ms).saturating_sub(correction_ms).max(0)
    }
}

/// Returns the system clock in Unix milliseconds.
struct ReadSystemClock(SharedClock);

impl Procedure for ReadSystemClock {
    const NAME: &'static str = "clock.system";
    type Request = ();
    type Response = u64;

    async fn execute(&self, Call { router, .. }: Call<'_>, (): &()) -> Result<u64, StoreError> {
        // If the only voter's clock jumps, no other clock can confirm the jump. So it is ignored until a restart.
        let is_alone = voters(router).len() == 1;
        Ok(if is_alone { router.groups().control().clock().wall_time().unix_ms() } else { self.0.unix_ms() })
    }
}

/// Empty until this node is a member. Before that, it may know only the voters of a long time ago.
fn voters(router: &Router) -> Vec<FullNodeId> {
    let members = router.members();
    if !members.iter().any(|member| member.is_me) {
        return Vec::new();
    }
    members.into_iter().filter(|member| member.is_voter).map(|member| member.name.full_id()).collect()
}

pub fn start(hosting: &Arc<Hosting>) {
    let (store, procedure) = (&hosting.store, Arc::new(ReadSystemClock(hosting.services.clock.clone())));
    store.register(procedure.clone());
    if !SafetyRule::MajorityClock.is_disabled() {
        store.supervisor().start("time", run(store.clone(), hosting.clone(), procedure));
    }
}

async fn run(store: Store, hosting: Arc<Hosting>, procedure: Arc<ReadSystemClock>) {
    let clock = store.groups().control().clock();
    let (mut began, mut has_warned, mut lag_ms) = (Instant::now(), false, i64::MAX);
    loop {
        let voters = voters(&store);
        if voters.is_empty() {
            began = Instant::now();
        }
        let is_starting = !clock.is_synchronized() && began.elapsed() < STARTUP_LIMIT;
        let timeout = if is_starting { STARTUP_ANSWER_TIMEOUT } else { ANSWER_TIMEOUT };
        let majority = measure(&store, &procedure, &voters, timeout).await;
        if let Some(majority) = majority {
            let system_ms = clock.skew_ms();
            let skew_ms = system_ms.saturating_sub(majority.nearest(system_ms));
            let correction =
                if clock.is_synchronized() { Some(majority.nearest(0)) } else { majority.first_correction() };
            if let Some(ms) = correction {
                lag_ms =
                    if SafetyRule::PossibleLag.is_disabled() { 0 } else { majority.lag_after(ms, lag_ms) };
                clock.synchronize(
                    ms,
                    Duration::from_millis((lag_ms - IGNORED_LAG_MS).try_into().unwrap_or(0)),
                );
            }
            hosting.set_obstacle(LeadershipObstacle::WrongClock, skew_ms.saturating_abs() > MAX_SKEW_MS);
            log_skew(clock.skew_ms(), &mut has_warned);
        }
        hosting.set_obstacle(LeadershipObstacle::UnknownTime, !clock.is_synchronized() && !is_starting);
        let retry_interval = if is_starting { STARTUP_INTERVAL } else { RETRY_INTERVAL };
        periodic::sleep(if clock.is_synchronized() { INTERVAL } else { retry_interval }).await;
    }
}

async fn measure(
    store: &Store,
    procedure: &ReadSystemClock,
    voters: &[FullNodeId],
    timeout: Duration,
) -> Option<Offset> {
    let wall_ms = || store.groups().control().clock().wall_time().unix_ms();
    let read = |voter: &FullNodeId| {
        let voter = *voter;
        async move {
            let sent = wall_ms();
            let reading = store.call_member(procedure, voter, &(), timeout).await.ok()?;
            // All times are rounded down to milliseconds.
            let min_ms = reading.checked_signed_diff(wall_ms() + 1)?;
            Some(Offset { min_ms, max_ms: reading.saturating_add(1).checked_signed_diff(sent)? })
        }
    };
    let mut calls: FuturesUnordered<_> = voters.iter().map(read).collect();
    let (mut readings, mut majority) = (Vec::new(), None::<Offset>);
    // A dead voter must not delay the start if the others agree.
    while majority.is_none_or(|majority| majority.width_ms() > TRUSTED_LEAD_MS)
        && let Some(reading) = calls.next().await
    {
        readings.extend(reading);
        majority = Offset::of_majority(&readings, voters.len());
    }
    majority
}

/// Logs the start and the end of a period in which the system clock is wrong.
fn log_skew(skew_ms: i64, has_warned: &mut bool) {
    let is_wrong = skew_ms.saturating_abs() > WARNING_SKEW_MS;
    match (std::mem::replace(has_warned, is_wrong), is_wrong) {
        (false, true) => tracing::warn!(
            skew_ms,
            "the system clock of this node differs from the cluster's time, and is not used; check its time service"
        ),
        (true, false) => {
            tracing::info!(skew_ms, "the system clock of this node agrees with the cluster again")
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: i64 = 3_600_000;

    fn majority(offsets: &[i64], voters: usize) -> Option<Offset> {
        let readings: Vec<_> = offsets.iter().map(|ms| Offset { min_ms: ms - 2, max_ms: ms + 2 }).collect();
        Offset::of_majority(&readings, voters)
    }

    #[test]
    fn a_minority_of_wrong_clocks_causes_no_correction() {
        let cases: [(&[i64], usize); 5] = [
            (&[0, 0, HOUR], 3),
            (&[0, -HOUR, HOUR], 3),
            (&[0, HOUR], 3),
            (&[0, 0, HOUR, HOUR], 4),
            (&[0, -HOUR, -HOUR], 5),
        ];
        for (offsets, voters) in cases {
            assert_eq!(majority(offsets, voters).map(|it| it.nearest(0)), Some(0), "{offsets:?}");
        }
        assert_eq!(majority(&[0, HOUR, HOUR], 3).map(|it| it.nearest(0)), Some(HOUR - 2));
        assert_eq!(majority(&[0], 3), None);
    }

    #[test]
    fn a_starting_node_takes_the_earlier_time_or_waits_if_the_voters_disagree() {
        let correction = |offsets: &[i64]| majority(offsets, 3)?.first_correction();
        assert_eq!(correction(&[0, 1]), Some(0));
        assert_eq!(correction(&[0, -HOUR, -HOUR]), Some(-HOUR + 2));
        assert_eq!(correction(&[0, -2_000]), Some(-2_002 + TRUSTED_LEAD_MS));
        assert_eq!(correction(&[0, 2_000]), Some(0));
        assert_eq!(correction(&[0, HOUR]), None);
    }

    #[test]
    fn the_possible_lag_only_shrinks() {
        let lag =
            |offsets: &[i64], correction, earlier| Some(majority(offsets, 3)?.lag_after(correction, earlier));
        assert_eq!(lag(&[0, 2_000], 0, i64::MAX), Some(2_002));
        assert_eq!(lag(&[0, -2_000], -1_952, i64::MAX), Some(1_954));
        assert_eq!(lag(&[0, 2_000, 2_000], 1_998, 2_002), Some(4));
        assert_eq!(lag(&[0, HOUR], 0, 4), Some(4));
    }
}
