//! Reads all files of all replicas at a limited rate, so that damage is repaired while other copies exist (ADR 93).
//! At the same rate, each replica compares its rows with those of the others (ADR 109).

use std::sync::Arc;
use std::time::Duration;

use elastickv_consensus::{ComparisonSchedule, GroupHandle};
use elastickv_sys::worker::WorkerError;
use elastickv_sys::{periodic, task};

use super::{HostedReplica, Hosting};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const FAILURE_BACKOFF: Duration = Duration::from_secs(10);
/// Even a small file costs a seek.
const MIN_STEP_BYTES: u64 = 64 << 10;

impl Hosting {
    pub(super) fn start_comparisons(&self, replica: &GroupHandle) {
        let config = &self.opener.config;
        let schedule = ComparisonSchedule {
            rate: config.scrub_rate,
            interval: config.scrub_interval,
            pacing: self.comparison_pacing.clone(),
        };
        let store = self.store.clone();
        let comparisons = replica.clone().compare_regularly(schedule);
        replica.supervisor().start("comparison", async move {
            while !store.groups().has_cluster() {
                periodic::sleep(CHECK_INTERVAL).await;
            }
            comparisons.await;
        });
    }

    pub(super) async fn scrub(self: Arc<Self>) {
        let worker = self.store.supervisor().worker("scrub");
        loop {
            match (worker.record_round(self.scrub_next_files()), self.opener.config.scrub_rate) {
                (Some(0), _) | (Some(_), None) => periodic::sleep(CHECK_INTERVAL).await,
                (Some(bytes), Some(rate)) => {
                    tokio::time::sleep(Duration::from_secs_f64(bytes as f64 / rate.get() as f64)).await
                }
                (None, _) => tokio::time::sleep(FAILURE_BACKOFF).await,
            }
        }
    }

    /// Verifies one file of each replica, unless its scrub pauses. A replica that fails does not stop the others.
    fn scrub_next_files(&self) -> Result<u64, WorkerError> {
        let replicas = self.replicas();
        let steps =
            task::in_place(|| Vec::from_iter(replicas.iter().map(|hosted| self.scrub_next_file(hosted))));
        steps.into_iter().filter_map(Result::transpose).map(|bytes| Ok(bytes?.max(MIN_STEP_BYTES))).sum()
    }

    fn scrub_next_file(&self, hosted: &HostedReplica) -> Result<Option<u64>, WorkerError> {
        let verify_small_files = || hosted.small_files.verify(hosted.handle().replica());
        if hosted.small_files.is_incomplete() {
            verify_small_files().map_err(WorkerError::permanent)?;
        }
        if self.opener.config.scrub_rate.is_none() {
            return Ok(None);
        }
        hosted.handle().scrub_step(self.opener.config.scrub_interval, verify_small_files)
    }
}
