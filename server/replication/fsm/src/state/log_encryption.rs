//! The encryption state of a group's log.

use std::collections::BTreeMap;

use elastickv_types::{KeyId, LogIndex};

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct LogEncryption {
    /// The index of the cutover marker. Entries *after* the marker are encrypted. The marker itself is in plaintext.
    pub cutover: Option<LogIndex>,
    /// The key floor: the raft keys that the group no longer accepts. Each key maps to the index at which it was added.
    /// Keys are never removed. The floor is a set and not a minimum id, because key ids are random.
    pub floor: BTreeMap<KeyId, LogIndex>,
    /// For each key, the index of the last entry that was encrypted with this key. The key is needed until
    /// the log has been truncated past that entry.
    pub last_encrypted: BTreeMap<KeyId, LogIndex>,
}

impl LogEncryption {
    /// Whether an entry at this index has to be encrypted.
    pub fn encrypts(&self, at: LogIndex) -> bool {
        self.cutover.is_some_and(|cutover| at > cutover)
    }
}
