//! The leader of the control group works towards the goal of the operators, and follows the key policy (ADR 114).

mod erasure;
mod goal;
mod kek;
mod members;
mod requests;

use std::sync::Arc;
use std::time::Duration;

use elastickv_access::{CallEffect, CallRecord, CallerRank, OpenEntry};
use elastickv_backup::Backups;
use elastickv_fsm::{GoalPhase, JobPhase};
use elastickv_lifecycle::{ClusterView, Obstacle, Operations, policy};
use elastickv_sys::backoff::Backoff;
use elastickv_sys::periodic;
use elastickv_sys::safety_rules::SafetyRule;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::error_response::ErrorResponse;
use crate::node::Node;
use crate::protocols::DataService;
pub(crate) use goal::{GoalProgress, GoalStep};
pub(crate) use requests::{GoalRequest, Wish};

const IDLE_INTERVAL: Duration = Duration::from_millis(500);
const GOAL_INTERVAL: Duration = Duration::from_millis(100);
/// The delays after an obstacle are long, because the checks of each attempt call the KMS on all members.
const MAX_DELAY: Duration = Duration::from_secs(60);
/// An operator may be waiting for a goal.
const MAX_GOAL_DELAY: Duration = Duration::from_secs(5);
/// `elastickv-admin` waits a little longer before it reports an obstacle that the operator may have removed.
const MAX_LASTING_DELAY: Duration = Duration::from_secs(15);

#[derive(derive_more::Debug)]
#[debug("KeyDriver")]
pub struct KeyDriver {
    node: Arc<Node>,
    operations: Arc<Operations>,
    backups: Arc<Backups>,
    protocols: Option<DataService>,
    /// Held while a goal, a leak or the policy is read and changed.
    pub changing: tokio::sync::Mutex<()>,
    progress: Mutex<Option<GoalProgress>>,
    /// What the key policy has last waited for on this node.
    pub policy_obstacle: Mutex<Option<String>>,
    /// Set while this leader replaces keys for the policy.
    policy_entry: Mutex<Option<OpenEntry>>,
    /// Ends the current step or pause.
    goal_changed: Notify,
}

impl From<ErrorResponse> for Obstacle {
    fn from(error: ErrorResponse) -> Self {
        Self::transient(error.message)
    }
}

/// When the next round begins.
enum Pace {
    Idle,
    Busy,
    /// With the longest delay.
    BackOff(Duration),
}

impl KeyDriver {
    pub fn start(
        node: &Arc<Node>,
        operations: &Arc<Operations>,
        backups: &Arc<Backups>,
        protocols: Option<DataService>,
    ) -> Arc<Self> {
        let driver = Arc::new(Self {
            node: node.clone(),
            operations: operations.clone(),
            backups: backups.clone(),
            protocols,
            changing: tokio::sync::Mutex::default(),
            progress: Mutex::default(),
            policy_obstacle: Mutex::default(),
            policy_entry: Mutex::default(),
            goal_changed: Notify::new(),
        });
        members::register(node);
        crate::erasure::register(node);
        let leader = driver.clone();
        node.control_group().while_leading("key changes", move || leader.clone().run());
        driver
    }

    async fn run(self: Arc<Self>) {
        // Another leader may cancel the goal, or begin a new one.
        let _forget = scopeguard::guard((), |()| {
            self.progress.lock().take();
            self.policy_entry.lock().take();
        });
        let mut backoff = Backoff::new(IDLE_INTERVAL, MAX_DELAY);
        loop {
            let round = async {
                let keys_before = self.node.control_state().control_index;
                let pause = match self.take_steps().await {
                    Pace::Idle => IDLE_INTERVAL,
                    Pace::Busy => GOAL_INTERVAL,
                    Pace::BackOff(longest) => backoff.next_delay().min(longest),
                };
                periodic::sleep(pause).await;
                self.node.control_state().control_index != keys_before
            };
            let has_advanced = tokio::select! {
                have_keys_changed = round => have_keys_changed,
                () = self.goal_changed.notified() => true,
            };
            if has_advanced {
                backoff.reset();
            }
        }
    }

    async fn take_steps(&self) -> Pace {
        let Some(goal) = self.goal().filter(|goal| !goal.phase.is_over()) else {
            return self.follow_policy(None).await;
        };
        if goal.phase == GoalPhase::Paused {
            self.follow_policy(Some("the goal of an operator is paused")).await;
            return Pace::Idle;
        }
        let progress = self.pursue(goal).await;
        let pace = match &progress.obstacle {
            None => Pace::Busy,
            Some(obstacle) if obstacle.is_lasting => Pace::BackOff(MAX_LASTING_DELAY),
            Some(_) => Pace::BackOff(MAX_GOAL_DELAY),
        };
        let is_in_the_way = progress.step.changes_deks();
        *self.progress.lock() = Some(progress);
        self.follow_policy(is_in_the_way.then_some("the goal of an operator comes first")).await;
        pace
    }

    /// `precedence` says why the policy must not take a step now.
    async fn follow_policy(&self, precedence: Option<&str>) -> Pace {
        let node = &self.node;
        let control = node.control_state();
        let is_due =
            !policy::due_keys(&control, node.wall_time()).is_empty() && !SafetyRule::KeyPolicy.is_disabled();
        let (obstacle, pace) = if !is_due {
            if let Some(entry) = self.policy_entry.lock().take() {
                entry.finish("Ok");
            }
            (None, Pace::Idle)
        } else if let Some(reason) = precedence {
            (Some(reason.to_owned()), Pace::Idle)
        } else if node.hosting.time.refused_step_ms() != 0 {
            // A new DEK would get the time of the system clock, and could be due at once.
            (Some("the clocks differ from the cluster's time".to_owned()), Pace::Idle)
        } else if !node.current_health().is_some_and(|health| health.is_healthy()) {
            (Some("the cluster is not known to be healthy".to_owned()), Pace::Idle)
        } else {
            match self.replace_due_keys().await {
                Ok(()) => {
                    let is_paused = control.job.as_ref().is_some_and(|job| job.phase == JobPhase::Paused);
                    (is_paused.then(|| "the rewrite is paused".to_owned()), Pace::Idle)
                }
                Err(obstacle) => (Some(obstacle.text), Pace::BackOff(MAX_DELAY)),
            }
        };
        *self.policy_obstacle.lock() = obstacle;
        pace
    }

    async fn replace_due_keys(&self) -> Result<(), Obstacle> {
        let view = self.cluster_view().await?;
        let now = self.node.wall_time();
        policy::check_stage(&view.control).map_err(Obstacle::lasting)?;
        let due = policy::due_keys(&view.control, now);
        if self.policy_entry.lock().is_none() {
            let keys = Vec::from_iter(due.iter().map(|(key, _)| format!("key {key}"))).join(", ");
            let call = CallRecord::of_cluster("ReplaceKeys", format!("{keys}, by the key policy"));
            let entry =
                self.node.store.journal().begin(call, CallerRank::Administrator, CallEffect::Repairs).await;
            *self.policy_entry.lock() = entry.ok().flatten();
        }
        self.operations.replace_keys(&view, &due, &policy::work(&view.control, now), self.count_rows()).await
    }

    async fn cluster_view(&self) -> Result<ClusterView, ErrorResponse> {
        let view = self.operations.cluster_view().await;
        view.map_err(|error| ErrorResponse::proposal(self.node.control_group(), error))
    }
}
