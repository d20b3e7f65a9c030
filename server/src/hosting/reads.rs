//! Whether this node can read its files, and which unreadable logs and stores it keeps (ADR 127).

use std::sync::Arc;
use std::time::Duration;

use elastickv_datadir::OldCopy;
use elastickv_sys::{periodic, task};

use super::Hosting;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

impl Hosting {
    /// Continues a sentence that begins with the name of the node. Makes no file call, because that could hang.
    pub fn read_problem(&self) -> Option<String> {
        self.opener.disk.read_problem()
    }

    /// As of the last check.
    pub fn old_copies(&self) -> Vec<OldCopy> {
        self.old_copies.lock().clone()
    }

    pub(super) async fn follow_reads(self: Arc<Self>) {
        loop {
            let disk = &self.opener.disk;
            let found = task::in_place(|| {
                disk.retry_failed_reads();
                elastickv_datadir::old_copies(disk, &self.opener.config.data_dir)
            });
            if let Ok(found) = found {
                *self.old_copies.lock() = found;
            }
            periodic::sleep(CHECK_INTERVAL).await;
        }
    }
}
