//! Repeats the start of a replica while its errors may pass (ADR 127).

use std::time::Duration;

use elastickv_sys::backoff::Backoff;
use elastickv_sys::safety_rules::SafetyRule;
use elastickv_sys::watched_files::WatchedFiles;

use crate::exit::{ServerExitCode, StopReason};
use crate::refusal;

const FIRST_DELAY: Duration = Duration::from_millis(100);
const LONGEST_DELAY: Duration = Duration::from_secs(5);
const DISK_FULL_DELAY: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub struct Retries {
    disk: WatchedFiles,
    /// The failures of the disk before the current attempt.
    failures: u64,
    backoff: Backoff,
    /// The name of the error of the previous attempt.
    last_error: Option<&'static str>,
}

impl Retries {
    /// The first attempt begins now.
    pub fn new(disk: &WatchedFiles) -> Self {
        Self {
            disk: disk.clone(),
            failures: disk.failures(),
            backoff: Backoff::new(FIRST_DELAY, LONGEST_DELAY),
            last_error: None,
        }
    }

    /// After a failed file call, any check may have drawn a wrong conclusion. So the error itself does not matter then.
    pub fn may_pass(&self, stop: &StopReason) -> bool {
        let is_temporary = match stop.exit {
            ServerExitCode::Fault => true,
            ServerExitCode::Refused => self.disk.failures() != self.failures,
            ServerExitCode::Done | ServerExitCode::Usage | ServerExitCode::Unregistered => false,
        };
        stop.name == refusal::DISK_FULL || (is_temporary && !SafetyRule::StartRetries.is_disabled())
    }

    /// Whether the previous attempt has ended with the same error. A refusal needs this, because a directory can vanish
    /// in the middle of an attempt without a failed call.
    pub fn is_repeated(&mut self, stop: &StopReason) -> bool {
        self.last_error.replace(stop.name) == Some(stop.name) || SafetyRule::StartRetries.is_disabled()
    }

    /// Returns when the next attempt may begin.
    pub async fn pause(&mut self, stop: &StopReason) {
        let delay = if stop.name == refusal::DISK_FULL { DISK_FULL_DELAY } else { self.backoff.next_delay() };
        tokio::time::sleep(delay).await;
        self.failures = self.disk.failures();
    }
}
