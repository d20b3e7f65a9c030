//! A member with a full disk cannot receive the deletes that would free its space. Only a copy helps, because the member
//! may drop its rows for that. The leader therefore purges the entry that such a member waits for.

use std::collections::BTreeMap;
use std::time::Duration;

use elastickv_types::{FullNodeId, LogIndex};
use parking_lot::Mutex;
use tokio::time::Instant;

/// A shortage may end by itself, and a copy is expensive.
const SHORTAGE_TIMEOUT: Duration = Duration::from_secs(30);

/// For this long after a refusal, even a small store is streamed. A file would not fit.
const STREAMING_TIME: Duration = Duration::from_mins(1);

#[derive(Debug, Default)]
pub struct FullMembers {
    /// The entry that each member has refused for lack of space, and the time of its first refusal.
    refused_entries: Mutex<BTreeMap<FullNodeId, (LogIndex, Instant)>>,
    refused_snapshot: Mutex<Option<Instant>>,
}

impl FullMembers {
    pub fn record_append(&self, member: FullNodeId, first: LogIndex, is_full: bool) {
        let mut members = self.refused_entries.lock();
        if is_full {
            members.entry(member).or_insert_with(|| (first, Instant::now()));
        } else {
            members.remove(&member);
        }
    }

    pub fn take_entry_to_purge(&self) -> Option<LogIndex> {
        self.refused_entries
            .lock()
            .extract_if(.., |_, (_, since)| since.elapsed() >= SHORTAGE_TIMEOUT)
            .map(|(_, (index, _))| index)
            .max()
    }

    pub fn record_refused_snapshot(&self) {
        *self.refused_snapshot.lock() = Some(Instant::now());
    }

    pub fn need_streams(&self) -> bool {
        self.refused_snapshot.lock().is_some_and(|at| at.elapsed() < STREAMING_TIME)
    }
}
