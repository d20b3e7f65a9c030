//! Deletes the rows of keys that a group no longer owns, or has imported in vain.

use std::time::Duration;

use elastickv_fsm::{GroupState, OwnershipCommand};
use elastickv_store::{Group, Store, StoreError};
use elastickv_sys::periodic;
use elastickv_txn::WriteError;
use elastickv_types::Span;
use futures_util::future::join_all;
use tokio::time::{Instant, sleep, timeout};

use super::proposal::propose_here;
use crate::stored_rows::StoredRows;

const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// One log entry deletes this much. Each replica reads the rows while it applies the entry, which delays other writes.
const CHUNK_ROWS: usize = 4096;
const CHUNK_BYTES: usize = 16 << 20;
/// A group with much garbage must not delay the other groups for longer than this time.
const TURN: Duration = Duration::from_secs(10);

pub(super) async fn clear_regularly(store: Store) {
    while !store.is_stopping() {
        periodic::sleep(CHECK_INTERVAL).await;
        let led = store.groups().all().into_iter().filter(|group| group.group().leading_term().is_some());
        join_all(led.map(|group| async move {
            if let Ok(Err(error)) = timeout(TURN, clear(&group, &Span::ALL)).await {
                tracing::debug!(group = group.id().get(), %error, "cannot delete moved rows yet");
            }
        }))
        .await;
    }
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
