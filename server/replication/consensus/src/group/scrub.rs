//! Reads all files of a replica to find damage, and replaces the damaged log segments (ADR 93, ADR 107).

use std::io;
use std::time::Duration;

use elastickv_log::{LogError, LostRecords};
use elastickv_sys::worker::WorkerError;
use elastickv_sys::{periodic, task};
use tokio::sync::oneshot;

use super::GroupHandle;
use crate::log_repair::{EntriesRequest, EntriesResponse};

const RETRY_INTERVAL: Duration = Duration::from_secs(3);
/// After a power failure, damage to the records of this last period looks like a torn write.
const END_SYNC_INTERVAL: Duration = Duration::from_secs(1);

/// The part of a pass before the store. Only the progress in the store survives a restart.
#[derive(Clone, Copy, Debug, Default)]
pub(super) enum ScrubStage {
    #[default]
    SmallFiles,
    Snapshot,
    Log {
        before: u32,
    },
    Store,
}

impl GroupHandle {
    /// Verifies the next file, and returns its size. Returns `None` during the pause between two passes. Blocks.
    pub fn scrub_step(
        &self,
        pause: Duration,
        verify_small_files: impl FnOnce() -> io::Result<()>,
    ) -> Result<Option<u64>, WorkerError> {
        let replica = self.replica();
        let mut stage = self.inner.scrub_stage.lock();
        let is_new_pass = replica.is_scrub_due(pause).map_err(WorkerError::permanent)?;
        let (next, bytes) = match *stage {
            ScrubStage::SmallFiles if is_new_pass => {
                verify_small_files().map_err(WorkerError::permanent)?;
                self.verify_small_files_of_log().map_err(WorkerError::permanent)?;
                (ScrubStage::Snapshot, Some(0))
            }
            ScrubStage::Snapshot => {
                let bytes = self.inner.snapshots.scrub(replica).map_err(WorkerError::permanent)?;
                (ScrubStage::Log { before: u32::MAX }, Some(bytes))
            }
            ScrubStage::Log { before } => {
                match self.inner.log.verify_segment(before).map_err(WorkerError::permanent)? {
                    Some(segment) => {
                        segment.damage.inspect(|error| _ = self.inner.damaged_entries.report(error));
                        (ScrubStage::Log { before: segment.number }, Some(segment.bytes))
                    }
                    None => (ScrubStage::Store, Some(0)),
                }
            }
            ScrubStage::SmallFiles => {
                (ScrubStage::SmallFiles, replica.scrub_store(false).map_err(WorkerError::permanent)?)
            }
            ScrubStage::Store => {
                (ScrubStage::SmallFiles, replica.scrub_store(true).map_err(WorkerError::permanent)?)
            }
        };
        *stage = next;
        Ok(bytes)
    }

    fn verify_small_files_of_log(&self) -> Result<(), LogError> {
        let files = &*self.inner.files;
        let dir = &self.inner.log_dir;
        if let Some(path) = self.inner.log.repair_identity()? {
            self.replica().record_damage(&path, &"it was written again");
        }
        let end_file = self.inner.log.end_file();
        if end_file.repair()? {
            self.replica().record_damage(&end_file.path(), &"it was written again");
        }
        let expected = self.inner.lost_records.lock();
        if let Some(lost) = *expected
            && LostRecords::read(files, dir)? != *expected
        {
            lost.write(files, dir)?;
            self.replica().record_damage(&LostRecords::path(dir), &"it was written again");
        }
        Ok(())
    }

    /// After [`Self::shutdown`]. With this record, the next start can tell what a damaged log has lost.
    pub fn record_log_end(&self) -> Result<(), LogError> {
        if self.lost_records().is_some() {
            return Ok(());
        }
        task::in_place(|| self.inner.log.end_file().finish())
    }

    pub(super) fn start_syncing_log_end(&self) {
        let log = self.inner.log.clone();
        let worker = self.worker("log end");
        self.supervisor().start("log end", async move {
            loop {
                periodic::sleep(END_SYNC_INTERVAL).await;
                if log.end_file().needs_sync() {
                    let synced = task::in_place(|| log.end_file().sync());
                    worker.record_round(synced.map_err(WorkerError::permanent));
                }
            }
        });
    }

    pub fn handle_entries(&self, request: EntriesRequest) -> EntriesResponse {
        task::in_place(|| request.answer_from(&self.inner.log, self.has_quorum()))
    }

    pub(super) fn start_log_repairs(&self) {
        let group = self.clone();
        let mut needs_repair = self.inner.damaged_entries.needs_repair.subscribe();
        self.supervisor().start("log repair", async move {
            let worker = group.worker("log repair");
            while needs_repair.wait_for(|needs| *needs).await.is_ok() {
                while worker.record_round(group.leave_segments().await).is_none() {
                    tokio::time::sleep(RETRY_INTERVAL).await;
                }
                while worker.record_round(group.erase_log().await).is_none() {
                    tokio::time::sleep(RETRY_INTERVAL).await;
                }
                group.inner.damaged_entries.needs_repair.send_replace(false);
                tracing::warn!(group = %group.id(), "removed the damaged segments of the log");
            }
        });
    }

    async fn leave_segments(&self) -> Result<(), WorkerError> {
        let (sender, done) = oneshot::channel();
        self.inner.log.leave_segments(Box::new(move |result| drop(sender.send(result))));
        done.await.unwrap_or(Err(LogError::Closed)).map_err(WorkerError::permanent)
    }
}
