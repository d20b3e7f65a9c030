//! The deterministic state of a group, built from its own log only.
//!
//! Every group knows the encryption state of its log. The control group also has the cluster's keys, in
//! [`ControlState`]. No group's decisions depend on the log of another group.
//!
//! States are cheap to clone, since large parts are shared until they change.

mod action;
mod catalog;
mod cluster_version;
mod control;
mod erasure;
mod fingerprint;
mod history;
mod job;
mod key_goal;
mod key_upkeep;
mod keys;
mod locks;
mod log_encryption;
mod operation;
mod ownership;
mod records;
mod registry;
mod rejection;
mod request_table;
mod stage;
mod transactions;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use elastickv_types::{GroupId, LogId, LogIndex, Timestamp};
use serde::{Deserialize, Serialize};

use crate::command::UnixMillis;

pub use action::PlannedAction;
pub use catalog::{
    Catalog, CatalogChange, CatalogReplica, DataGroup, PlacementSettings, RangeDescriptor, RangeMove,
    ReplicaState, Segment,
};
pub use cluster_version::{ClusterVersion, SupportedVersions, UnsupportedVersion};
pub use control::ControlState;
pub use erasure::{Deletion, Erasure, ErasureStage, MAX_ERASURES, Purge};
pub use fingerprint::Fingerprint;
pub use history::{OperationHistory, OperationRecord, OperationResult};
pub use job::{JobPhase, RewriteJob};
pub use key_goal::{ExposedKek, GoalPhase, KekGoal, KeyGoal, KeyGoals};
pub use key_upkeep::{DailyWindow, KekLeak, KeyPolicy, KeyUpkeep, SecretFingerprints, UpkeepChange};
pub use keys::{KeyRow, KeyRows, KeyState};
pub use locks::{KeyLock, LockStatistics, LockTable, TransactionOutcome};
pub use log_encryption::LogEncryption;
pub use operation::{ChangeResult, CompletedSteps, RunningOperation};
pub use ownership::{Ownership, Restoring, StaleKeys, Transfer};
pub use records::{RangeRecordKey, StateRecordError, StateRecordKey};
pub use registry::WriterRegistry;
pub use rejection::{Rejection, RequiredKeyState, WriteRejection};
pub use request_table::{CommitPosition, RequestTable};
pub use stage::{EncryptionMilestone, EncryptionStage, MilestoneReached};
pub use transactions::{CrossGroupTransactions, PreparedTransaction, StagedTransaction, TransactionRecord};

/// The tables that planning reads. They are not part of [`GroupState`], because they are too large to copy
/// for every batch.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct GroupTables {
    pub requests: RequestTable,
    pub locks: LockTable,
}

/// The state that planning depends on. All replicas have the same state at the same log index.
///
/// The skipped fields are stored in records of their own.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct GroupState {
    /// Timestamp of the last write. Later writes need a higher timestamp.
    pub last_commit_ts: Timestamp,
    /// The highest timestamp that a leader may use, see [`TimestampBounds`](crate::TimestampBounds).
    pub ceiling: Timestamp,
    /// The oldest timestamp that can be read. Versions that are visible only below this timestamp may have
    /// been garbage-collected.
    pub oldest: Timestamp,
    /// The results of requests that were created up to this time may have been deleted. `None` if no result was
    /// deleted.
    pub horizon: Option<UnixMillis>,
    /// The results of transactions that started up to this time may have been deleted. `None` if no result was deleted.
    pub transaction_horizon: Option<Timestamp>,
    /// Log id of the membership in effect.
    #[serde(skip)]
    pub membership: Option<LogId>,
    #[serde(skip)]
    pub raft: Arc<LogEncryption>,
    /// The state that only the control group has. It is `None` in all other groups.
    #[serde(skip)]
    pub control: Option<Arc<ControlState>>,
    /// Only the catalog of the control group is used. In other groups, it keeps its initial value.
    #[serde(skip)]
    pub catalog: Arc<Catalog>,
    #[serde(skip)]
    pub ownership: Arc<Ownership>,
    #[serde(skip)]
    pub transactions: Arc<CrossGroupTransactions>,
    /// Only in the control group: the schedule, the known backups and the running restore, with the index of their
    /// last change. The crate `backup` defines the content.
    #[serde(skip)]
    pub backups: Option<(LogIndex, Bytes)>,
}

impl GroupState {
    pub fn new(group: GroupId) -> Self {
        let control = (group == GroupId::CONTROL).then(Arc::default);
        Self { control, ownership: Arc::new(Ownership::initial(group)), ..Self::default() }
    }

    /// All changes up to this timestamp have been applied. Later entries commit only above it.
    pub fn applied_up_to(&self) -> Timestamp {
        self.last_commit_ts.max(self.oldest).min(self.transactions.settled_up_to())
    }

    /// What the group knows about its keys if the rest of its log is lost.
    pub fn keys_after_loss(&self) -> StaleKeys {
        let applied = self.applied_up_to();
        // An unfinished restore writes below the last commit.
        let complete_up_to =
            self.ownership.restore.as_ref().map_or(applied, |restore| applied.min(restore.id));
        StaleKeys {
            span: elastickv_types::Span::ALL,
            complete_up_to,
            newest: applied.max(self.last_commit_ts),
        }
    }

    /// The effect of the first entry of a cluster, which names the version that its founders have chosen.
    pub fn plan_founding(&self, version: Option<ClusterVersion>) -> Vec<PlannedAction> {
        let is_first = self.control.is_some() && self.membership.is_none();
        Vec::from_iter(version.filter(|_| is_first).map(PlannedAction::RaiseVersion))
    }

    /// The effect of the entry with which a recovery forces a new membership.
    pub fn plan_forced_membership(&self) -> Vec<PlannedAction> {
        let mut ownership = Ownership::clone(&self.ownership);
        ownership.stale.push(self.keys_after_loss());
        vec![PlannedAction::SetOwnership(ownership.into())]
    }

    /// Whether any user data is encrypted, in rows or in log entries.
    pub fn is_encrypted(&self) -> bool {
        self.raft.cutover.is_some()
            || self.control.as_deref().is_some_and(|control| control.stage.storage().is_some())
    }

    /// Only the control group knows the cluster version. Other groups return the first version.
    pub fn cluster_version(&self) -> ClusterVersion {
        self.control.as_deref().map_or_default(|control| control.cluster_version)
    }
}

fn put_or_remove<K: Ord, V>(map: &mut BTreeMap<K, V>, key: K, value: Option<V>) {
    match value {
        Some(value) => map.insert(key, value),
        None => map.remove(&key),
    };
}
