//! Repairs a damaged log (ADR 107).
//!
//! - At a start, [`LogRepair`] builds a new log. It gets the entries that the store lacks from other members.
//! - While the group runs, the readers use [`DamagedEntries`], and the group purges the damaged segments.

mod at_start;
mod copies;

use std::sync::Arc;

use elastickv_log::{Log, LogEntry, LogError};
use elastickv_sys::safety_rules::SafetyRule;
use elastickv_types::{FullNodeId, LogIndex};
use parking_lot::Mutex;
use tokio::sync::watch;

pub use at_start::{LogRepair, OpenedLog};
pub use copies::{EntriesRequest, EntriesResponse};

use crate::entry;
use crate::peer_transport::SharedTransport;
use crate::replica::Replica;

/// The damage in the log of a running replica.
#[derive(derive_more::Debug)]
#[debug("DamagedEntries")]
pub(crate) struct DamagedEntries {
    log: Log,
    me: FullNodeId,
    replica: Arc<Replica>,
    transport: SharedTransport,
    /// True until the damaged segments are removed.
    pub needs_repair: watch::Sender<bool>,
    /// An entry of which no member has sent a copy.
    unreadable: Mutex<Option<LogIndex>>,
}

impl DamagedEntries {
    pub fn new(log: Log, me: FullNodeId, replica: Arc<Replica>, transport: SharedTransport) -> Self {
        Self {
            log,
            me,
            replica,
            transport,
            needs_repair: watch::Sender::new(false),
            unreadable: Mutex::default(),
        }
    }

    /// Starts the repair. Returns false if the error is not caused by damage.
    pub fn report(&self, error: &LogError) -> bool {
        let Some(file) = error.damaged_file().filter(|_| !SafetyRule::LogRepair.is_disabled()) else {
            return false;
        };
        if !self.needs_repair.send_replace(true) {
            self.replica.record_damage(file, error);
        }
        true
    }

    /// Returns the first entries of a range that has damage. The result is empty if no member has the first one.
    pub async fn read(&self, from: LogIndex, to: LogIndex, max_bytes: usize) -> Vec<LogEntry> {
        let mut intact = Vec::new();
        let mut bytes = 0;
        for index in (from.get()..to.get()).map(LogIndex::new) {
            let Some(entry) = copies::read_one(&self.log, index).filter(|_| bytes < max_bytes) else { break };
            bytes += entry.payload.len();
            intact.push(entry);
        }
        if intact.is_empty() {
            intact.extend(self.copy_of(from).await);
            *self.unreadable.lock() = intact.is_empty().then_some(from);
        }
        intact
    }

    async fn copy_of(&self, index: LogIndex) -> Option<LogEntry> {
        let request = EntriesRequest { first: index, last: self.log.id_at(index)? };
        let membership = entry::decode_membership(self.replica.membership().body).ok()?;
        let others = membership.members.values().filter(|member| member.id() != self.me);
        let responses = copies::ask(&self.transport, self.replica.group, others, request).await;
        let mut copies = responses.into_iter().flat_map(|response| response.entries);
        copies.find(|copy| copy.id == request.last).map(|copy| LogEntry::new(copy.id, copy.payload))
    }

    pub fn is_unreadable(&self, index: LogIndex) -> bool {
        *self.unreadable.lock() == Some(index) && self.log.first_index() <= index
    }
}
