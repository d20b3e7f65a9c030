//! Deletes the rows of keys that a group no longer owns, or has imported in vain.

use std::sync::Arc;
use std::time::Duration;

use elastickv_fsm::{GroupState, OwnershipCommand, Transfer};
use elastickv_store::{Group, Store, StoreError};
use elastickv_sys::periodic;
use elastickv_txn::WriteError;
use elastickv_types::Span;
use tokio::time::{Instant, sleep};

use super::proposal::propose_here;
use crate::stored_rows::StoredRows;

const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// One log entry deletes this much. Each replica reads the rows while it applies the entry, which delays other writes.
const CHUNK_ROWS: usize = 4096;
const CHUNK_BYTES: usize = 16 << 20;

/// Runs while this node leads the group.
pub(super) async fn clear_regularly(store: Store, group: Arc<Group>) {
    let worker = group.handle().worker("moved rows");
    loop {
        periodic::sleep(CHECK_INTERVAL).await;
        worker.record_step(cancel_ended_import(&store, &group).await);
        worker.record_round(clear(&group, &Span::ALL).await);
    }
}

/// A move can end while its target is down. The id of a move is the version of the catalog that has recorded it.
async fn cancel_ended_import(store: &Store, group: &Group) -> Result<(), StoreError> {
    let (import, catalog) =
        (group.handle().with_state(|state| state.ownership.import.clone()), store.groups().catalog());
    let has_ended = |import: &Transfer| {
        import.id.get() <= catalog.version.get() && !catalog.moves.contains_key(&import.id)
    };
    match import.filter(has_ended) {
        Some(Transfer { id, span }) => {
            propose_here(group, OwnershipCommand::CancelImport { id, span }).await.map(drop)
        }
        None => Ok(()),
    }
}

/// Deletes all garbage within a span. Pauses for half of the time, which leaves capacity for clients.
pub(super) async fn clear(group: &Group, within: &Span) -> Result<(), StoreError> {
    while let Some(garbage) = first_garbage(&group.handle().applied().state, within) {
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
