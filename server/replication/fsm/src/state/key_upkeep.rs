//! The key policy, and the past events that determine what old copies of the data reveal (ADR 95).

use std::time::Duration;

use elastickv_types::{ByteRate, KekLabel, LogIndex};
use serde::{Deserialize, Serialize};

use super::{Erasure, KeyGoal};
use crate::command::{BoundedList, UnixMillis};

const DAY_MS: u64 = 86_400_000;
const MINUTE_MS: u64 = 60_000;
/// A replacement begins this fraction of the maximum age early, so that it ends in time.
const LEAD_DIVISOR: u64 = 10;

/// Short hashes of secrets.
pub type SecretFingerprints = BoundedList<u64, 4096>;

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct KeyUpkeep {
    pub policy: KeyPolicy,
    /// Since when all new values and log entries are encrypted.
    pub encrypted_at: Option<UnixMillis>,
    /// Where a rewrite before the current job has removed the last plaintext.
    pub rewritten: Option<LogIndex>,
    /// The KEK before the last change.
    pub replaced_kek: Option<KekLabel>,
    pub leak: Option<KekLeak>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct KeyPolicy {
    /// `None` if the cluster does not replace its DEKs by itself.
    pub max_age_ms: Option<u64>,
    pub window: Option<DailyWindow>,
    pub rate: Option<ByteRate>,
    /// If set, a node locks its data within this time after the KEK was revoked.
    pub lock_within_ms: Option<u64>,
}

/// Minutes after midnight UTC. The window can include midnight.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct DailyWindow {
    pub start: u32,
    pub end: u32,
}

/// The last leak of a KEK that an operator has reported.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct KekLeak {
    pub kek: KekLabel,
    /// The fingerprint of the KEK that has replaced the leaked one.
    pub successor: u64,
    /// The thief may have the DEKs that were created up to this index.
    pub index: LogIndex,
    /// The thief may have the keys of the backups that began before this time.
    pub backups_before: UnixMillis,
    /// Since when the thief's keys encrypt nothing in the cluster, and nothing new in its backups.
    pub contained_at: Option<UnixMillis>,
    /// The credentials that were in the files of the members.
    pub secrets: SecretFingerprints,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum UpkeepChange {
    Policy(KeyPolicy),
    Leak(KekLeak),
    Goal(Box<KeyGoal>),
    ExposeKek(KekLabel),
    Erasure(Box<Erasure>),
}

impl KeyUpkeep {
    pub fn has_leaked(&self, kek: &KekLabel) -> bool {
        self.leak.as_ref().is_some_and(|leak| leak.kek.identity() == kek.identity())
    }
}

impl Default for KeyPolicy {
    fn default() -> Self {
        Self { max_age_ms: Some(90 * DAY_MS), window: None, rate: None, lock_within_ms: None }
    }
}

impl KeyPolicy {
    pub fn check(&self) -> Result<(), &'static str> {
        let is_outside = |time: Option<u64>, min, max| time.is_some_and(|ms| !(min..=max).contains(&ms));
        if is_outside(self.max_age_ms, 10_000, 3660 * DAY_MS) {
            Err("the maximum age must be between 10 seconds and 10 years")
        } else if is_outside(self.lock_within_ms, 2000, DAY_MS) {
            Err("the time for locking must be between 2 seconds and 1 day")
        } else if self.window.is_some_and(|window| !window.is_valid()) {
            Err("the window needs two times of day that are at least 10 minutes apart")
        } else if self.window.is_some() && self.max_age_ms.is_some_and(|ms| ms < 3 * DAY_MS) {
            Err("with a window, the maximum age must be at least 3 days")
        } else {
            Ok(())
        }
    }

    /// The age at which the replacement of a DEK begins.
    pub fn due_age(&self) -> Option<Duration> {
        let max_age = self.max_age_ms?;
        let wait_for_window = if self.window.is_some() { DAY_MS } else { 0 };
        Some(Duration::from_millis(max_age.saturating_sub(max_age / LEAD_DIVISOR + wait_for_window)))
    }
}

impl DailyWindow {
    const DAY: u32 = 24 * 60;
    const MIN_MINUTES: u32 = 10;

    fn is_valid(self) -> bool {
        self.start.max(self.end) < Self::DAY
            && (self.end + Self::DAY - self.start) % Self::DAY >= Self::MIN_MINUTES
    }

    pub fn contains(self, time: UnixMillis) -> bool {
        let minute = (time.get() % DAY_MS / MINUTE_MS) as u32;
        if self.start < self.end {
            (self.start..self.end).contains(&minute)
        } else {
            !(self.end..self.start).contains(&minute)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_window_can_include_midnight() {
        let open_hours = |start: u32, end: u32| {
            let window = DailyWindow { start: start * 60, end: end * 60 };
            Vec::from_iter(
                (0..24).filter(|hour| window.contains(UnixMillis::new(DAY_MS + hour * 60 * MINUTE_MS))),
            )
        };
        assert_eq!(open_hours(2, 5), [2, 3, 4]);
        assert_eq!(open_hours(23, 1), [0, 23]);
    }
}
