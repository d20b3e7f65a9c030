//! Performs planned actions. All changes and the applied index are written in one atomic batch.
//!
//! ```text
//! keyspace gN.meta   key "applied"      → AppliedState
//!                    key "membership"   → MembershipRecord
//!                    keys "e/…"         → the encryption state, one record per key, writer and operation
//!                    keys "s/…"         → results of requests
//!                    keys "t/…"         → ended transactions
//! keyspace gN.locks  lock keys          → the new values of locked keys
//! ```

mod batch;
mod generations;
mod locks;
mod requests;
mod stored;

use std::collections::BTreeSet;

use bytes::Bytes;
use elastickv_engine::{Engine, View};
use elastickv_types::{FullNodeId, GroupId, LogId};
use serde::{Deserialize, Serialize};

use crate::keyspaces::{Generation, GroupKeyspaces};
use crate::state::{GroupState, GroupTables, StateRecordError};

pub use batch::{ApplyBatch, FinishedBatch, GroupStore, KeyringUpdates};
pub use locks::StoredTransactions;
pub(crate) use locks::read_lock;
pub use requests::StoredRequests;
pub use stored::{read_applied, read_cluster_version, read_membership};

/// A local error: this node cannot apply a committed entry.
#[derive(Debug, thiserror::Error)]
pub enum PerformError {
    #[error(transparent)]
    Row(#[from] elastickv_mvcc::RowError),
    #[error(transparent)]
    Engine(#[from] elastickv_engine::EngineError),
    #[error("cannot decode the record {record:?} of the store: {reason}")]
    Record { record: &'static str, reason: String },
    #[error("the store contains an invalid state: {0}")]
    State(#[from] StateRecordError),
}

/// The applied index of a replica and the state at that index.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct AppliedState {
    pub last: Option<LogId>,
    pub generation: Generation,
    pub state: GroupState,
}

impl AppliedState {
    /// The initial state of a group.
    pub fn new(group: GroupId) -> Self {
        Self { last: None, generation: Generation::FIRST, state: GroupState::new(group) }
    }
}

/// The membership at the applied index. The consensus crate defines the encoding of `body`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct MembershipRecord {
    pub id: Option<LogId>,
    pub body: Bytes,
    /// Every node that was ever a member of this group. A removed node cannot return.
    pub admitted: BTreeSet<FullNodeId>,
}

pub fn read_tables(
    view: &dyn View,
    keyspaces: &GroupKeyspaces,
    generation: Generation,
) -> Result<GroupTables, PerformError> {
    let requests = StoredRequests { keyspaces, generation }.load(view)?;
    Ok(GroupTables { requests, locks: StoredTransactions { keyspaces, generation }.load(view)? })
}

/// Deletes the tables of all other generations.
pub fn drop_other_tables(
    engine: &dyn Engine,
    keyspaces: &GroupKeyspaces,
    generation: Generation,
) -> Result<(), PerformError> {
    [requests::REQUESTS, locks::TRANSACTIONS]
        .into_iter()
        .try_for_each(|prefix| prefix.drop_others(engine, keyspaces, generation))
}
