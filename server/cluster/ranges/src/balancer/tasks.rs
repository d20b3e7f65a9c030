//! Keeps the balancer from starting the same work twice, and from repeating failed work at once.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use elastickv_sys::task::{self, JoinHandle};
use elastickv_types::{GroupId, RangeId};
use tokio::time::Instant;

use super::ControlLeader;
use crate::RangesError;

/// How long the status shows the error of a task.
const FAILURE_MEMORY: Duration = Duration::from_mins(1);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, derive_more::Display)]
pub(super) enum Task {
    /// A group is the source of at most one move at a time.
    #[display("move ranges out of group {_0}")]
    Move(GroupId),
    #[display("change the Raft members of group {_0}")]
    Membership(GroupId),
    #[display("change the replicas or the leader of group {_0}")]
    Placement(GroupId),
    #[display("split or merge range {_0}")]
    Resize(RangeId),
}

#[derive(Default)]
pub(super) struct Tasks {
    running: BTreeSet<Task>,
    failures: BTreeMap<Task, (Instant, String)>,
}

/// The exclusive right to run a task.
pub(super) struct TaskClaim {
    leader: Arc<ControlLeader>,
    task: Task,
}

/// Whether a task has changed anything. If it has not, it waits for something, and a later round runs it again.
pub(super) type TaskResult = Result<bool, RangesError>;

impl ControlLeader {
    /// Returns `None` if the task is running.
    pub(super) fn claim(self: &Arc<Self>, task: Task) -> Option<TaskClaim> {
        let is_free = self.tasks.lock().running.insert(task);
        is_free.then(|| TaskClaim { leader: self.clone(), task })
    }

    /// Like [`Self::claim`], but also returns `None` if the task has just failed.
    pub(super) fn claim_after_backoff(self: &Arc<Self>, task: Task) -> Option<TaskClaim> {
        let backoff = self.parts.control().config().election_timeout;
        let has_just_failed =
            self.tasks.lock().failures.get(&task).is_some_and(|(at, _)| at.elapsed() < backoff);
        if has_just_failed { None } else { self.claim(task) }
    }

    pub(super) fn last_error(&self, task: Task) -> Option<String> {
        let tasks = self.tasks.lock();
        tasks
            .failures
            .get(&task)
            .filter(|(at, _)| at.elapsed() < FAILURE_MEMORY)
            .map(|(_, text)| text.clone())
    }
}

impl TaskClaim {
    /// Runs the work in the background, until it ends or the term ends.
    pub fn spawn(self, work: impl Future<Output = TaskResult> + Send + 'static) -> JoinHandle<TaskResult> {
        task::spawn(async move {
            let result = self.leader.during_term(work).await;
            self.finish(&result);
            result
        })
    }

    pub fn finish(self, result: &TaskResult) {
        let (leader, task) = (self.leader.clone(), self.task);
        match result {
            Ok(false) => {}
            Ok(true) => {
                leader.tasks.lock().failures.remove(&task);
                leader.parts.finished_tasks.fetch_add(1, Ordering::Relaxed);
                // The next round must find the task free.
                drop(self);
                leader.parts.wake.notify_one();
            }
            Err(error) => {
                leader.parts.failed_tasks.fetch_add(1, Ordering::Relaxed);
                let failures = &mut leader.tasks.lock().failures;
                failures.retain(|_, (at, _)| at.elapsed() < FAILURE_MEMORY);
                let previous = failures.insert(task, (Instant::now(), error.to_string()));
                if previous.is_none_or(|(_, text)| text != error.to_string()) {
                    tracing::warn!(%error, "the balancer cannot {task} yet");
                }
            }
        }
    }
}

impl Drop for TaskClaim {
    fn drop(&mut self) {
        self.leader.tasks.lock().running.remove(&self.task);
    }
}
