//! Replaces old DEKs without an operator (ADR 95).
//!
//! The policy keeps no state of its own. Each step follows from the age and the state of the DEKs, and is an ordinary
//! operation or job. So a new leader continues the work, and an operator can run the same steps at any time.

use std::time::Duration;

use elastickv_fsm::{
    ActorName, ControlState, JobChange, JobPhase, KeyRow, KeyState, OperationKind, ReasonText, RewriteJob,
    UnixMillis,
};
use elastickv_types::{KeyId, Purpose};

use crate::{
    ClusterView, Gate, GateBlockers, GateCheck, GateProblem, Judgement, OperationRequest, Operations,
    SuppliedValues, new_operation_id,
};

const ACTOR: &str = "policy";
const REASON: &str = "a DEK is near its maximum age";
/// If a rewrite was cancelled or has not helped, the next one waits for this fraction of the DEKs' lifetime.
const REWRITE_PAUSE_DIVISOR: u32 = 90;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PolicyStep {
    /// An operation or a rewrite is running, or there is nothing to do.
    Continue,
    /// The caller must make all members count their rows.
    CountRows,
}

/// A time in the future comes from a wrong clock, and must not extend the life of the DEK.
fn age(since: UnixMillis, now: UnixMillis) -> Duration {
    Duration::from_millis(now.get().abs_diff(since.get()))
}

/// The age of the oldest DEK that is not retired.
pub fn oldest_age(control: &ControlState, now: UnixMillis) -> Option<Duration> {
    control.keys.unretired().map(|(_, row)| age(row.created_at, now)).max()
}

/// By how much that DEK exceeds the maximum age.
pub fn overdue(control: &ControlState, now: UnixMillis) -> Option<Duration> {
    oldest_age(control, now)?.checked_sub(Duration::from_millis(control.upkeep.policy.max_age_ms?))
}

/// The DEKs to replace now. Those of a similar age go together, because that needs only one rewrite.
pub fn due_keys(control: &ControlState, now: UnixMillis) -> Vec<(KeyId, &KeyRow)> {
    let Some(due) = control.upkeep.policy.due_age().filter(|due| oldest_age(control, now) >= Some(*due))
    else {
        return Vec::new();
    };
    control.keys.unretired().filter(|(_, row)| age(row.created_at, now) >= due / 2).collect()
}

fn blockers(judgement: &Judgement) -> String {
    GateBlockers(judgement.blockers().cloned().collect()).to_string()
}

pub fn check_stage(control: &ControlState) -> Result<(), String> {
    let is_encrypted = control.stage.storage().is_some() && control.stage.raft().is_some();
    if is_encrypted { Ok(()) } else { Err("encryption is not fully enabled".to_owned()) }
}

fn check_window(view: &ClusterView, now: UnixMillis) -> Result<(), String> {
    let is_open = view.control.upkeep.policy.window.is_none_or(|window| window.contains(now));
    if is_open { Ok(()) } else { Err("the time is outside of the window".to_owned()) }
}

impl Operations {
    /// Takes the next step of a due replacement. The error says what the policy waits for.
    pub async fn follow_policy(&self, now: UnixMillis) -> Result<PolicyStep, String> {
        let view = self.cluster_view().await.map_err(|error| error.to_string())?;
        let due = due_keys(&view.control, now);
        check_stage(&view.control)?;
        if due.is_empty() || view.control.running.is_some() {
            return Ok(PolicyStep::Continue);
        }
        if let Some((_, row)) =
            due.iter().find(|(_, row)| matches!(row.state, KeyState::Installed | KeyState::Active))
        {
            check_window(&view, now)?;
            return self.begin_for_policy(Gate::Rotate(row.purpose)).await;
        }
        for (key, row) in &due {
            let lacks_floor = row.purpose == Purpose::Raft && !view.raft.floor.contains_key(key);
            if row.state == KeyState::Retiring || lacks_floor {
                return self.begin_for_policy(Gate::Close(*key)).await;
            }
        }
        match view.control.job.as_ref().map(|job| job.phase) {
            Some(JobPhase::Running) => Ok(PolicyStep::Continue),
            Some(JobPhase::Paused) => Err("the rewrite is paused".to_owned()),
            _ => self.retire_closed(&view, &due, now).await,
        }
    }

    async fn retire_closed(
        &self,
        view: &ClusterView,
        closed: &[(KeyId, &KeyRow)],
        now: UnixMillis,
    ) -> Result<PolicyStep, String> {
        let Some(&(key, row)) = closed.first() else { return Ok(PolicyStep::Continue) };
        let judgement = self.check(Gate::Retire(key)).await.map_err(|error| error.to_string())?;
        if judgement.passed() {
            return self.begin_for_policy(Gate::Retire(key)).await;
        }
        // A rewrite does not help against a problem of a whole member.
        if judgement.may_pass_soon(true)
            || judgement.blockers().any(|finding| finding.check <= GateCheck::EncryptingKey)
        {
            return Err(blockers(&judgement));
        }
        check_window(view, now)?;
        let policy = view.control.upkeep.policy;
        if let Some(job) = &view.control.job
            && matches!(row.state, KeyState::Closed { at } if at < job.begun)
        {
            let mut problems = judgement.blockers().filter_map(|finding| finding.problem.as_ref());
            if job.phase != JobPhase::Cancelled
                && problems.any(|problem| {
                    matches!(problem, GateProblem::NotCounted | GateProblem::CountedBefore { .. })
                })
            {
                return Ok(PolicyStep::CountRows);
            } else if self.time_since_end(job) < policy.due_age().unwrap_or_default() / REWRITE_PAUSE_DIVISOR
            {
                return Err(blockers(&judgement));
            }
        }
        let job = new_operation_id(self.now_ms(), &*self.parts.random);
        let origin = (ActorName::truncated(ACTOR), ReasonText::truncated(REASON));
        let started = self.change_job(job, origin, JobChange::StartRewrite { rate: policy.rate }).await;
        started.map(|_| PolicyStep::Continue).map_err(|error| error.to_string())
    }

    /// The state has no time for the end of a job, so each leader counts from its first call.
    fn time_since_end(&self, job: &RewriteJob) -> Duration {
        let now = self.parts.clock.now();
        let mut ended = self.ended_job.lock();
        ended.take_if(|(id, _)| *id != job.id());
        now.since(ended.get_or_insert((job.id(), now)).1)
    }

    /// Runs the checks first, so that a lasting problem does not fill the history with refused operations.
    async fn begin_for_policy(&self, gate: Gate) -> Result<PolicyStep, String> {
        let judgement = self.check(gate).await.map_err(|error| error.to_string())?;
        if !judgement.passed() {
            return Err(blockers(&judgement));
        }
        // The checks of a rotation are satisfied with a majority.
        if let Some(silent) = judgement.members.iter().find(|member| !member.answered) {
            return Err(format!("{} does not answer", silent.name));
        }
        let (kind, purpose) = match gate {
            Gate::Rotate(purpose) => (OperationKind::Rotate, Some(purpose)),
            _ => (OperationKind::Retire, None),
        };
        let request = OperationRequest {
            operation: new_operation_id(self.now_ms(), &*self.parts.random),
            actor: ActorName::truncated(ACTOR),
            reason: ReasonText::truncated(REASON),
            kind,
            purpose,
            limit: None,
            supplied: SuppliedValues { retires: gate.key(), ..SuppliedValues::default() },
        };
        self.begin(request).await.map(|_| PolicyStep::Continue).map_err(|error| error.to_string())
    }
}
