//! Rejects log entries that do not fit on the disk.
//!
//! On a full disk, the log delays entries until there is space, and all later calls wait behind these entries. For
//! example, a follower would stop answering heartbeats. To avoid this, the node rejects an entry at once if the entry
//! might not fit. The group then keeps its leader and stays responsive.
//!
//! Some space is reserved for memberships and for the blank entries of new leaders. Without these entries, no new
//! leader could be elected.

use elastickv_log::{Log, LogSpace};
use elastickv_sys::safety_rules::SafetyRule;

use crate::entry;
use crate::snapshots::Snapshots;

/// The space that is reserved for memberships and for the blank entries of new leaders.
const RESERVED_BYTES: u64 = 16 << 10;
/// Maximum size of an entry in the log, without its payload.
const ENTRY_BYTES: u64 = 128;
/// The free space is measured if this many bytes wait to be applied.
const LARGE_BACKLOG_BYTES: u64 = 256 << 10;

/// Whether the log definitely has space for entries with these payloads.
pub fn has_space_for<'p>(log: &Log, payloads: impl Iterator<Item = &'p [u8]>) -> bool {
    let LogSpace::Full { left } = log.space() else { return true };
    let (mut needed, mut has_command) = (0_u64, false);
    for payload in payloads {
        needed += payload.len() as u64 + ENTRY_BYTES;
        has_command |= entry::is_command(payload);
    }
    let reserved = if has_command { RESERVED_BYTES } else { 0 };
    needed == 0 || log.stats().queued_bytes.saturating_add(needed).saturating_add(reserved) <= left
}

/// The log notices a full disk only one segment ahead, but a member that catches up gets more than that at once. It must
/// keep the space that it needs to flush these entries, or to exchange its rows for a copy. The same holds for the
/// `unapplied_bytes` in its log, which it cannot purge before the store has them too.
pub fn would_fill_disk<'p>(
    snapshots: &Snapshots,
    mut payloads: impl Iterator<Item = &'p [u8]> + Clone,
    unapplied_bytes: impl FnOnce() -> u64,
) -> bool {
    let mut bytes: u64 = payloads.clone().map(|payload| payload.len() as u64).sum();
    // The backlog must not hold up heartbeats, elections or changes of the members.
    if bytes > 0 && payloads.all(entry::is_command) && !SafetyRule::SpaceToApply.is_disabled() {
        bytes += unapplied_bytes();
    }
    bytes >= LARGE_BACKLOG_BYTES
        && snapshots.check_free_space(bytes, snapshots.reserve / 2).is_err_and(|error| error.is_full())
}

/// Whether the log definitely has space for a command of `bytes` encoded bytes.
pub fn has_space_for_command(log: &Log, bytes: usize) -> bool {
    let LogSpace::Full { left } = log.space() else { return true };
    log.stats().queued_bytes.saturating_add(bytes as u64 + ENTRY_BYTES + RESERVED_BYTES) <= left
}
