//! The error reasons that servers send in `google.rpc.ErrorInfo`.

macro_rules! reasons {
    ($($name:ident,)+) => {
        /// Why a server rejected a call. Clients see the name of the variant, so it must never change.
        #[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
        pub enum ErrorReason {
            $($name,)+
        }

        impl ErrorReason {
            pub const ALL: &[Self] = &[$(Self::$name,)+];

            pub fn name(self) -> &'static str {
                match self {
                    $(Self::$name => stringify!($name),)+
                }
            }
        }
    };
}

reasons! {
    AlreadyAMember,
    BackupAltered,
    BackupCancelled,
    BackupCutShort,
    BackupFormat,
    BackupInUse,
    BackupIncomplete,
    BackupNotEncrypted,
    BackupOfAnother,
    BadAddress,
    BadConsistency,
    BadExpiry,
    BadGrant,
    BadIssuer,
    BadHold,
    BadKekLabel,
    BadKeyId,
    BadLogLevel,
    BadNodeName,
    BadPolicy,
    BadSecret,
    BadRequestId,
    BadSplitKey,
    BadTarget,
    BadTransaction,
    BootstrappedOtherwise,
    Busy,
    CatalogChanged,
    CertificateRefused,
    ChangeInProgress,
    ChangeRefused,
    ClockStepRefused,
    CloseIndexWrong,
    ClusterVersionUnsupported,
    CommitmentWrong,
    ConditionFailed,
    Conflict,
    CountBroken,
    CreatedTooLate,
    DamagedChunk,
    DataDirRolledBack,
    DataQuorumLoss,
    DeadlineNotReached,
    DeadlinePassed,
    EmptyKey,
    EncryptionNotEnabled,
    ErasureRefused,
    Fault,
    FloorBeforeCutover,
    FloorHoldsOwnKey,
    ForeignCluster,
    ForeignStore,
    GateRefused,
    GroupUnavailable,
    InvalidEntry,
    JournalFull,
    NoJournal,
    InvalidPlacement,
    InvitationRefused,
    IssuerUnreachable,
    JobOver,
    JobRunning,
    KekMismatch,
    KekRefused,
    KekUnavailable,
    KeyIdUsed,
    KeyLocked,
    KeyNotUnwrapped,
    KeyPurposeWrong,
    KeyStateWrong,
    KeyTooLarge,
    LaggingLearner,
    LastAdministrator,
    LockOut,
    QuotaExceeded,
    BadResource,
    LastVoter,
    LeaderLost,
    LocalEpochOutOfRange,
    LocalEpochRollback,
    LockTooLong,
    Malformed,
    MalformedToken,
    MembershipChanged,
    MembershipConflict,
    MoveFailed,
    NoCandidate,
    NoLeader,
    NoQuorum,
    NodeIdCollision,
    NodeNameUsed,
    NotAMember,
    NotAVoter,
    NotAdjacent,
    NotBootstrapped,
    NotControlGroup,
    NotInKeyFloor,
    NotLeader,
    NotPermitted,
    NotReady,
    NotWaiting,
    OperationIdAhead,
    OperationIdExpired,
    OperationIdReused,
    OperationIdUntimed,
    OperationNotRunning,
    OperationRunning,
    OutcomeUnknown,
    OutsideWindow,
    PeerNotEncryptionCapable,
    PeerNotEncryptionRegistered,
    PlaintextRow,
    QuorumLoss,
    RangeBusy,
    RangeMoved,
    ReadInFuture,
    ReadTimestampCompacted,
    RecoveryRefused,
    RedriveRefused,
    Refused,
    Removed,
    RequestAhead,
    RequestExpired,
    ReservedKey,
    RestoreRefused,
    RewrapIncomplete,
    RewrapTwice,
    RowsNotEncrypted,
    ScanTooLarge,
    SnapshotFailed,
    SnapshotNeeded,
    StepNotOfOperation,
    StorageFull,
    StreamExpired,
    TargetDenied,
    TargetMissing,
    TargetUnavailable,
    TermTooHigh,
    TooManyKeys,
    TooManyMutations,
    TooManyStamps,
    TooMuchRead,
    TransferTimedOut,
    Unauthenticated,
    UnknownCall,
    UnknownEntry,
    UnknownGroup,
    UnknownIssuer,
    UnknownJob,
    UnknownKey,
    UnknownMember,
    UnknownOperation,
    UnknownQueue,
    UnknownRange,
    UnknownUser,
    Unreachable,
    UserExists,
    ValueTooLarge,
    VersionsCollected,
    WrappedKeyRefused,
    WriteTooLarge,
    WriterMismatch,
    WrongNode,
}

impl ErrorReason {
    /// `None` if this build does not know the reason.
    pub fn parse(name: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|reason| reason.name() == name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reasons_survive_a_round_trip() {
        for reason in ErrorReason::ALL {
            assert_eq!(ErrorReason::parse(reason.name()), Some(*reason));
        }
        assert_eq!(ErrorReason::parse("FromTheFuture"), None);
    }
}
