//! Deletes the rows of keys that a group no longer owns, or has imported in vain.

use std::sync::Arc;
use std::time::Duration;

use elastickv_fsm::{GroupState, OwnershipCommand};
use elastickv_store::{Group, StoreError};
use elastickv_txn::WriteError;
use elastickv_types::Span;
use tokio::time::{Instant, sleep};

use super::proposal::propose_here;
use crate::stored_rows::StoredRows;

const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// One log entry deletes this much. Each replica reads the rows while it applies the entry, which delays other writes.
const CHUNK_ROWS: usize = 4096;
const CHUNK_BYTES: usize = 16 << 20;
/// Deletes the garbage of a replica while this node is its leader.
pub fn start_clearing(group: &Arc<Group>) {
    group.group().repeat_while_leading("moved rows", CHECK_INTERVAL, group.clone(), |group| async move {
        if let Err(error) = clear(&group, &Span::ALL).await {
            tracing::debug!(group = group.id().get(), %error, "cannot delete moved rows yet");
        }
    });
}

/// Deletes all garbage within a span. Pauses for half of the time, which leaves capacity for clients.
pub(super) async fn clear(group: &Group, within: &Span) -> Result<(), StoreError> {
    while let Some(garbage) = first_garbage(&group.group().applied().state, within) {
        let began = Instant::now();
        let chunk = StoredRows::read(group, |stored| {
            Ok(stored.rows().first_chunk(garbage.keys(), CHUNK_ROWS, CHUNK_BYTES)?)
        });
        let span = chunk.map_err(|error| WriteError::Damaged(error.to_string()))?;
        // A rejection only means that a concurrent call has deleted some of these rows.
        let _rejected = propose_here(group, OwnershipCommand::Clear { span }).await?;
        sleep(began.elapsed()).await;
    }
    Ok(())
}

fn first_garbage(state: &GroupState, within: &Span) -> Option<Span> {
    let mut spans = state.ownership.garbage.iter();
    spans.find_map(|garbage| Some(garbage.keys().intersection(within.keys())?.to_span()))
}
