//! The leader of the control group works towards the goal of the operators, and follows the key policy (ADR 114).

mod goal;
mod kek;
mod members;
pub(crate) mod requests;
pub(crate) mod steps;

use std::mem::DropGuard;
use std::sync::{Arc, Weak};
use std::time::Duration;

use elastickv_access::{CallEffect, CallRecord, CallerRank, OpenEntry};
use elastickv_backup::Backups;
use elastickv_consensus::{GroupHandle, ProposeError};
use elastickv_fsm::{Command, CommandAnswer, ControlState, GoalPhase, JobPhase, UnixMillis, UpkeepChange};
use elastickv_repository::BackupError;
use elastickv_store::Store;
use elastickv_sys::backoff::Backoff;
use elastickv_sys::periodic;
use elastickv_sys::safety_rules::SafetyRule;
use elastickv_types::NodeName;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::Notify;

pub use self::goal::{GoalProgress, GoalStep};
pub use self::requests::{GoalRequest, Wish};
use crate::erasure::{DeletionError, ErasableData};
use crate::exposure::MemberSecrets;
use crate::{ClusterGroups, ClusterView, GateError, Obstacle, Operations, policy};

const IDLE_INTERVAL: Duration = Duration::from_millis(500);
const GOAL_INTERVAL: Duration = Duration::from_millis(100);
/// The delays after an obstacle are long, because the checks of each attempt call the KMS on all members.
const MAX_DELAY: Duration = Duration::from_secs(60);
/// An operator may be waiting for a goal.
const MAX_GOAL_DELAY: Duration = Duration::from_secs(5);
/// `elastickv-admin` waits a little longer before it reports an obstacle that the operator may have removed.
const MAX_LASTING_DELAY: Duration = Duration::from_secs(15);

#[derive(Debug, thiserror::Error)]
pub enum KeyChangeError {
    #[error(transparent)]
    Propose(#[from] ProposeError),
    #[error(transparent)]
    Gate(#[from] GateError),
    #[error(transparent)]
    Backup(#[from] BackupError),
    #[error(transparent)]
    Deletion(#[from] DeletionError),
    #[error("the cluster has no keys")]
    NoKeys,
    #[error("{0}")]
    KekMismatch(&'static str),
    #[error("{0}")]
    Unreachable(String),
    #[error("the access files have too many access keys")]
    TooManyAccessKeys,
    #[error("{0:?} cannot be erased; use table:NAME, queue:NAME, bucket:NAME, redis/DATABASE or kv:PREFIX*")]
    BadResource(String),
}

/// The node on which the driver runs.
pub trait DriverHost: Send + Sync {
    /// Counts the rows of all its replicas by their DEKs.
    fn count_rows(&self) -> BoxFuture<'_, Result<(), String>>;
    /// Asks all members. `None` stands for no answer.
    fn member_secrets(self: Arc<Self>) -> BoxFuture<'static, Vec<(NodeName, Option<MemberSecrets>)>>;
    /// The directories of the replicas that are not running.
    fn closed_replicas(&self) -> Vec<String>;
    /// Whether a protocol keeps this row after the deletion of its resource. Such a row has no data of users.
    fn outlives_deletions(&self, key: &[u8]) -> bool;
    fn refuses_clock_step(&self) -> bool;
    fn is_known_healthy(&self) -> bool;
}

#[derive(derive_more::Debug)]
#[debug("KeyDriver")]
pub struct KeyDriver {
    /// For the procedures, which the store keeps.
    pub(crate) me: Weak<Self>,
    pub(crate) store: Store,
    pub(crate) host: Arc<dyn DriverHost>,
    operations: Arc<Operations>,
    pub(crate) backups: Arc<Backups>,
    pub(crate) protocols: Option<Box<dyn ErasableData>>,
    pub(crate) gc_retention: Duration,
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

impl From<KeyChangeError> for Obstacle {
    fn from(error: KeyChangeError) -> Self {
        Self::transient(error)
    }
}

pub async fn save_upkeep(cluster: &dyn ClusterGroups, change: UpkeepChange) -> Result<(), ProposeError> {
    let answer = cluster.propose(Command::Upkeep(change)).await?;
    matches!(answer.result, CommandAnswer::Done(Ok(_))).ok_or(ProposeError::OutcomeUnknown)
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
        store: &Store,
        host: Arc<dyn DriverHost>,
        operations: &Arc<Operations>,
        backups: &Arc<Backups>,
        protocols: Option<Box<dyn ErasableData>>,
        gc_retention: Duration,
    ) -> Arc<Self> {
        let driver = Arc::new_cyclic(|me| Self {
            me: me.clone(),
            store: store.clone(),
            host,
            operations: operations.clone(),
            backups: backups.clone(),
            protocols,
            gc_retention,
            changing: tokio::sync::Mutex::default(),
            progress: Mutex::default(),
            policy_obstacle: Mutex::default(),
            policy_entry: Mutex::default(),
            goal_changed: Notify::new(),
        });
        driver.register_procedures();
        driver.register_erasure_procedures();
        let leader = driver.clone();
        driver.control_group().while_leading("key changes", move || leader.clone().run());
        driver
    }

    async fn run(self: Arc<Self>) {
        // Another leader may cancel the goal, or begin a new one.
        let _forget = DropGuard::new((), |()| {
            self.progress.lock().take();
            self.policy_entry.lock().take();
        });
        let mut backoff = Backoff::new(IDLE_INTERVAL, MAX_DELAY);
        loop {
            let round = async {
                let keys_before = self.control_state().control_index;
                let pause = match self.take_steps().await {
                    Pace::Idle => IDLE_INTERVAL,
                    Pace::Busy => GOAL_INTERVAL,
                    Pace::BackOff(longest) => backoff.next_delay().min(longest),
                };
                periodic::sleep(pause).await;
                self.control_state().control_index != keys_before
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
        let control = self.control_state();
        let is_due =
            !policy::due_keys(&control, self.wall_time()).is_empty() && !SafetyRule::KeyPolicy.is_disabled();
        let (obstacle, pace) = if !is_due {
            if let Some(entry) = self.policy_entry.lock().take() {
                entry.finish("Ok");
            }
            (None, Pace::Idle)
        } else if let Some(reason) = precedence {
            (Some(reason.to_owned()), Pace::Idle)
        } else if self.host.refuses_clock_step() {
            // A new DEK would get the time of the system clock, and could be due at once.
            (Some("the clocks differ from the cluster's time".to_owned()), Pace::Idle)
        } else if !self.host.is_known_healthy() {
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
        let now = self.wall_time();
        policy::check_stage(&view.control).map_err(Obstacle::lasting)?;
        let due = policy::due_keys(&view.control, now);
        if self.policy_entry.lock().is_none() {
            let keys = Vec::from_iter(due.iter().map(|(key, _)| format!("key {key}"))).join(", ");
            let call = CallRecord::of_cluster("ReplaceKeys", format!("{keys}, by the key policy"));
            let entry =
                self.store.journal().begin(call, CallerRank::Administrator, CallEffect::Repairs).await;
            *self.policy_entry.lock() = entry.ok().flatten();
        }
        self.operations.replace_keys(&view, &due, &policy::work(&view.control, now), self.count_rows()).await
    }

    pub(crate) async fn cluster_view(&self) -> Result<ClusterView, KeyChangeError> {
        Ok(self.operations.cluster_view().await?)
    }

    pub(crate) async fn save(&self, change: UpkeepChange) -> Result<(), KeyChangeError> {
        Ok(save_upkeep(&*self.operations.parts.cluster, change).await?)
    }

    fn control_group(&self) -> &GroupHandle {
        self.store.groups().control().handle()
    }

    /// As far as this node has applied it.
    pub(crate) fn control_state(&self) -> Arc<ControlState> {
        self.control_group().with_state(|state| state.control.clone()).unwrap_or_default()
    }

    pub(crate) fn wall_time(&self) -> UnixMillis {
        UnixMillis::new(self.store.groups().control().clock().wall_time().unix_ms())
    }
}
