//! Runs a job for as long as its client follows it.
//!
//! The client chooses the id of its job, and polls the leader of the control group. If a new leader does not know the
//! id, the client starts the job again.

use std::sync::Arc;

use elastickv_repository::{ErrorKind, Result, StorageReply};
use elastickv_sys::task;
use tokio::time::sleep;

use crate::jobs::{FollowedJob, JobOutcome, JobStatus, POLL_TIME};
use crate::service::Backups;
use crate::target::{BackupTarget, JobId};

impl Backups {
    /// Runs a job until it ends, or until this node stops leading. Its client then starts it on the next leader. If
    /// `work` returns `None`, the job continues as the restore of the cluster.
    pub(crate) fn start_job<F>(
        self: &Arc<Self>,
        id: JobId,
        creates: Option<&BackupTarget>,
        work: impl FnOnce(Arc<FollowedJob>) -> F,
    ) -> Result<()>
    where
        F: Future<Output = Result<Option<JobOutcome>>> + Send + 'static,
    {
        let Some(job) = self.jobs.insert(id, creates.map(BackupTarget::to_string))? else { return Ok(()) };
        let backups = self.clone();
        let work = work(job.clone());
        let term = self.store().leading_term();
        task::spawn(async move {
            let is_wanted =
                || backups.store().leading_term() == term && !job.is_finished() && !job.is_abandoned();
            let unwanted = async {
                while is_wanted() {
                    sleep(POLL_TIME).await;
                }
            };
            let outcome = tokio::select! {
                outcome = work => outcome.transpose(),
                () = unwanted => Some(Err(ErrorKind::BackupCancelled.with("the command has stopped following the job"))),
            };
            match outcome {
                _ if backups.store().leading_term() != term => backups.jobs.remove(id),
                // The restore was recorded although the outcome of its proposal was unknown.
                _ if backups.state().is_ok_and(|state| state.is_running_restore(id)) => {}
                Some(outcome) => job.finish(outcome),
                None => {}
            }
        });
        Ok(())
    }

    pub fn is_restore(&self, id: JobId) -> bool {
        self.jobs.get(id).is_some_and(|job| job.is_restore())
    }

    /// Takes the replies of a client, and waits briefly for news. Returns `None` if this leader does not know the job.
    pub async fn follow(&self, id: JobId, replies: Vec<(u64, StorageReply)>) -> Option<JobStatus> {
        let Some(job) = self.jobs.get(id) else {
            // If the state cannot be decoded, the client starts its restore again, and then gets that error.
            let outcome = self.state().ok()?.restore_outcome(id)?;
            return Some(JobStatus {
                outcome: Some(outcome.map(|outcome| self.restored(id, outcome))),
                ..JobStatus::default()
            });
        };
        Some(job.poll(replies).await)
    }
}
