//! Runs the operations. Each node has one driver task, which works only while the node is the leader.
//!
//! Each iteration reads the replicated state, determines the next step and executes it. After any error, such as a lost
//! response, the next iteration reads the state again. So the driver always knows the outcome of a proposal before it
//! proposes the same step again.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use elastickv_consensus::ProposeError;
use elastickv_fsm::{
    Command, CommandAnswer, CommandOrigin, OperationEnd, Rejection, RunningOperation, UnixMillis,
};
use elastickv_sys::clock::{MonotonicTime, SharedClock};
use elastickv_sys::random::SharedRandom;
use elastickv_sys::{failpoint, periodic};
use elastickv_types::{KeyId, OperationId, Purpose};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use super::activation::{UnreachableMembers, members_without_key};
use super::data_groups::DataGroupGoal;
use super::key_usage::{RotationDue, rotation_due};
use super::keys::{self, DekError, DekGenerator};
use super::previous_kek::ProvenKeks;
use super::recent::RecentOperations;
use super::request::SuppliedValues;
use super::{NextStep, OperationProgress, WaitReason, next_step, steps};
use crate::keks::{Keks, SharedKeks};
use crate::key_work::WorkMemory;
use crate::member_report::MemberReport;
use crate::metrics::EncryptionMetrics;
use crate::ports::{CapabilityRequest, ClusterGroups, ClusterMembers, ClusterView};
use crate::preflight::{Gate, GateProof, GateType, Judgement, judge};

/// How often to look for an unfinished operation.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Delay before a step is tried again.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// How long to retry the preflight checks while they find only temporary problems.
const GATE_TIMEOUT: Duration = Duration::from_secs(10);
/// How often to check whether a key is running out of nonces. A failed rotation is retried at the same interval.
const KEY_USAGE_INTERVAL: Duration = Duration::from_secs(20);
/// How often to check whether every member has finished its part of a job.
const JOB_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Clone, Debug)]
pub struct OperationsParts {
    pub cluster: Arc<dyn ClusterGroups>,
    pub members: Arc<dyn ClusterMembers>,
    /// `None` on a node without encryption.
    pub keks: Option<SharedKeks>,
    pub clock: SharedClock,
    pub random: SharedRandom,
    pub metrics: Arc<dyn EncryptionMetrics>,
    /// Data keys created before this time are rotated when this node becomes leader (`--rotate-on-startup`).
    pub rotate_older_than: Option<UnixMillis>,
}

#[derive(Debug)]
pub struct Operations {
    pub(crate) parts: OperationsParts,
    pub(super) begun: Notify,
    progress: watch::Sender<Arc<OperationProgress>>,
    /// The values that clients supplied for the operations that began on this node.
    pub(super) begun_here: RecentOperations<SuppliedValues>,
    judgements: RecentOperations<Arc<Judgement>>,
    pub(crate) work_memory: Mutex<WorkMemory>,
    pub(super) proven_keks: Mutex<Option<ProvenKeks>>,
}

/// Why a step was not completed.
enum Halt {
    /// This node is no longer the leader.
    NotLeading,
    /// A condition is not met yet. The step is repeated.
    Retry(Vec<WaitReason>),
    Refuse(OperationEnd),
}

impl From<ProposeError> for Halt {
    fn from(error: ProposeError) -> Self {
        match error {
            ProposeError::Group(_) => Halt::NotLeading,
            // The next iteration reads the outcome from the state.
            ProposeError::OutcomeUnknown | ProposeError::NoKey(_) => Halt::Retry(Vec::new()),
        }
    }
}

/// What a leader remembers about the current operation. A new leader starts without this information.
#[derive(Default)]
struct LeaderMemory {
    operation: Option<OperationId>,
    /// When this node began to work on the operation.
    since: MonotonicTime,
    gate: Option<(NextStep, MonotonicTime)>,
    unreachable: UnreachableMembers,
}

impl Operations {
    pub fn new(parts: OperationsParts) -> Arc<Self> {
        let (progress, _) = watch::channel(Arc::default());
        Arc::new(Self {
            parts,
            begun: Notify::new(),
            progress,
            begun_here: Default::default(),
            judgements: Default::default(),
            work_memory: Mutex::default(),
            proven_keks: Mutex::default(),
        })
    }

    /// The progress of the operation that runs on this node.
    pub fn progress(&self) -> watch::Receiver<Arc<OperationProgress>> {
        self.progress.subscribe()
    }

    /// Returns the result of the preflight checks if they refused the operation on this node.
    pub fn judgement(&self, operation: OperationId) -> Option<Arc<Judgement>> {
        let progress = self.progress.borrow().clone();
        if progress.operation == Some(operation) && progress.judgement.is_some() {
            return progress.judgement.clone();
        }
        self.judgements.find(operation)
    }

    /// Runs operations until the node stops.
    pub async fn run(self: Arc<Self>) {
        let mut memory = LeaderMemory::default();
        let mut last_usage_check = self.parts.clock.now();
        let mut last_job_check = last_usage_check;
        let mut to_rotate = self.parts.rotate_older_than.map_or_default(|_| Purpose::ALL.to_vec());
        let mut last_attempt = None;
        loop {
            self.run_operation(&mut memory).await;
            if let Some(&purpose) = to_rotate.last()
                && self.rotate_as_requested_at_startup(purpose, &mut last_attempt).await
            {
                to_rotate.pop();
                last_attempt = None;
            }
            if self.parts.clock.now().since(last_job_check) >= JOB_INTERVAL {
                last_job_check = self.parts.clock.now();
                self.end_job().await;
            }
            if self.parts.clock.now().since(last_usage_check) >= KEY_USAGE_INTERVAL {
                last_usage_check = self.parts.clock.now();
                self.rotate_used_up_key().await;
            }
            tokio::select! {
                () = self.begun.notified() => {}
                () = periodic::sleep(POLL_INTERVAL) => {}
            }
        }
    }

    /// Continues the current operation until it ends or this node loses leadership.
    async fn run_operation(&self, memory: &mut LeaderMemory) {
        loop {
            let Ok(view) = self.cluster_view().await else { return };
            let Some(running) = view.control.running.clone() else { return };
            let operation = running.origin.operation;
            if memory.operation != Some(operation) {
                let since = self.parts.clock.now();
                *memory = LeaderMemory { operation: Some(operation), since, ..LeaderMemory::default() };
                let started =
                    OperationProgress { operation: Some(operation), ..OperationProgress::default() };
                self.update_progress(|progress| *progress = started);
            }
            let mut result = self.run_step(&view, &running, memory).await;
            match result {
                Err(Halt::Retry(ref waiting)) => {
                    self.update_progress(|progress| progress.waiting = waiting.clone())
                }
                Err(Halt::Refuse(end)) => {
                    result = self.propose_step(steps::end(self.origin(&running), end)).await
                }
                Err(Halt::NotLeading) | Ok(()) => {}
            }
            match result {
                Ok(()) => {}
                Err(Halt::NotLeading) => return,
                Err(_) => tokio::time::sleep(RETRY_DELAY).await,
            }
        }
    }

    /// The deadline may come from a wrong clock. So each leader also measures the time limit on its monotonic clock.
    fn has_timed_out(&self, running: &RunningOperation, memory: &LeaderMemory) -> bool {
        let limit = Duration::from_millis(running.deadline.get().saturating_sub(running.since.get()));
        self.now() >= running.deadline && self.parts.clock.now().since(memory.since) >= limit
    }

    async fn run_step(
        &self,
        view: &ClusterView,
        running: &RunningOperation,
        memory: &mut LeaderMemory,
    ) -> Result<(), Halt> {
        let operation = running.origin.operation;
        let next = if self.has_timed_out(running, memory) {
            NextStep::End(OperationEnd::DeadlinePassed)
        } else {
            next_step(view, running, self.begun_here.find(operation).as_ref())
        };
        let origin = || self.origin(running);
        let keks = self.parts.keks.as_ref().map(SharedKeks::get);
        let mut gate = GateAttempt { operation, view, memory, next: next.clone() };
        match next {
            NextStep::Bootstrap { last } => {
                let proof = self.pass_gate(Gate::Bootstrap, &mut gate).await?;
                self.set_phase("wrap");
                let supplied = self.supplied(operation);
                let keys =
                    self.generator(view, keks.as_ref())?.generate_pair(&supplied, proof.cohort()).await;
                let [storage, raft] = keys.map_err(|error| self.key_error(error))?;
                failpoint!(KeysMade);
                self.set_phase("install");
                self.propose_step(steps::bootstrap(proof, origin(), last, storage, raft)).await
            }
            NextStep::EncryptStorage => {
                let proof = self.pass_gate(Gate::EnableStorage, &mut gate).await?;
                self.set_phase("apply");
                // Placement may have been enabled during the preflight checks.
                let last = !self.cluster_view().await?.has_placement();
                self.propose_step(steps::enable_storage(proof, origin(), last)).await
            }
            NextStep::CutOver => {
                let proof = self.pass_gate(Gate::EnableRaft, &mut gate).await?;
                self.set_phase("marker");
                self.propose_log_change(steps::enable_raft(proof, origin())).await
            }
            NextStep::EndAfter(goal, end) => {
                self.wait_for_data_groups(view, goal).await?;
                self.propose_step(steps::end(origin(), end)).await
            }
            NextStep::Install { purpose, replaces } => {
                let proof = self.pass_gate(Gate::Rotate(purpose), &mut gate).await?;
                self.set_phase("wrap");
                let supplied = self.supplied(operation);
                let key =
                    self.generator(view, keks.as_ref())?.generate(purpose, &supplied, proof.cohort()).await;
                let key = key.map_err(|error| self.key_error(error))?;
                failpoint!(KeysMade);
                self.set_phase("install");
                self.propose_step(steps::install(proof, origin(), purpose, key, replaces)).await
            }
            NextStep::Activate { key, replaces } => {
                self.set_phase("unwrap");
                self.wait_for_key(view, key, memory).await?;
                failpoint!(KeyHeld);
                self.set_phase("activate");
                self.propose_step(steps::activate(origin(), key, replaces)).await
            }
            NextStep::Rewrap => {
                let proof = self.pass_gate(Gate::Rewrap, &mut gate).await?;
                self.set_phase("wrap");
                let keys = self.generator(view, keks.as_ref())?.rewrap_all().await;
                let keys = keys.map_err(|error| self.key_error(error))?;
                failpoint!(KeysMade);
                self.propose_step(steps::rewrap(proof, origin(), keys)).await
            }
            NextStep::Close { key } => {
                let proof = self.pass_gate(Gate::Close(key), &mut gate).await?;
                self.set_phase("close");
                self.propose_step(steps::close(proof, origin(), key)).await
            }
            NextStep::RaiseFloor { key } => {
                self.set_phase("floor");
                let Some(floor) = steps::raise_floor(origin(), key) else { return Err(Halt::NotLeading) };
                self.propose_log_change(floor).await
            }
            NextStep::Retire { key, closed } => {
                if view.raft.cutover.is_some() && view.raft.floor.contains_key(&key) {
                    self.wait_for_data_groups(view, DataGroupGoal::Floor(key)).await?;
                }
                let proof = self.pass_gate(Gate::Retire(key), &mut gate).await?;
                self.set_phase("retire");
                self.propose_step(steps::retire(proof, origin(), key, closed)).await
            }
            NextStep::End(end) => self.propose_step(steps::end(origin(), end)).await,
        }
    }

    /// Runs the preflight checks. If all problems are temporary, the checks are retried for a while.
    async fn pass_gate<G: GateType>(
        &self,
        gate: Gate,
        attempt: &mut GateAttempt<'_>,
    ) -> Result<GateProof<G>, Halt> {
        self.set_phase("gate");
        let judged = self.judge(gate, attempt.view).await;
        let (judgement, reports) = judged.map_err(|error| self.key_error(error))?;
        let now = self.parts.clock.now();
        attempt.memory.unreachable.record(&reports, now);
        self.update_progress(|progress| progress.judgement = Some(judgement.clone()));
        // The previous leader may be restarting. So if it began this operation, retry while members are unreachable.
        let taken_over = self.begun_here.find(attempt.operation).is_none();
        match GateProof::of(&judgement) {
            Ok(proof) => {
                failpoint!(GateJudged);
                Ok(proof)
            }
            Err(blockers) if judgement.may_pass_soon(taken_over) && attempt.elapsed(now) < GATE_TIMEOUT => {
                let now_ms = self.now_ms();
                let waiting = blockers.0.iter().filter_map(|finding| WaitReason::of_finding(finding, now_ms));
                Err(Halt::Retry(waiting.collect()))
            }
            Err(blockers) => {
                let failed: BTreeSet<_> = blockers.0.iter().map(|finding| finding.check).collect();
                failed.into_iter().for_each(|check| self.parts.metrics.gate_refused(check));
                self.judgements.insert(attempt.operation, judgement);
                Err(Halt::Refuse(steps::refusal("GateRefused", blockers)))
            }
        }
    }

    pub(super) async fn judge(
        &self,
        gate: Gate,
        view: &ClusterView,
    ) -> Result<(Arc<Judgement>, Vec<MemberReport>), DekError> {
        let request = self.probe_request(view).await?;
        let reports = self.ask_each(view.membership.members.values(), &request).await;
        let mut judgement = judge(gate, view, &reports, self.now_ms());
        if matches!(gate, Gate::Retire(_)) && view.has_placement() && judgement.passed() {
            judgement = match self.confirm_reports(view, &request, &reports).await {
                Some(second) => judge(gate, view, &second, self.now_ms()),
                None => judge(gate, &ClusterView { changing: true, ..view.clone() }, &reports, self.now_ms()),
            };
        }
        Ok((Arc::new(judgement), reports))
    }

    /// Builds a request with a probe. A probe is a wrapped test key. A node unwraps it to prove that it has the KEK.
    pub(crate) async fn probe_request(&self, view: &ClusterView) -> Result<CapabilityRequest, DekError> {
        let probe = match &self.parts.keks {
            Some(keks) => Some(keys::probe(view, &keks.get(), &*self.parts.random).await?),
            // This leader has no KEK. The leader's own report will show that problem.
            None => None,
        };
        Ok(CapabilityRequest { probe, precedes_invitation: false })
    }

    async fn wait_for_data_groups(&self, view: &ClusterView, goal: DataGroupGoal) -> Result<(), Halt> {
        let waiting = self.obstacles(view, goal).await;
        if waiting.is_empty() {
            return Ok(());
        }
        self.set_phase("groups");
        Err(Halt::Retry(waiting))
    }

    /// Proposes a cutover or a key floor.
    async fn propose_log_change(&self, command: Command) -> Result<(), Halt> {
        failpoint!(StepDue);
        let answer = self.parts.cluster.propose(command).await?;
        failpoint!(StepAnswered);
        // If the group rejects the command, the operation would keep running. So end the operation explicitly.
        let refused = |rejection: Rejection| Halt::Refuse(steps::refusal(rejection.name(), &rejection));
        step_result(answer.result)?.map_err(refused)
    }

    /// Succeeds if all required members have the key (see [`members_without_key`]). Otherwise asks for a retry.
    async fn wait_for_key(
        &self,
        view: &ClusterView,
        key: KeyId,
        memory: &mut LeaderMemory,
    ) -> Result<(), Halt> {
        let reports = self.ask_members(view).await;
        let now = self.parts.clock.now();
        memory.unreachable.record(&reports, now);
        let missing = members_without_key(view, key, &reports, &memory.unreachable, now);
        if missing.is_empty() {
            return Ok(());
        }
        let now_ms = self.now_ms();
        let text = format!("it has not unwrapped key {key} yet");
        let wait_for = |member| WaitReason::of_member(member, "KeyNotUnwrapped", &text, now_ms);
        Err(Halt::Retry(missing.into_iter().map(wait_for).collect()))
    }

    /// Proposes a step or the end of the operation. If the step is rejected, the operation ends automatically. The next
    /// iteration reads the outcome from the state.
    async fn propose_step(&self, command: Command) -> Result<(), Halt> {
        failpoint!(StepDue);
        let answer = self.parts.cluster.propose(command).await?;
        failpoint!(StepAnswered);
        step_result(answer.result).map(drop)
    }

    /// Rotates the active key if it is older than this process. The caller must keep calling until the result is
    /// `true`, which means that the key is replaced. An attempt can fail, for example if this node is not the leader.
    ///
    /// `last_attempt` has the key and the start time of the previous attempt.
    async fn rotate_as_requested_at_startup(
        &self,
        purpose: Purpose,
        last_attempt: &mut Option<(KeyId, MonotonicTime)>,
    ) -> bool {
        let Ok(view) = self.cluster_view().await else { return false };
        let keys = &view.control.keys;
        let Some(active) = keys.active(purpose) else { return false };
        let is_new = keys.get(active).is_some_and(|key| Some(key.created_at) >= self.parts.rotate_older_than);
        let now = self.parts.clock.now();
        let is_fulfilled = is_new || last_attempt.is_some_and(|(replaced, _)| replaced != active);
        let is_early = last_attempt.is_some_and(|(_, begun)| now.since(begun) < KEY_USAGE_INTERVAL);
        if is_fulfilled || is_early {
            return is_fulfilled;
        }
        match self.rotate(purpose, "requested at startup by --rotate-on-startup").await {
            Ok(_) => *last_attempt = Some((active, now)),
            Err(error) => {
                tracing::debug!(%purpose, %error, "retrying the rotation requested by --rotate-on-startup");
            }
        }
        false
    }

    async fn rotate_used_up_key(&self) {
        let Ok(view) = self.cluster_view().await else { return };
        if view.control.running.is_some() || view.control.stage.bootstrap().is_none() {
            return;
        }
        let reports = self.ask_members(&view).await;
        let Some(RotationDue { key, purpose, reason }) = rotation_due(&view, &reports) else { return };
        tracing::warn!(key = key.get(), %purpose, "rotating a key automatically: {reason}");
        if let Err(error) = self.rotate(purpose, &reason).await {
            tracing::warn!(%error, "cannot start the rotation");
        }
    }

    /// `keks` are those from before the preflight checks.
    fn generator<'a>(
        &'a self,
        view: &'a ClusterView,
        keks: Option<&'a Keks>,
    ) -> Result<DekGenerator<'a>, Halt> {
        // The preflight checks have already required a KEK on all members, including this node.
        let no_kek = || Halt::Refuse(steps::refusal("NoKek", "the leader has no KEK"));
        let keks = keks.ok_or_else(no_kek)?;
        // After a reload, the checks may have tested another KEK.
        if self.parts.keks.as_ref().is_some_and(|now| now.get().current.label() != keks.current.label()) {
            return Err(Halt::Retry(Vec::new()));
        }
        Ok(DekGenerator { view, keks, random: &*self.parts.random, now: self.now() })
    }

    fn key_error(&self, error: DekError) -> Halt {
        let (name, now_ms) = (error.reason().name(), self.now_ms());
        if error.is_transient() {
            Halt::Retry(vec![WaitReason::new(name, error, now_ms)])
        } else {
            Halt::Refuse(steps::refusal(name, error))
        }
    }

    pub(crate) fn now_ms(&self) -> u64 {
        self.parts.clock.unix_ms()
    }

    pub(crate) fn now(&self) -> UnixMillis {
        UnixMillis::new(self.now_ms())
    }

    fn origin(&self, running: &RunningOperation) -> CommandOrigin {
        CommandOrigin { at: self.now(), ..running.origin.clone() }
    }

    fn supplied(&self, operation: OperationId) -> SuppliedValues {
        self.begun_here.find(operation).unwrap_or_default()
    }

    fn set_phase(&self, phase: &'static str) {
        self.update_progress(|progress| {
            if progress.phase != phase {
                progress.phase = phase;
                progress.waiting.clear();
            }
        });
    }

    fn update_progress(&self, change: impl FnOnce(&mut OperationProgress)) {
        self.progress.send_if_modified(|progress| {
            let before = progress.clone();
            change(Arc::make_mut(progress));
            *before != **progress
        });
    }
}

/// Why the preflight checks could not run.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum GateError {
    #[error(transparent)]
    Propose(#[from] ProposeError),
    #[error("cannot wrap a test key for the members: {0}")]
    Key(#[from] DekError),
}

/// The state of one attempt to pass the preflight checks.
struct GateAttempt<'a> {
    operation: OperationId,
    view: &'a ClusterView,
    memory: &'a mut LeaderMemory,
    next: NextStep,
}

impl GateAttempt<'_> {
    /// How long the driver has been trying to execute this step.
    fn elapsed(&mut self, now: MonotonicTime) -> Duration {
        match &self.memory.gate {
            Some((next, since)) if *next == self.next => now.since(*since),
            _ => {
                self.memory.gate = Some((self.next.clone(), now));
                Duration::ZERO
            }
        }
    }
}

/// Returns the result of a step. If the log entry had no effect, this function asks the driver to retry.
fn step_result(answer: CommandAnswer) -> Result<Result<(), Rejection>, Halt> {
    match answer {
        CommandAnswer::Done(decided) => Ok(decided.map(drop)),
        _ => Err(Halt::Retry(Vec::new())),
    }
}
