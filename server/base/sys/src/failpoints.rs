//! Failpoints: named places in the code at which a test can kill or pause a process.
//!
//! Tests use failpoints to stop a process or to change the leader between two steps of an operation. The code marks
//! each place with [`failpoint!`](crate::failpoint). A [`FailpointHandler`] decides what happens at each place. A
//! release build contains no failpoints, because the macros expand to nothing.

use std::sync::OnceLock;

/// A failpoint: a test can make the process end or wait here. Expands to nothing in a release build.
#[macro_export]
macro_rules! failpoint {
    ($point:ident) => {
        $crate::failpoints::reach($crate::failpoints::Failpoint::$point)
    };
    ($point:ident, if $condition:expr) => {
        if $condition {
            $crate::failpoints::reach($crate::failpoints::Failpoint::$point)
        }
    };
}

/// Like `failpoint!`, but a test can only pause the process here. Use it in frequently executed code. Expands to
/// nothing in a release build.
#[macro_export]
macro_rules! pause_point {
    ($point:ident) => {
        $crate::failpoints::pause($crate::failpoints::PausePoint::$point)
    };
    ($point:ident, if $condition:expr) => {
        if $condition {
            $crate::failpoints::pause($crate::failpoints::PausePoint::$point)
        }
    };
}

/// Whether a test has requested this misbehavior. Each request takes effect once. Always false in a release build.
#[macro_export]
macro_rules! misbehavior {
    ($misbehavior:ident, if $condition:expr) => {
        $condition && $crate::failpoints::is_requested($crate::failpoints::Misbehavior::$misbehavior)
    };
}

/// Defines an enum whose variants have a name in text form.
macro_rules! named_enum {
    ($(#[$enum_doc:meta])* $enum:ident: $($(#[$doc:meta])* $name:ident $text:literal,)+) => {
        $(#[$enum_doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
        pub enum $enum { $($(#[$doc])* $name,)+ }

        impl $enum {
            pub const ALL: &[$enum] = &[$($enum::$name,)+];

            /// The name in text form. Tests use it as a file name, and in the list of reached failpoints.
            pub fn name(self) -> &'static str {
                match self { $($enum::$name => $text,)+ }
            }
        }
    };
}

named_enum! {
    Failpoint:
    /// The leader is about to propose the start of an operation.
    BeginDue "begin-due",
    /// The operation has started.
    BeginAnswered "begin-answered",
    /// The leader has queried all members, and the preflight checks have passed.
    GateJudged "gate-judged",
    /// New keys were generated and wrapped, or all keys were wrapped again. No other node knows about the
    /// result yet.
    KeysMade "keys-made",
    /// All required nodes have unwrapped the new key.
    KeyHeld "key-held",
    /// The leader is about to propose any later entry of an operation, such as a step or the end.
    StepDue "step-due",
    /// The leader has applied the entry from `StepDue`.
    StepAnswered "step-answered",
    /// The leader is about to propose the registration of a writer.
    RowDue "row-due",
    /// The leader has applied the registration.
    RowAnswered "row-answered",
    /// The operation has ended, and all reachable members have applied its end. The caller is about to get
    /// the answer.
    AnswerDue "answer-due",
    /// The leader has asked all members to unwrap the keys with their current KEK.
    WrappingsProven "wrappings-proven",
    /// An entry of an operation or a registration was handed to the Raft library.
    EntryHanded "entry-handed",
    /// An entry of an operation or a registration is committed and about to be applied on this node.
    EntryCommitted "entry-committed",
    /// The entry that turns on log encryption (the cutover) is committed and about to be applied on this node.
    MarkerCommitted "marker-committed",
    /// An entry in the wrong form was applied, for example a plaintext entry after the cutover.
    MisfitMet "misfit-met",
    /// The result of an entry is known. The node is about to write its key file (the sidecar), and then the store.
    SidecarDue "sidecar-due",
    /// A small file is being replaced, and its temporary file is written.
    FileWritten "file-written",
    /// The temporary file is synced.
    FileSynced "file-synced",
    /// The temporary file is renamed.
    FileRenamed "file-renamed",
    /// The new name of the file is durable.
    NameSynced "name-synced",
    /// The sidecar is written, but the store is not written yet.
    SidecarDurable "sidecar-durable",
    /// The batch is written to the store but not durable.
    BatchWritten "batch-written",
    /// The batch is durable. The old keyring is still in use.
    BatchDurable "batch-durable",
    /// The new keyring is in use. The proposers have no answer yet.
    KeyringPublished "keyring-published",
    /// The proposers have their answers.
    EntriesAnswered "entries-answered",
    /// A key is unwrapped, but is not in use yet.
    KeyUnwrapped "key-unwrapped",
    /// The unwrapped key is in use.
    PendingKeyUnwrapped "pending-key-unwrapped",
    /// The checks at startup have passed. Nothing is written yet.
    StartChecked "start-checked",
    /// The sidecar records that a startup is in progress.
    StartRecorded "start-recorded",
    /// The store contains the new load mark, which identifies this process.
    StoreTold "store-told",
    /// The log directory contains the new load mark.
    LogTold "log-told",
    /// The load marks of all parts are final.
    StartSettled "start-settled",
    /// This node is about to ask the leader to register it as a writer.
    LoadDue "load-due",
    /// This node was registered as a writer.
    LoadAccepted "load-accepted",
    /// A snapshot is being installed, and the node has stored the keys of the snapshot.
    SnapshotKeysAdopted "snapshot-keys-adopted",
    /// The rows of the snapshot are stored beside the old rows.
    SnapshotFilled "snapshot-filled",
    /// The rows of the snapshot have replaced the old rows.
    SnapshotSwitched "snapshot-switched",
    /// The switch to the rows of the snapshot is durable.
    SnapshotDurable "snapshot-durable",
    /// All rows of this node have been re-encrypted. Their old form is about to be erased from the store.
    EraseDue "erase-due",
    /// The old form of the rows is erased from the store. It is about to be erased from the log.
    StoreErased "store-erased",
    /// All founders know the id of their cluster, but its first entry does not exist yet.
    FoundersInvited "founders-invited",
    /// The first entry of the cluster is in the log of the founder that has created it.
    ClusterCreated "cluster-created",
}

named_enum! {
    /// Misbehavior that a test can request. Each request takes effect once.
    Misbehavior:
    /// Propose writes in plaintext, like a leader that does not know about the cutover.
    ProposeClear "propose-clear",
    /// The writer of an adapter panics.
    WriterPanic "writer-panic",
}

named_enum! {
    /// Like [`Failpoint`], but for frequently executed code. A test can only pause the process here. A pause point is
    /// reported as reached only if the process has actually paused.
    PausePoint:
    /// A batch of writes is encrypted as a log entry, but is not proposed yet.
    WritesEncrypted "writes-encrypted",
    /// Committed entries are about to be applied.
    ApplyDue "apply-due",
    /// A snapshot has opened its read view of the store, and is about to be written.
    SnapshotBegun "snapshot-begun",
    /// A digest has opened its read view of the store.
    DigestBegun "digest-begun",
    /// A node has passed the checks for new members and is about to become a member.
    MemberAdmitted "member-admitted",
    /// The Redis writer has executed a command, but has not committed its writes yet.
    RedisCommandExecuted "redis-command-executed",
    /// The leader of a group has received a write, and has not proposed it yet.
    WriteRouted "write-routed",
    /// The source of a range move has stopped serving the range. The target does not serve it yet.
    RangeFrozen "range-frozen",
    /// The participants of a transaction have voted. No group knows the outcome yet.
    TransactionPrepared "transaction-prepared",
    /// The coordinator's group knows the outcome of a transaction. The other groups have not been told.
    TransactionDecided "transaction-decided",
}

/// What happens at the failpoints of a process.
pub trait FailpointHandler: Send + Sync {
    fn reach(&self, point: Failpoint);
    /// Waits if the test has requested a pause at this point.
    fn pause(&self, point: PausePoint);
    /// Whether the test has requested this misbehavior. Removes the request.
    fn is_requested(&self, misbehavior: Misbehavior) -> bool;
}

static HANDLER: OnceLock<Box<dyn FailpointHandler>> = OnceLock::new();

/// Installs the handler for the failpoints of this process. Only the first call has an effect.
pub fn activate(handler: Box<dyn FailpointHandler>) {
    HANDLER.get_or_init(|| handler);
}

pub fn reach(point: Failpoint) {
    if let Some(handler) = HANDLER.get() {
        handler.reach(point);
    }
}

pub fn pause(point: PausePoint) {
    if let Some(handler) = HANDLER.get() {
        handler.pause(point);
    }
}

pub fn is_requested(misbehavior: Misbehavior) -> bool {
    HANDLER.get().is_some_and(|handler| handler.is_requested(misbehavior))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_unique() {
        let mut names: Vec<_> = Failpoint::ALL.iter().map(|point| point.name()).collect();
        names.sort_unstable();
        names.dedup();
        assert_eq!(names.len(), Failpoint::ALL.len());
    }
}
