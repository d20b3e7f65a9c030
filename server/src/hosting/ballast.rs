//! A file that only occupies space. A start must write a few small files, so a node without free space deletes it.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use elastickv_sys::files::{OpenMode, SharedFiles};
use elastickv_sys::safety_rules::SafetyRule;
use elastickv_sys::worker::WorkerError;
use elastickv_sys::{periodic, task};

use super::Hosting;

const CHECK_INTERVAL: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
const FILE: &str = "ballast";
const RESERVE_DIVISOR: u64 = 32;
const MIN_BYTES: u64 = 256 << 10;
const MAX_BYTES: u64 = 8 << 20;

#[derive(Debug)]
pub struct Ballast {
    files: SharedFiles,
    dir: PathBuf,
    bytes: u64,
}

impl Ballast {
    pub fn new(files: SharedFiles, data_dir: &Path, reserve: u64) -> Self {
        Self {
            files,
            dir: data_dir.to_owned(),
            bytes: (reserve / RESERVE_DIVISOR).clamp(MIN_BYTES, MAX_BYTES),
        }
    }

    pub fn drop_if_disk_is_full(&self) -> io::Result<()> {
        let path = self.dir.join(FILE);
        if self.files.space(&self.dir)?.free < self.bytes && self.files.exists(&path)? {
            tracing::warn!(file = %path.display(), "the disk is full; deleting the ballast in order to start");
            self.files.remove_file(&path)?;
        }
        Ok(())
    }

    /// Creates the file once the replicas have started, and there is room for it.
    pub(crate) async fn keep(self, hosting: Arc<Hosting>) {
        let worker = hosting.store.supervisor().worker("ballast");
        loop {
            let restore = || task::in_place(|| self.restore()).map_err(WorkerError::permanent);
            let is_complete = hosting.opening().is_empty() && worker.record_round(restore()) == Some(true);
            periodic::sleep(if is_complete { CHECK_INTERVAL } else { RETRY_INTERVAL }).await;
        }
    }

    /// Leaves at least as much space for purges. Returns whether the file is complete.
    fn restore(&self) -> io::Result<bool> {
        let path = self.dir.join(FILE);
        let exists = self.files.exists(&path)?;
        if SafetyRule::Ballast.is_disabled()
            || (exists && self.files.open(&path, OpenMode::Read)?.len()? >= self.bytes)
        {
            return Ok(true);
        }
        if self.files.space(&self.dir)?.free < 2 * self.bytes {
            return Ok(false);
        }
        let file = self.files.open(&path, if exists { OpenMode::Write } else { OpenMode::New })?;
        match file.allocate(self.bytes) {
            Err(error) if error.kind() == io::ErrorKind::Unsupported => {
                file.write_all_at(&vec![1; self.bytes as usize], 0)?
            }
            allocated => allocated?,
        }
        file.sync_data()?;
        self.files.sync_dir(&self.dir).map(|()| true)
    }
}
