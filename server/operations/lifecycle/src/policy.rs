//! Says which DEKs the key policy replaces, and when (ADR 95). The policy keeps no state of its own.

use std::time::Duration;

use elastickv_fsm::{ActorName, ControlState, KeyRow, ReasonText, UnixMillis};
use elastickv_types::{KeyId, LogIndex};

use crate::KeyWork;

/// If a rewrite was cancelled or has not helped, the next one waits for this fraction of the DEKs' lifetime.
const REWRITE_PAUSE_DIVISOR: u32 = 90;

/// A time in the future comes from a wrong clock, and must not extend the life of the DEK.
fn age(since: UnixMillis, now: UnixMillis) -> Duration {
    Duration::from_millis(now.get().abs_diff(since.get()))
}

/// The age of the oldest DEK that is not retired.
pub fn oldest_age(control: &ControlState, now: UnixMillis) -> Option<Duration> {
    control.keys.unretired().map(|(_, row)| age(row.created_at, now)).max()
}

/// By how much that DEK exceeds the maximum age.
pub fn overdue(control: &ControlState, now: UnixMillis) -> Option<Duration> {
    oldest_age(control, now)?.checked_sub(Duration::from_millis(control.upkeep.policy.max_age_ms?))
}

/// The DEKs to replace now. Those of a similar age go together, because that needs only one rewrite.
pub fn due_keys(control: &ControlState, now: UnixMillis) -> Vec<(KeyId, &KeyRow)> {
    let Some(due) = control.upkeep.policy.due_age().filter(|due| oldest_age(control, now) >= Some(*due))
    else {
        return Vec::new();
    };
    control.keys.unretired().filter(|(_, row)| age(row.created_at, now) >= due / 2).collect()
}

pub fn check_stage(control: &ControlState) -> Result<(), String> {
    let is_encrypted = control.stage.storage().is_some() && control.stage.raft().is_some();
    if is_encrypted { Ok(()) } else { Err("encryption is not fully enabled".to_owned()) }
}

pub fn work(control: &ControlState, now: UnixMillis) -> KeyWork {
    let policy = control.upkeep.policy;
    KeyWork {
        actor: ActorName::truncated("policy"),
        reason: ReasonText::truncated("a DEK is near its maximum age"),
        rate: policy.rate,
        requested: LogIndex::default(),
        rewrite_pause: policy.due_age().unwrap_or_default() / REWRITE_PAUSE_DIVISOR,
        needs_all_members: true,
        is_outside_window: policy.window.is_some_and(|window| !window.contains(now)),
    }
}
