//! Rejects log entries that do not fit on the disk.
//!
//! On a full disk, the log delays entries until there is space, and all later calls wait behind these entries. For
//! example, a follower would stop answering heartbeats. To avoid this, the node rejects an entry at once if the entry
//! might not fit. The group then keeps its leader and stays responsive.
//!
//! Some space is reserved for memberships and for the blank entries of new leaders. Without these entries, no new
//! leader could be elected.

use elastickv_log::{Log, LogSpace};

use crate::entry;

/// The space that is reserved for memberships and for the blank entries of new leaders.
const RESERVED_BYTES: u64 = 16 << 10;
/// Maximum size of an entry in the log, without its payload.
const ENTRY_BYTES: u64 = 128;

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

/// Whether the log definitely has space for a command of `bytes` encoded bytes.
pub fn has_space_for_command(log: &Log, bytes: usize) -> bool {
    let LogSpace::Full { left } = log.space() else { return true };
    log.stats().queued_bytes.saturating_add(bytes as u64 + ENTRY_BYTES + RESERVED_BYTES) <= left
}
