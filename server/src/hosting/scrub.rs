//! Reads all files of all stores at a limited rate, so that damage is repaired while other copies exist (ADR 93).

use std::sync::Arc;
use std::time::Duration;

use elastickv_sys::worker::WorkerError;
use elastickv_sys::{periodic, task};

use super::Hosting;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const FAILURE_BACKOFF: Duration = Duration::from_secs(10);
/// Even a small file costs a seek.
const MIN_STEP_BYTES: u64 = 64 << 10;

impl Hosting {
    pub(super) async fn scrub(self: Arc<Self>) {
        let Some(rate) = self.opener.config.scrub_rate else { return };
        let worker = self.store.supervisor().worker("scrub");
        loop {
            match worker.record_round(self.scrub_next_files()) {
                Some(0) => periodic::sleep(CHECK_INTERVAL).await,
                Some(bytes) => {
                    tokio::time::sleep(Duration::from_secs_f64(bytes as f64 / rate.get() as f64)).await
                }
                None => tokio::time::sleep(FAILURE_BACKOFF).await,
            }
        }
    }

    /// Verifies one file of each replica, unless its scrub pauses. A replica that fails does not stop the others.
    fn scrub_next_files(&self) -> Result<u64, WorkerError> {
        let replicas = self.replicas();
        let steps = replicas
            .iter()
            .map(|hosted| hosted.handle().replica().scrub_step(self.opener.config.scrub_interval));
        let sizes = task::in_place(|| Vec::from_iter(steps)).into_iter().filter_map(Result::transpose);
        sizes.map(|bytes| Ok(bytes.map_err(WorkerError::permanent)?.max(MIN_STEP_BYTES))).sum()
    }
}
