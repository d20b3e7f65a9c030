//! The error reasons that servers send in `google.rpc.ErrorInfo`.

use super::Code;

macro_rules! reasons {
    ($($code:ident: $($name:ident)+;)+) => {
        /// Why a server rejected a call.
        #[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
        pub enum RejectionReason {
            $($($name,)+)+
        }

        impl RejectionReason {
            pub const ALL: &'static [RejectionReason] = &[$($(RejectionReason::$name,)+)+];

            pub fn parse(name: &str) -> Option<RejectionReason> {
                match name {
                    $($(stringify!($name) => Some(RejectionReason::$name),)+)+
                    _ => None,
                }
            }

            pub fn name(self) -> &'static str {
                match self {
                    $($(RejectionReason::$name => stringify!($name),)+)+
                }
            }

            /// The code that the operator sees.
            pub fn code(self) -> Code {
                match self {
                    $($(RejectionReason::$name)|+ => Code::$code,)+
                }
            }
        }
    };
}

// Each line has an error code, followed by the server's reasons for this code. `Unexpected` collects the reasons that
// this program should never receive. For these reasons, the user sees the server's own message.
reasons! {
    LeaderMoved: NotLeader LeaderLost;
    NoLeader: NoLeader;
    NoQuorum: NoQuorum;
    OutcomeUnknown: OutcomeUnknown;
    Busy: Busy;
    StorageFull: StorageFull;
    KeyTooLarge: KeyTooLarge;
    ValueTooLarge: ValueTooLarge;
    EmptyKey: EmptyKey;
    ReservedKey: ReservedKey;
    Unexpected: BadRequestId BadConsistency Malformed DamagedChunk SnapshotNeeded LockTooLong ScanTooLarge
        BadHold MalformedToken BadTransaction WrappedKeyRefused LocalEpochOutOfRange NotControlGroup
        StepNotOfOperation DeadlineNotReached Refused BootstrappedOtherwise KeyIdUsed KeyStateWrong
        KeyPurposeWrong CloseIndexWrong NotInKeyFloor FloorHoldsOwnKey RewrapIncomplete RewrapTwice
        CommitmentWrong CreatedTooLate FloorBeforeCutover CountBroken CatalogChanged TermTooHigh;
    UnknownGroup: UnknownGroup;
    BadLogLevel: BadLogLevel;
    NotReady: NotReady KeyNotUnwrapped;
    MembershipConflict: MembershipConflict ChangeRefused MembershipChanged;
    ChangeInProgress: ChangeInProgress;
    UnknownMember: UnknownMember;
    NodeNameUsed: NodeNameUsed;
    NotAVoter: NotAVoter;
    AlreadyAMember: AlreadyAMember;
    ForeignCluster: ForeignCluster;
    WrongNode: WrongNode ForeignStore;
    LastVoter: LastVoter;
    QuorumLoss: QuorumLoss DataQuorumLoss;
    LaggingLearner: LaggingLearner;
    MemberUnreachable: Unreachable;
    ServerFault: Fault;
    NoSuccessor: NoCandidate;
    HandOverFailed: TransferTimedOut;
    SnapshotFailed: SnapshotFailed;
    NodeIdCollision: NodeIdCollision;
    InvitationRefused: InvitationRefused NotWaiting;
    Stranger: Removed NotAMember;
    WriteTooLarge: TooManyMutations TooMuchRead WriteTooLarge TooManyStamps;
    BadName: BadNodeName BadAddress;
    NotElastickv: UnknownCall;
    Conflict: Conflict;
    KeyLocked: KeyLocked;
    ConditionFailed: ConditionFailed;
    ReadTimestampCompacted: ReadTimestampCompacted VersionsCollected;
    ReadInFuture: ReadInFuture;
    RequestExpired: RequestExpired;
    RequestAhead: RequestAhead;
    BadExpiry: BadExpiry;
    Unauthenticated: Unauthenticated;
    NotPermitted: NotPermitted;
    UnknownUser: UnknownUser;
    UnknownQueue: UnknownQueue;
    KeyNotFound: UnknownEntry;
    BadInput: InvalidEntry;
    RedriveRefused: RedriveRefused;
    UserExists: UserExists;
    BadGrant: BadGrant;
    LastAdministrator: LastAdministrator;
    GateRefused: GateRefused;
    UnknownOperation: UnknownOperation OperationNotRunning;
    KekMismatch: KekMismatch;
    KekUnavailable: KekUnavailable;
    KekUnusable: KekRefused;
    NotCapable: EncryptionNotEnabled PeerNotEncryptionCapable PeerNotEncryptionRegistered;
    DataDirRolledBack: DataDirRolledBack LocalEpochRollback;
    OperationRunning: OperationRunning;
    OperationIdSpent: OperationIdExpired OperationIdUntimed OperationIdAhead OperationIdReused;
    OperationGivenUp: DeadlinePassed;
    NotBootstrapped: NotBootstrapped;
    UnknownKeyId: UnknownKey;
    TooManyKeys: TooManyKeys;
    PlaintextRow: PlaintextRow;
    RowsNotEncrypted: RowsNotEncrypted;
    JobRunning: JobRunning;
    NoSuchJob: UnknownJob;
    JobOver: JobOver;
    UnknownRange: UnknownRange;
    NotAdjacent: NotAdjacent;
    InvalidPlacement: InvalidPlacement BadSplitKey;
    VersionUnsupported: ClusterVersionUnsupported;
    RangeBusy: RangeBusy RangeMoved;
    MoveFailed: MoveFailed;
    RangesUnavailable: GroupUnavailable;
    OtherBuild: BackupFormat;
    BadTarget: BadTarget;
    TargetDenied: TargetDenied;
    TargetMissing: TargetMissing;
    TargetUnavailable: TargetUnavailable;
    BackupIncomplete: BackupIncomplete;
    BackupCutShort: BackupCutShort;
    BackupAltered: BackupAltered;
    BackupOfAnother: BackupOfAnother;
    BackupNotEncrypted: BackupNotEncrypted;
    OutsideWindow: OutsideWindow;
    RestoreRefused: RestoreRefused;
    BackupCancelled: BackupCancelled;
    RecoveryRefused: RecoveryRefused;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reasons_survive_a_round_trip() {
        for reason in RejectionReason::ALL {
            assert_eq!(RejectionReason::parse(reason.name()), Some(*reason));
        }
        assert_eq!(RejectionReason::parse("FromTheFuture"), None);
    }
}
