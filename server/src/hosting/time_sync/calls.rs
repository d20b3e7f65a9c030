//! The calls with which a node reads the clocks of the voters.

use std::sync::Arc;
use std::time::Duration;

use elastickv_store::{Call, Procedure, StoreError};
use elastickv_sys::safety_rules::SafetyRule;
use elastickv_types::FullNodeId;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::TimeSync;
use super::measurement::{Offset, RunningTime, VoterClock};

#[derive(Serialize, Deserialize)]
pub(super) struct ClockReading {
    system_ms: u64,
    /// `None` while the node is starting.
    running: Option<RunningClock>,
}

#[derive(Serialize, Deserialize)]
struct RunningClock {
    wall_ms: u64,
    possible_lag_ms: i64,
    /// The system clock if the cluster may follow it, and otherwise the wall time.
    proposed_ms: u64,
    spent_ms: i64,
}

pub(super) struct ReadClock(pub Arc<TimeSync>);

impl Procedure for ReadClock {
    const NAME: &'static str = "clock.read";
    type Request = ();
    type Response = ClockReading;

    async fn execute(&self, _: Call<'_>, (): &()) -> Result<ClockReading, StoreError> {
        Ok(self.0.own_reading())
    }
}

/// Lets a member follow a step of this many milliseconds, and makes it measure the time at once.
pub(super) struct AcceptStep(pub Arc<TimeSync>);

impl Procedure for AcceptStep {
    const NAME: &'static str = "clock.accept";
    type Request = i64;
    type Response = ();

    async fn execute(&self, _: Call<'_>, step_ms: &i64) -> Result<(), StoreError> {
        self.0.accept_here(*step_ms);
        Ok(())
    }
}

impl TimeSync {
    fn own_reading(&self) -> ClockReading {
        // The lock keeps a correction from falling between the readings.
        let state = self.state.lock();
        let now = Instant::now();
        let system_ms = self.system_clock.unix_ms();
        let wall_ms = self.wall_ms();
        let skew_ms = system_ms.checked_signed_diff(wall_ms).unwrap_or(i64::MAX);
        let follows = self.follows_steps
            || SafetyRule::ClockSteps.is_disabled()
            || state.limit.allows(skew_ms, state.possible_lag_ms, now);
        let running = self.clock().is_synchronized().then(|| RunningClock {
            wall_ms,
            possible_lag_ms: state.possible_lag_ms,
            proposed_ms: if follows { system_ms } else { wall_ms },
            spent_ms: state.limit.spent_ms(now),
        });
        ClockReading { system_ms, running }
    }

    /// `None` if the voter does not answer.
    pub(super) async fn read(self: &Arc<Self>, voter: FullNodeId, timeout: Duration) -> Option<VoterClock> {
        let sent_ms = self.wall_ms();
        // All times are rounded down to milliseconds.
        let offset = |unix_ms: u64| {
            let min_ms = unix_ms.checked_signed_diff(self.wall_ms() + 1)?;
            Some(Offset { min_ms, max_ms: unix_ms.saturating_add(1).checked_signed_diff(sent_ms)? })
        };
        let reading = self.store.call_member(&ReadClock(self.clone()), voter, &(), timeout).await.ok()?;
        let system = offset(reading.system_ms)?;
        let Some(clock) = reading.running else {
            return Some(VoterClock { system, proposal: None, running: None });
        };
        let mut wall = offset(clock.wall_ms)?;
        wall.max_ms = wall.max_ms.saturating_add(clock.possible_lag_ms);
        let running = RunningTime { wall, spent_ms: clock.spent_ms };
        let running = (!SafetyRule::RunningClocks.is_disabled()).then_some(running);
        Some(VoterClock { system, proposal: Some(offset(clock.proposed_ms)?), running })
    }
}
