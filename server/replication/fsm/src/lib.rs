//! The replicated state machine of a group.
//!
//! A Raft group replicates a log of commands. Every replica applies the same entries in the same order. If
//! applying an entry is deterministic, all replicas reach the same state. This crate is that state machine,
//! without the replication: it has no dependency on a Raft library, on the network or on a clock.
//!
//! Applying an entry has two phases:
//!
//! 1. **Planning** ([`plan()`]) decides what the command does. It is a pure function of the group's state, the entry
//!    and the rows that the command refers to. It returns a list of [`PlannedAction`]s and a [`CommandAnswer`] for the
//!    proposer. These results are the same on every replica.
//! 2. **Performing** ([`ApplyBatch`]) turns the actions into one atomic batch of the storage engine. The batch also
//!    contains the index of the last applied entry. So after a crash, a replica knows which entry to apply next.
//!    Performing can fail, because it depends on local resources such as encryption keys.
//!
//! There are three kinds of negative results:
//!
//! - A *rejection* is a normal result. The command is not allowed in the current state, for example because a key has
//!   changed after a transaction read it. The applied index advances.
//! - An entry *in the wrong form* is not encrypted as required. An example is a plaintext entry in a group that already
//!   encrypts its log. The command has no effect, but the applied index advances. The proposer proposes the command
//!   again in the right form.
//! - A *fault* means that this node cannot continue, for example because its store is damaged. The node stops before it
//!   advances the applied index. If the node skipped the entry, it would diverge from the other replicas.
//!
//! Modules: `command` defines the commands, and `codec` puts them into log entries. `plan` decides what a command does.
//! `state` holds the deterministic state. `perform` writes the state to the storage engine, and `snapshot`
//! transfers the state to another replica. All of them use `encoding`, which [`record`] offers to other crates.

mod codec;
mod command;
mod encoding;
#[cfg(any(test, feature = "testing"))]
pub mod fuzz;
mod keyspaces;
mod perform;
mod plan;
pub mod record;
pub mod serialized;
mod snapshot;
mod state;
#[cfg(test)]
mod tests;

pub use codec::{
    CodecError, Payload, decode_command, decode_payload, encode_command, encode_encrypted, encode_payload,
};
pub use command::*;
pub use encoding::DecodeError;
pub use keyspaces::{Generation, GroupKeyspaces};
pub use perform::{
    AppliedState, ApplyBatch, FinishedBatch, GroupStore, KeyringUpdates, MembershipRecord, PerformError,
    StoredRequests, StoredTransactions, drop_other_tables, read_applied, read_cluster_version,
    read_membership, read_tables,
};
pub use plan::{
    ChangedKey, CommandAnswer, CommittedData, CommittedWrite, Decision, EntryForm, EntryHeader,
    LockRejection, NoCommittedData, PlanningRule, PlanningRules, RangeChange, RangeRejection, RegistryUpdate,
    TransactionResolution, WrongEntryForm, check_catalog_command, check_entry_header, check_job_command,
    check_operation_start, check_request_age, is_always_clear, plan,
};
pub use snapshot::{
    SnapshotFileError, SnapshotHead, SnapshotReader, SnapshotRows, SnapshotSection, SnapshotSummary,
    SnapshotWriter, read_snapshot_head,
};
pub use state::{
    Catalog, CatalogChange, CatalogReplica, ChangeResult, ClusterVersion, CommitPosition, ControlState,
    CrossGroupTransactions, DailyWindow, DataGroup, Deletion, EncryptionMilestone, EncryptionStage, Erasure,
    ErasureStage, ExposedKek, Fingerprint, GoalPhase, GroupState, GroupTables, JobPhase, KekGoal, KekLeak,
    KeyGoal, KeyGoals, KeyLock, KeyPolicy, KeyRow, KeyRows, KeyState, KeyUpkeep, LockStatistics, LockTable,
    LogEncryption, MAX_ERASURES, MilestoneReached, OperationHistory, OperationRecord, OperationResult,
    Ownership, PlacementSettings, PlannedAction, PreparedTransaction, Purge, RangeDescriptor, RangeMove,
    RangeRecordKey, Rejection, ReplicaState, RequestTable, RequiredKeyState, Restoring, RewriteJob,
    RunningOperation, SecretFingerprints, Segment, StagedTransaction, StaleKeys, StateRecordError,
    StateRecordKey, SupportedVersions, TransactionOutcome, TransactionRecord, Transfer, UnsupportedVersion,
    UpkeepChange, WriteRejection, WriterRegistry,
};
