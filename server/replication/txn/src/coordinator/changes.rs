//! Support for readers that follow the changes of a group: watches, and moves of ranges.

use elastickv_fsm::{GroupState, KeySet};
use elastickv_mvcc::{ChangeFeed, ChangedVersion, ReadPin};
use elastickv_types::{Span, Timestamp};

use super::{Coordinator, ReadOutput};
use crate::reads::{Consistency, ReadAt, ReadFailure};

/// The highest timestamp up to `at` that is below the commits of all prepared transactions that write the spans.
pub fn below_prepared(state: &GroupState, spans: &[Span], at: Timestamp) -> Timestamp {
    let prepared = state.transactions.prepared.values();
    let writers =
        prepared.filter(|other| spans.iter().any(|span| other.writes_any(KeySet::Span(span.keys()))));
    writers.map(|writer| writer.at).fold(at, Timestamp::min)
}

impl Coordinator {
    /// Advances a change feed of `spans`, using the data of this node. The node does not have to be the leader. The
    /// caller guarantees that the node has applied all entries with timestamps up to `closed`. The result contains the
    /// highest timestamp that the feed can reach now.
    pub async fn changes(
        &self,
        feed: &mut ChangeFeed,
        spans: &[Span],
        closed: Timestamp,
    ) -> Result<ReadOutput<Vec<ChangedVersion>>, ReadFailure> {
        let read = self.reads.repeatable_read(KeySet::NONE, ReadAt::Newest, Consistency::Stale).await?;
        spans.iter().try_for_each(|span| read.check_owner(KeySet::Span(span.keys())))?;
        let state = &read.applied().state;
        let at = below_prepared(state, spans, closed.max(state.last_commit_ts).max(state.oldest));
        let found =
            self.read_pool.read_page(|| feed.step(&read.rows(), self.group.recent_changes(), at)).await?;
        Ok(ReadOutput { index: read.index(), at, found })
    }

    /// Keeps the oldest readable timestamp where it is, as long as this node is the leader.
    pub fn pin_oldest(&self) -> Result<ReadPin, ReadFailure> {
        Ok(self.pins.pin(self.group.timestamps().oldest)?)
    }
}
