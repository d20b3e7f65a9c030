//! The commands of a group.
//!
//! ```text
//! WriteBatch        users' writes                                           any group
//! Ceiling           the range of timestamps that the group may use          any group
//! PreWrite          locks keys and stores their new values                  any group
//! Resolve           commits or rolls back a transaction                     any group
//! RegisterWriter    registers a node to encrypt with a key                  control group
//! Step              one step of an encryption operation                     control group
//! Group             changes the encryption of the group's log               any group
//! Operation         an operation begins or ends                             control group
//! Job               a job on all rows begins, changes or ends               control group
//! Catalog           changes ranges, replicas or placement settings          control group
//! Ownership         one step of a move of keys between groups               any group
//! Transaction       one step of a transaction across groups                 any group
//! RaiseVersion      raises the cluster version                              control group
//! Upkeep            sets the key policy, a leak or a goal                   control group
//! ```
//!
//! The types enforce the same size limits as the decoder. So a proposer cannot build a command that is too large to
//! decode. If a node cannot decode a command, the node stops. If a command is not allowed in the current state, the
//! command is rejected and the node continues.

mod bounded;
mod group;
mod job;
mod key_set;
mod lock;
mod mutation;
mod operation;
mod ranges;
mod read_set;
mod registration;
mod step;
mod transaction;
mod write;

use elastickv_types::LogId;
use serde::{Deserialize, Serialize};

use crate::state::ClusterVersion;
use crate::state::UpkeepChange;

pub use bounded::{BoundedList, BoundedText, KeyIdSet};
pub use elastickv_types::KeySpan;
pub use group::{GroupChange, GroupCommand};
pub use job::{JobChange, JobCommand};
pub use key_set::KeySet;
pub use lock::{KeyList, PreWriteCommand, ResolveCommand};
pub use mutation::{EmptyKey, Mutation, Mutations, MutationsBuilder};
use operation::uuid_created_at;
pub use operation::{
    ActorName, CommandOrigin, OperationCommand, OperationEnd, OperationKind, OperationPhase, ReasonText,
    RefusalName, StepKind, UnixMillis, operation_created_at,
};
pub use ranges::{CatalogCommand, OwnershipCommand};
pub use read_set::{Predecessor, ReadSet, ReadSetBuilder, merge_spans};
pub use registration::{Cohort, EncryptionWriter, WriterRegistryRow};
pub use step::{
    BootstrapStep, InstallStep, KeyWrapping, MAX_KEY_CREATION_TIME, MAX_KEYS, NewKey, OperationStep,
    RetireStep, RewrappedKey, StepCommand, StepId,
};
pub use transaction::{TransactionCommand, TransactionPart};
pub use write::{TimestampBounds, Write, WriteBatch, Writes, request_created_at};

/// A command in a log entry. A node never skips an entry with an unknown command. It stops instead.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Command {
    /// The stored name is short, because most entries contain it.
    #[serde(rename = "W")]
    WriteBatch(WriteBatch),
    Ceiling(TimestampBounds),
    PreWrite(PreWriteCommand),
    Resolve(ResolveCommand),
    RegisterWriter(WriterRegistryRow),
    Step(StepCommand),
    Group(GroupCommand),
    Operation(OperationCommand),
    Job(JobCommand),
    Catalog(CatalogCommand),
    Ownership(OwnershipCommand),
    Transaction(TransactionCommand),
    /// All members of `membership` have confirmed that they support the version.
    RaiseVersion {
        to: ClusterVersion,
        membership: LogId,
    },
    Upkeep(UpkeepChange),
}

impl Command {
    /// Whether this is the cutover marker, after which the group's entries are encrypted.
    pub fn is_marker(&self) -> bool {
        matches!(self, Command::Group(GroupCommand { change: GroupChange::EnableRaft { .. }, .. }))
    }

    /// Whether the command can change keys or the encryption stage.
    pub fn changes_keys(&self) -> bool {
        matches!(self, Command::Step(_) | Command::Group(_))
    }

    /// Whether the command can change what a new member must support.
    pub fn changes_admission(&self) -> bool {
        self.changes_keys() || matches!(self, Command::RaiseVersion { .. })
    }

    /// Whether the command concerns only keys or stages and contains no user data.
    pub fn concerns_keys(&self) -> bool {
        self.changes_keys() || matches!(self, Command::RegisterWriter(_) | Command::Operation(_))
    }
}
