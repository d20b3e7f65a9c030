//! Key changes that need several operations and a rewrite (ADRs 95 and 114).
//!
//! The key policy, the goals of operators and `require-encryption` all use these functions. Each call derives one step
//! from the replicated state, and starts it as an ordinary operation or job. So a new leader continues the work, and an
//! operator can run the same steps by hand at any time.

use std::time::Duration;

use elastickv_fsm::{
    ActorName, JobChange, JobPhase, KeyRow, KeyState, OperationKind, ReasonText, RewriteJob,
};
use elastickv_sys::clock::MonotonicTime;
use elastickv_types::{ByteRate, KeyId, LogIndex, OperationId, Purpose};

use crate::{
    ClusterView, Gate, GateBlockers, GateCheck, GateProblem, Judgement, OperationRequest, Operations,
    SuppliedValues, new_operation_id,
};

/// An operation that has ended for one of these reasons may succeed in the next attempt.
const TRANSIENT_REFUSALS: [&str; 4] = ["LeaderLost", "GateRefused", "DeadlinePassed", "MembershipChanged"];

/// Who wants a key change, and under which conditions.
#[derive(Clone, Debug)]
pub struct KeyWork {
    pub actor: ActorName,
    pub reason: ReasonText,
    pub rate: Option<ByteRate>,
    /// If a rewrite from after this index has not helped, the next one waits for `rewrite_pause`.
    pub requested: LogIndex,
    pub rewrite_pause: Duration,
    /// Otherwise, a rotation needs only a majority.
    pub needs_all_members: bool,
    /// No rotation, rewrite or count may begin now.
    pub is_outside_window: bool,
}

/// Why the next step cannot begin.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Obstacle {
    pub text: String,
    /// It will probably stay until an operator acts.
    pub is_lasting: bool,
}

impl Obstacle {
    pub fn transient(text: impl ToString) -> Self {
        Self { text: text.to_string(), is_lasting: false }
    }

    pub fn lasting(text: impl ToString) -> Self {
        Self { text: text.to_string(), is_lasting: true }
    }
}

/// What one leader remembers between two steps.
#[derive(Debug, Default)]
pub(crate) struct WorkMemory {
    /// The state has no time for the end of a job, so each leader counts from the time at which it has seen the end.
    ended_job: Option<(OperationId, MonotonicTime)>,
    /// The members have counted their rows after this job.
    counted_job: Option<OperationId>,
    last_operation: Option<OperationId>,
}

impl KeyWork {
    fn check_window(&self) -> Result<(), Obstacle> {
        if self.is_outside_window {
            return Err(Obstacle::transient("the time is outside of the window"));
        }
        Ok(())
    }
}

fn blockers(judgement: &Judgement) -> String {
    GateBlockers(judgement.blockers().cloned().collect()).to_string()
}

fn lacks_count(judgement: &Judgement) -> bool {
    let mut problems = judgement.blockers().filter_map(|finding| finding.problem.as_ref());
    problems.any(|problem| matches!(problem, GateProblem::NotCounted | GateProblem::CountedBefore { .. }))
}

impl Operations {
    /// Takes the next step towards a cluster without plaintext.
    pub async fn encrypt(&self, view: &ClusterView, work: &KeyWork) -> Result<(), Obstacle> {
        let control = &view.control;
        if control.stage.storage().is_none() {
            return self.begin_step(view, Gate::EnableStorage, work).await;
        }
        let Some(cutover) = control.stage.raft() else {
            return self.begin_step(view, Gate::EnableRaft, work).await;
        };
        match &control.job {
            // The last operation ends when the data groups encrypt their logs too.
            _ if control.running.is_some() => Ok(()),
            Some(job) if !job.phase.is_over() => Ok(()),
            Some(job) if job.begun > cutover && self.is_pausing_after(job, work) => {
                Err(Obstacle::lasting("the rewrite has ended, but plaintext may remain"))
            }
            _ => self.start_rewrite(work).await,
        }
    }

    /// Takes the next step towards the retirement of `keys`. `count_rows` makes all members count their rows.
    pub async fn replace_keys(
        &self,
        view: &ClusterView,
        keys: &[(KeyId, &KeyRow)],
        work: &KeyWork,
        count_rows: impl Future<Output = Result<(), Obstacle>>,
    ) -> Result<(), Obstacle> {
        let Some(&(first, first_row)) = keys.first().filter(|_| view.control.running.is_none()) else {
            return Ok(());
        };
        let in_use =
            keys.iter().filter(|(_, row)| matches!(row.state, KeyState::Installed | KeyState::Active));
        if let Some(purpose) = in_use.map(|(_, row)| row.purpose).min_by_key(|purpose| purpose.as_u8()) {
            work.check_window()?;
            return self.begin_step(view, Gate::Rotate(purpose), work).await;
        }
        for (key, row) in keys {
            let lacks_floor = row.purpose == Purpose::Raft && !view.raft.floor.contains_key(key);
            if row.state == KeyState::Retiring || lacks_floor {
                return self.begin_step(view, Gate::Close(*key), work).await;
            }
        }
        if view.control.job.as_ref().is_some_and(|job| !job.phase.is_over()) {
            return Ok(());
        }
        self.retire_closed(view, (first, first_row), work, count_rows).await
    }

    async fn retire_closed(
        &self,
        view: &ClusterView,
        (key, row): (KeyId, &KeyRow),
        work: &KeyWork,
        count_rows: impl Future<Output = Result<(), Obstacle>>,
    ) -> Result<(), Obstacle> {
        let judgement = self.check(Gate::Retire(key)).await.map_err(Obstacle::transient)?;
        if judgement.passed() {
            return self.begin_step(view, Gate::Retire(key), work).await;
        }
        // A rewrite does not help against a problem of a whole member.
        if judgement.may_pass_soon(true)
            || judgement.blockers().any(|finding| finding.check <= GateCheck::EncryptingKey)
        {
            return Err(Obstacle::transient(blockers(&judgement)));
        }
        work.check_window()?;
        let is_after_closing =
            |job: &&RewriteJob| matches!(row.state, KeyState::Closed { at } if at < job.begun);
        if let Some(job) = view.control.job.as_ref().filter(is_after_closing) {
            // A count from before the job is still valid, but it has the rows that the job has rewritten.
            let is_counted =
                self.work_memory.lock().counted_job == Some(job.id()) && !lacks_count(&judgement);
            if job.phase != JobPhase::Cancelled && !is_counted {
                count_rows.await?;
                self.work_memory.lock().counted_job = Some(job.id());
                return Ok(());
            }
            // A member repeats its part of a finished job after it has received a snapshot.
            if judgement.blockers().any(|finding| finding.check == GateCheck::Rewrite) {
                self.work_memory.lock().counted_job = None;
                return Err(Obstacle::transient(blockers(&judgement)));
            }
            if self.is_pausing_after(job, work) {
                return Err(Obstacle::lasting(blockers(&judgement)));
            }
        }
        self.start_rewrite(work).await
    }

    async fn start_rewrite(&self, work: &KeyWork) -> Result<(), Obstacle> {
        let job = new_operation_id(self.now_ms(), &*self.parts.random);
        let origin = (work.actor.clone(), work.reason.clone());
        let started = self.change_job(job, origin, JobChange::StartRewrite { rate: work.rate }).await;
        started.map(drop).map_err(Obstacle::transient)
    }

    /// Whether the next rewrite must wait, because the ended `job` has not helped.
    fn is_pausing_after(&self, job: &RewriteJob, work: &KeyWork) -> bool {
        let now = self.parts.clock.now();
        let ended = &mut self.work_memory.lock().ended_job;
        ended.take_if(|(id, _)| *id != job.id());
        let (_, ended_at) = *ended.get_or_insert((job.id(), now));
        job.begun > work.requested && now.since(ended_at) < work.rewrite_pause
    }

    /// Begins the operation of a gate, unless one is running. The checks run first, so that a lasting problem does not
    /// fill the history with refused operations.
    pub async fn begin_step(&self, view: &ClusterView, gate: Gate, work: &KeyWork) -> Result<(), Obstacle> {
        if view.control.running.is_some() {
            return Ok(());
        }
        self.report_refusal(view)?;
        let judgement = self.check(gate).await.map_err(Obstacle::transient)?;
        if !judgement.passed() {
            return Err(Obstacle::transient(blockers(&judgement)));
        }
        if let Some(silent) = judgement.members.iter().find(|it| work.needs_all_members && !it.answered) {
            return Err(Obstacle::transient(format!("{} does not answer", silent.name)));
        }
        let (kind, purpose) = match gate {
            Gate::Bootstrap => (OperationKind::Bootstrap, None),
            Gate::EnableStorage => (OperationKind::EnableStorage, None),
            Gate::EnableRaft => (OperationKind::EnableRaft, None),
            Gate::Rotate(purpose) => (OperationKind::Rotate, Some(purpose)),
            Gate::Rewrap => (OperationKind::Rewrap, None),
            Gate::Close(_) | Gate::Retire(_) => (OperationKind::Retire, None),
        };
        let request = OperationRequest {
            operation: new_operation_id(self.now_ms(), &*self.parts.random),
            actor: work.actor.clone(),
            reason: work.reason.clone(),
            kind,
            purpose,
            limit: None,
            supplied: SuppliedValues { retires: gate.key(), ..SuppliedValues::default() },
        };
        self.work_memory.lock().last_operation = Some(request.operation);
        self.begin(request).await.map(drop).map_err(Obstacle::transient)
    }

    /// Fails once if the last step was refused although its checks had passed, so that the caller backs off.
    fn report_refusal(&self, view: &ClusterView) -> Result<(), Obstacle> {
        let last = self.work_memory.lock().last_operation.take();
        match last.and_then(|operation| view.control.history.record(operation)).map(|it| &it.outcome) {
            Some(Err(refusal)) if !TRANSIENT_REFUSALS.contains(&refusal.name()) => {
                Err(Obstacle::lasting(refusal))
            }
            _ => Ok(()),
        }
    }
}
