//! Moves ranges from one group to another group (ADR 47).
//!
//! The leader of the source group copies the rows (`export`) and lets the target group adopt them. The balancer then
//! *concludes* the move: it finds out whether the target has adopted the keys, and tells the source. Each group later
//! deletes the rows that it does not own (`garbage`) and frees their disk space (`reclaim`).

mod export;
mod garbage;
mod proposal;
mod reclaim;
mod requests;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use elastickv_fsm::{EmptyKey, OwnershipCommand, RangeMove, RangeRejection};
use elastickv_store::{Store, StoreError};
use elastickv_sys::safety_rules::SafetyRule;
use elastickv_txn::{ReadFailure, WriteError};
use elastickv_types::MoveId;
use serde::{Deserialize, Serialize};

use crate::stored_rows::StoredRowsError;
use export::ExportRanges;
use proposal::ProposeOwnership;
pub use proposal::{propose, propose_here};

/// Each step of a move has a short time limit of its own. The number of steps depends on the size of the ranges.
const MOVE_TIMEOUT: Duration = Duration::from_hours(24);
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(1);

/// Why a step of a move failed. The texts contain no keys.
#[derive(Clone, Debug, thiserror::Error, Serialize, Deserialize)]
pub enum MoveError {
    #[error(transparent)]
    Rejected(#[from] RangeRejection),
    #[error("the leader of the source group has changed")]
    LeaderChanged,
    #[error("an unfinished transaction uses keys of the range")]
    Locked,
    #[error("{0}")]
    Failed(String),
}

macro_rules! failed_from {
    ($($error:ty),+) => {$(
        impl From<$error> for MoveError {
            fn from(error: $error) -> Self {
                Self::Failed(error.to_string())
            }
        }
    )+};
}
failed_from!(StoreError, StoredRowsError, ReadFailure, WriteError, EmptyKey);

#[derive(Clone, Debug)]
pub struct Mover {
    export: Arc<ExportRanges>,
}

impl Mover {
    /// Lets this node take part in moves, and frees the disk space of rows that have moved away.
    pub fn register(store: &Store) -> Self {
        let export = Arc::<ExportRanges>::default();
        store.register(export.clone());
        store.register(Arc::new(ProposeOwnership));
        store.supervisor().start("disk space of moved rows", reclaim::reclaim_regularly(store.clone()));
        let its_store = store.clone();
        store.while_leading("moved rows", move |group| garbage::clear_regularly(its_store.clone(), group));
        Self { export }
    }

    /// Copies the ranges and lets the target adopt them. A second call for the same move fails.
    ///
    /// The ranges may stay unavailable until [`Self::conclude`] has succeeded, even if this call fails or is dropped.
    pub async fn run(&self, store: &Store, id: MoveId, planned: &RangeMove) -> Result<(), MoveError> {
        store.call_group(&*self.export, planned.from, &(id, planned.clone()), MOVE_TIMEOUT).await?
    }

    /// Ends a move, whichever step it has reached. Returns whether the target now owns the ranges. This call is
    /// idempotent. It needs the target only while the keys are frozen, and not if that group can never work again.
    pub async fn conclude(
        &self,
        store: &Store,
        id: MoveId,
        planned: &RangeMove,
        is_target_lost: bool,
    ) -> Result<bool, MoveError> {
        let at_source = OwnershipCommand::CancelExport { id, span: planned.span.clone() };
        let at_target = OwnershipCommand::CancelImport { id, span: planned.span.clone() };
        let cancel_import = proposal::propose(store, planned.to, &at_target);
        let cancelled = match proposal::propose(store, planned.from, &at_source).await {
            Err(MoveError::Rejected(RangeRejection::Frozen)) if is_target_lost => Ok(()),
            Err(MoveError::Rejected(RangeRejection::Frozen)) => cancel_import.await,
            Ok(()) if SafetyRule::SourceEndsMove.is_disabled() => cancel_import.await,
            Ok(()) => {
                // A target that misses this call cancels its import by itself.
                drop(tokio::time::timeout(CLEANUP_TIMEOUT, cancel_import).await);
                Ok(())
            }
            Err(error) => Err(error),
        };
        let moved = match cancelled {
            Ok(()) => false,
            Err(MoveError::Rejected(RangeRejection::Adopted)) => true,
            Err(error) => return Err(error),
        };
        let end = OwnershipCommand::EndExport { id, span: planned.span.clone(), moved };
        match proposal::propose(store, planned.from, &end).await {
            // An earlier leader has ended the move meanwhile, with an answer from the target.
            Err(MoveError::Rejected(RangeRejection::Adopted)) => Ok(true),
            ended => ended.map(|()| moved),
        }
    }

    /// The bytes that were copied so far, for each move whose source group this node leads. Old versions count too.
    pub fn progress(&self) -> BTreeMap<MoveId, u64> {
        self.export.progress()
    }
}
