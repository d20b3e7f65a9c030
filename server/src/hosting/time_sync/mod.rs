//! Keeps the wall time of this node at the time of a majority of the voters (ADR 64, ADR 102).
//!
//! Each voter of the control group *proposes* a time. This is its system clock, unless that clock has made a step which
//! the monotonic clock contradicts. In that case, the voter proposes its wall time. A node corrects its wall time only if
//! it is outside of the majority interval of the proposals.
//!
//! A starting node has seen no step, so it takes the time of the voters that have kept running. If there are none, it
//! takes an early time within the majority interval of the system clocks. Until a measurement shows more, its wall time
//! may lag by the rest of the interval.

mod calls;
mod measurement;
mod step_limit;

use std::sync::Arc;
use std::time::Duration;

use elastickv_store::Store;
use elastickv_sys::clock::SharedClock;
use elastickv_sys::periodic;
use elastickv_sys::safety_rules::SafetyRule;
use elastickv_txn::HybridClock;
use elastickv_types::{FullNodeId, millis};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

use crate::hosting::{Hosting, LeadershipObstacle};
use calls::{AcceptStep, ReadClock};
use elastickv_txn::MAX_SMALL_CORRECTION_MS;
use elastickv_types::{ClockStep, ClockStepOutcome};
use measurement::{MAX_SKEW_MS, Measurement, Offset};
use step_limit::{StepLimit, is_same_step};

const INTERVAL: Duration = Duration::from_secs(2);
/// The intervals until the first success, before and after `STARTUP_LIMIT`. A leader serves no requests until then.
const STARTUP_INTERVAL: Duration = Duration::from_millis(50);
const RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// A node that is not synchronized after this time hands over its leaderships.
const STARTUP_LIMIT: Duration = Duration::from_secs(5);
/// If only starting voters answer, a node waits this long for the others, because one of them may have kept running.
const SILENT_VOTER_WAIT: Duration = Duration::from_secs(2);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
/// The first correction takes the earliest possible time. So a slow answer would set a correct clock back.
const STARTUP_ANSWER_TIME: Duration = Duration::from_millis(200);
/// A larger difference between the system clocks and the cluster's time is reported.
const WARNING_SKEW_MS: i64 = 500;
/// A restore to a time is accurate to this.
const MAX_UNRECORDED_MS: i64 = 1_000;
/// Even the fastest measurement leaves a small doubt. It is part of the tolerance for early expiry.
const IGNORED_LAG_MS: i64 = 10;
const ACCEPT_TIMEOUT: Duration = Duration::from_secs(4);
const ACCEPT_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Debug, thiserror::Error)]
pub enum AcceptClocksError {
    #[error("the clocks have changed again, so the cluster keeps its time")]
    OtherStep,
    #[error("the cluster has not followed the clocks yet, because too few voters have confirmed the step")]
    NoMajority,
}

#[derive(derive_more::Debug)]
#[debug("TimeSync")]
pub struct TimeSync {
    store: Store,
    system_clock: SharedClock,
    /// A node for development follows every step, because its machine may sleep.
    follows_steps: bool,
    state: Mutex<SyncState>,
    measures_now: Notify,
}

struct SyncState {
    limit: StepLimit,
    /// How far the correct time may be ahead of wall time.
    possible_lag_ms: i64,
    refused_step_ms: i64,
    /// A wall time at which the system clocks still agreed with it.
    agreed_ms: u64,
}

impl TimeSync {
    pub(super) fn new(store: Store, system_clock: SharedClock, follows_steps: bool) -> Arc<Self> {
        let state =
            SyncState { limit: StepLimit::default(), possible_lag_ms: 0, refused_step_ms: 0, agreed_ms: 0 };
        Arc::new(Self {
            store,
            system_clock,
            follows_steps,
            state: Mutex::new(state),
            measures_now: Notify::new(),
        })
    }

    pub(super) fn start(self: &Arc<Self>, hosting: &Arc<Hosting>) {
        self.store.register(Arc::new(ReadClock(self.clone())));
        self.store.register(Arc::new(AcceptStep(self.clone())));
        if !SafetyRule::MajorityClock.is_disabled() {
            self.store.supervisor().start("time", self.clone().run(hosting.clone()));
        }
    }

    /// How far the system clocks of a majority are ahead of the cluster's time. Zero unless the cluster refuses a step.
    pub fn refused_step_ms(&self) -> i64 {
        self.state.lock().refused_step_ms
    }

    /// Returns false if the cluster refuses no step. Fails if it refuses another one.
    pub(crate) async fn check_step(self: &Arc<Self>, step_ms: i64) -> Result<bool, AcceptClocksError> {
        // The last regular measurement may be older than the step.
        match self.measure_step().await? {
            0 => Ok(false),
            refused_ms if is_same_step(refused_ms, step_ms) => Ok(true),
            _ => Err(AcceptClocksError::OtherStep),
        }
    }

    /// Makes the cluster follow a refused step. Returns false if there is none.
    pub(crate) async fn accept(self: &Arc<Self>, step_ms: i64) -> Result<bool, AcceptClocksError> {
        if !self.check_step(step_ms).await? {
            return Ok(false);
        }
        let began = Instant::now();
        while began.elapsed() < ACCEPT_TIMEOUT {
            // A member may have measured before the voters knew of the acceptance. The last call makes it measure again.
            let has_followed = self.measure_step().await? == 0;
            self.store.call_members::<AcceptStep>(&step_ms).await;
            if has_followed {
                return Ok(true);
            }
            self.accept_here(step_ms);
            sleep(ACCEPT_INTERVAL).await;
        }
        Err(AcceptClocksError::NoMajority)
    }

    async fn measure_step(self: &Arc<Self>) -> Result<i64, AcceptClocksError> {
        let system_clocks = self.measure().await.system_clocks().ok_or(AcceptClocksError::NoMajority)?;
        Ok(step_after(system_clocks, 0))
    }

    fn accept_here(&self, step_ms: i64) {
        self.state.lock().limit.accept(step_ms, Instant::now());
        self.measures_now.notify_one();
    }

    fn clock(&self) -> &HybridClock {
        self.store.groups().control().clock()
    }

    fn wall_ms(&self) -> u64 {
        self.clock().wall_time().unix_ms()
    }

    /// Empty until this node is a member. Before that, it may know only the voters of a long time ago.
    fn voters(&self) -> Vec<FullNodeId> {
        let members = self.store.members();
        if !members.iter().any(|member| member.is_me) {
            return Vec::new();
        }
        members.into_iter().filter(|member| member.is_voter).map(|member| member.name.full_id()).collect()
    }

    async fn run(self: Arc<Self>, hosting: Arc<Hosting>) {
        self.find_first_time(&hosting).await;
        let mut has_warned = false;
        loop {
            let measurement = self.measure().await;
            if let Some((proposals, system_clocks)) = measurement.proposals().zip(measurement.system_clocks())
            {
                let skew_ms = self.clock().skew_ms();
                let is_outlier =
                    skew_ms.abs_diff(system_clocks.nearest(skew_ms)) > MAX_SKEW_MS.unsigned_abs();
                self.follow(proposals, system_clocks);
                // During a refused step, the clock of the outlier is probably the correct one.
                hosting
                    .set_obstacle(LeadershipObstacle::WrongClock, is_outlier && self.refused_step_ms() == 0);
                log_skew(self.clock().skew_ms(), &mut has_warned);
            }
            tokio::select! {
                () = periodic::sleep(INTERVAL) => {}
                () = self.measures_now.notified() => {}
            }
        }
    }

    async fn find_first_time(self: &Arc<Self>, hosting: &Hosting) {
        let mut began = Instant::now();
        let mut waiting_since = None;
        loop {
            if self.voters().is_empty() {
                began = Instant::now();
            }
            let is_late = began.elapsed() >= STARTUP_LIMIT;
            let mut measurement = self.measure().await;
            let has_running_voter = measurement.running_time().is_some();
            let may_miss_running_voter = !measurement.is_complete()
                && (measurement.system_clocks().is_none()
                    || waiting_since.get_or_insert_with(Instant::now).elapsed() < SILENT_VOTER_WAIT);
            let max_width_ms = millis(STARTUP_ANSWER_TIME) as i64;
            measurement.answers.retain(|voter| is_late || voter.system.width_ms() <= max_width_ms);
            if let Some(running) = measurement.running_time() {
                self.set_first_time(running.wall, running.first_correction(), running.spent_ms);
            } else if !has_running_voter
                && !may_miss_running_voter
                && let Some(system_clocks) = measurement.system_clocks()
                && let Some(correction_ms) = system_clocks.first_correction()
            {
                self.set_first_time(system_clocks, correction_ms, 0);
            }
            let is_synchronized = self.clock().is_synchronized();
            hosting.set_obstacle(LeadershipObstacle::UnknownTime, !is_synchronized && is_late);
            if is_synchronized {
                return;
            }
            periodic::sleep(if is_late { RETRY_INTERVAL } else { STARTUP_INTERVAL }).await;
        }
    }

    /// Does not wait for further answers once the result is exact, so that a dead voter causes no delay.
    async fn measure(self: &Arc<Self>) -> Measurement {
        let mut calls: FuturesUnordered<_> =
            self.voters().into_iter().map(|voter| self.read(voter, ANSWER_TIMEOUT)).collect();
        let mut measurement = Measurement { voters: calls.len(), answers: Vec::new() };
        while !measurement.is_exact()
            && let Some(answer) = calls.next().await
        {
            measurement.answers.extend(answer);
        }
        measurement
    }

    /// The budget of the other voters is inherited, so that restarts do not refill it.
    fn set_first_time(&self, interval: Offset, correction_ms: i64, spent_ms: i64) {
        let mut state = self.state.lock();
        state.limit.spend(spent_ms, Instant::now());
        self.correct(&mut state, correction_ms, interval.lag_after(correction_ms, i64::MAX));
        state.agreed_ms = self.wall_ms();
    }

    fn follow(&self, proposals: Offset, system_clocks: Offset) {
        let mut state = self.state.lock();
        let correction_ms = proposals.nearest(0);
        let lag_ms = state.possible_lag_ms;
        state.limit.spend(correction_ms.saturating_sub(lag_ms), Instant::now());
        self.correct(&mut state, correction_ms, proposals.lag_after(correction_ms, lag_ms));

        let step_ms = step_after(system_clocks, correction_ms);
        self.record_step(&mut state, correction_ms, step_ms);
        match (std::mem::replace(&mut state.refused_step_ms, step_ms), step_ms) {
            (0, 0) => {}
            (0, _) => tracing::warn!(
                step_ms,
                "the clocks of the voters have jumped, and the cluster keeps its own time; correct the clocks, or run \
                 `elastickv-admin cluster accept-clocks`"
            ),
            (_, 0) => {
                tracing::info!(correction_ms, "the cluster's time agrees with the clocks of the voters again")
            }
            _ => {}
        }
    }

    /// Tells the backups about a step. `step_ms` is what the cluster still refuses after the correction.
    fn record_step(&self, state: &mut SyncState, correction_ms: i64, step_ms: i64) {
        let now_ms = self.wall_ms();
        let from_ms = state.agreed_ms;
        let record = |until_ms, outcome| self.clock().record_step(ClockStep { from_ms, until_ms, outcome });
        let was_refused = state.refused_step_ms != 0;
        // Without an acceptance, a large correction only means that this node has been paused.
        let was_wanted = self.follows_steps || state.limit.has_accepted(Instant::now());
        let size_ms = correction_ms.saturating_abs();
        // The writes between a small jump and its measurement have timestamps from before the jump.
        let is_small_jump = (MAX_UNRECORDED_MS..=MAX_SMALL_CORRECTION_MS).contains(&size_ms);
        if (was_refused && size_ms > WARNING_SKEW_MS)
            || (was_wanted && size_ms > MAX_SMALL_CORRECTION_MS)
            || is_small_jump
        {
            // After a step back, the timestamps run at half speed until wall time has caught up.
            record(
                now_ms.saturating_add(2 * correction_ms.min(0).unsigned_abs()),
                ClockStepOutcome::Accepted,
            );
        } else if step_ms == 0 && self.clock().has_refused_step() {
            record(now_ms, ClockStepOutcome::Corrected);
        }
        if step_ms == 0 {
            // The clocks were read a moment ago.
            state.agreed_ms = now_ms.saturating_sub(millis(ANSWER_TIMEOUT));
        } else {
            record(u64::MAX, ClockStepOutcome::Refused);
        }
    }

    fn correct(&self, state: &mut SyncState, correction_ms: i64, lag_ms: i64) {
        state.possible_lag_ms = lag_ms;
        let added_ms = if SafetyRule::PossibleLag.is_disabled() { 0 } else { lag_ms - IGNORED_LAG_MS };
        self.clock().synchronize(correction_ms, Duration::from_millis(added_ms.try_into().unwrap_or(0)));
    }
}

/// How far the system clocks of a majority are ahead after a correction. Zero if the difference is small.
fn step_after(system_clocks: Offset, correction_ms: i64) -> i64 {
    let step_ms = system_clocks.nearest(correction_ms).saturating_sub(correction_ms);
    if step_ms.saturating_abs() > WARNING_SKEW_MS { step_ms } else { 0 }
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
