//! Starts, cancels and joins background tasks (ADR 72).

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;

use crate::task;
use crate::worker::{Worker, WorkerError, WorkerRegistry, WorkerStatus};

/// The background tasks of a node or of a group, and its first fault. A panic of a task is a fault.
///
/// A fault or [`Self::stop`] cancels each task at its next `await`. So a task needs no exit condition.
#[derive(Clone, Default, Debug)]
pub struct Supervisor(Arc<SupervisorState>);

#[derive(Default, Debug)]
struct SupervisorState {
    /// Each running task has one receiver.
    is_cancelled: watch::Sender<bool>,
    fault: watch::Sender<Option<String>>,
    /// `None` for the supervisor of a node.
    group: Option<u64>,
    workers: WorkerRegistry,
}

impl Supervisor {
    pub fn of_group(group: u64) -> Self {
        Self(Arc::new(SupervisorState { group: Some(group), ..SupervisorState::default() }))
    }

    pub fn start(&self, name: &'static str, work: impl Future<Output = ()> + Send + 'static) {
        let mut is_cancelled = self.0.is_cancelled.subscribe();
        let supervisor = self.clone();
        task::spawn(async move {
            let _report = ReportPanic { supervisor, name };
            tokio::select! {
                biased;
                _ = is_cancelled.wait_for(|is_cancelled| *is_cancelled) => {}
                () = work => {}
            }
        });
    }

    /// Starts a worker that runs a round with a clone of `context` after each pause of `interval`.
    pub fn repeat<C, F>(&self, name: &'static str, interval: Duration, context: C, round: fn(C) -> F)
    where
        C: Clone + Send + 'static,
        F: Future<Output = Result<(), WorkerError>> + Send + 'static,
    {
        self.start(name, self.worker(name).repeat(interval, context, round));
    }

    /// Creates a worker for a task that chooses its own pauses.
    pub fn worker(&self, name: &'static str) -> Worker {
        self.0.workers.add(name, self.0.group)
    }

    pub fn workers(&self) -> Vec<WorkerStatus> {
        self.0.workers.statuses()
    }

    /// Records a fault, unless there already is one, and cancels all tasks.
    pub fn fail(&self, reason: String) {
        self.0.fault.send_if_modified(|first| first.is_none() && first.replace(reason).is_none());
        self.0.is_cancelled.send_replace(true);
    }

    pub fn fault(&self) -> Option<String> {
        self.0.fault.borrow().clone()
    }

    pub async fn wait_for_fault(&self) -> String {
        // This cannot fail, because `self` holds the sender.
        drop(self.0.fault.subscribe().wait_for(Option::is_some).await);
        self.fault().unwrap_or_default()
    }

    /// Cancels all tasks, and waits until they have ended. A task of this supervisor must not call this.
    pub async fn stop(&self) {
        self.0.is_cancelled.send_replace(true);
        self.0.is_cancelled.closed().await;
    }
}

struct ReportPanic {
    supervisor: Supervisor,
    name: &'static str,
}

impl Drop for ReportPanic {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.supervisor.fail(format!("the background task {:?} has panicked; see the log", self.name));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use super::*;

    fn hold(supervisor: &Supervisor, resource: Arc<()>) {
        supervisor.start("hold", async move {
            let _resource = resource;
            pending().await
        });
    }

    #[tokio::test]
    async fn after_a_stop_no_task_holds_its_resources() {
        let supervisor = Supervisor::default();
        let resource = Arc::new(());
        hold(&supervisor, resource.clone());
        supervisor.repeat("repeat", Duration::ZERO, resource.clone(), |_| async { Ok(()) });
        tokio::task::yield_now().await;
        assert!(Arc::strong_count(&resource) >= 3);
        supervisor.stop().await;
        assert_eq!((Arc::strong_count(&resource), supervisor.fault()), (1, None));
    }

    #[tokio::test]
    async fn a_panic_is_a_fault_and_cancels_the_other_tasks() {
        let supervisor = Supervisor::default();
        hold(&supervisor, Arc::new(()));
        supervisor.start("broken", async { panic!("the test has asked for this panic") });
        assert!(supervisor.wait_for_fault().await.contains("\"broken\" has panicked"));
        supervisor.0.is_cancelled.closed().await;
    }
}
