//! The code that the operator sees for each error reason of the server.

use elastickv_types::ErrorReason;

use super::Code;

impl From<ErrorReason> for Code {
    fn from(reason: ErrorReason) -> Self {
        use ErrorReason::*;
        match reason {
            NotLeader | LeaderLost => Code::LeaderMoved,
            NoLeader => Code::NoLeader,
            NoQuorum => Code::NoQuorum,
            OutcomeUnknown => Code::OutcomeUnknown,
            Busy => Code::Busy,
            StorageFull => Code::StorageFull,
            KeyTooLarge => Code::KeyTooLarge,
            ValueTooLarge => Code::ValueTooLarge,
            EmptyKey => Code::EmptyKey,
            ReservedKey => Code::ReservedKey,
            UnknownGroup => Code::UnknownGroup,
            BadLogLevel => Code::BadLogLevel,
            CertificateRefused => Code::CertificateNotInstalled,
            BadPolicy => Code::Usage,
            NotReady | KeyNotUnwrapped => Code::NotReady,
            MembershipConflict | ChangeRefused | MembershipChanged => Code::MembershipConflict,
            ChangeInProgress => Code::ChangeInProgress,
            UnknownMember => Code::UnknownMember,
            NodeNameUsed => Code::NodeNameUsed,
            NotAVoter => Code::NotAVoter,
            AlreadyAMember => Code::AlreadyAMember,
            ForeignCluster => Code::ForeignCluster,
            WrongNode | ForeignStore => Code::WrongNode,
            LastVoter => Code::LastVoter,
            QuorumLoss | DataQuorumLoss => Code::QuorumLoss,
            LaggingLearner => Code::LaggingLearner,
            Unreachable => Code::MemberUnreachable,
            Fault => Code::ServerFault,
            NoCandidate => Code::NoSuccessor,
            TransferTimedOut => Code::HandOverFailed,
            SnapshotFailed => Code::SnapshotFailed,
            NodeIdCollision => Code::NodeIdCollision,
            InvitationRefused | NotWaiting => Code::InvitationRefused,
            Removed | NotAMember => Code::Stranger,
            TooManyMutations | TooMuchRead | WriteTooLarge | TooManyStamps => Code::WriteTooLarge,
            BadNodeName | BadAddress => Code::BadName,
            UnknownCall => Code::NotElastickv,
            Conflict => Code::Conflict,
            KeyLocked => Code::KeyLocked,
            ConditionFailed => Code::ConditionFailed,
            ReadTimestampCompacted | VersionsCollected => Code::ReadTimestampCompacted,
            ReadInFuture => Code::ReadInFuture,
            RequestExpired => Code::RequestExpired,
            RequestAhead => Code::RequestAhead,
            ClockStepRefused => Code::ClockStepRefused,
            BadExpiry => Code::BadExpiry,
            Unauthenticated => Code::Unauthenticated,
            NotPermitted => Code::NotPermitted,
            UnknownUser => Code::UnknownUser,
            UnknownQueue => Code::UnknownQueue,
            UnknownEntry => Code::KeyNotFound,
            InvalidEntry => Code::BadInput,
            ErasureRefused => Code::ErasureRefused,
            RedriveRefused => Code::RedriveRefused,
            UserExists => Code::UserExists,
            UnknownIssuer => Code::UnknownIssuer,
            BadIssuer => Code::BadIssuer,
            IssuerUnreachable => Code::IssuerUnreachable,
            BadGrant => Code::BadGrant,
            LastAdministrator => Code::LastAdministrator,
            LockOut => Code::LockOut,
            BadSecret => Code::BadSecret,
            QuotaExceeded => Code::QuotaExceeded,
            JournalFull => Code::JournalFull,
            NoJournal => Code::NoJournal,
            BadResource => Code::BadResource,
            GateRefused => Code::GateRefused,
            UnknownOperation | OperationNotRunning => Code::UnknownOperation,
            KekMismatch => Code::KekMismatch,
            KekUnavailable => Code::KekUnavailable,
            KekRefused => Code::KekUnusable,
            EncryptionNotEnabled | PeerNotEncryptionCapable | PeerNotEncryptionRegistered => Code::NotCapable,
            DataDirRolledBack | LocalEpochRollback => Code::DataDirRolledBack,
            OperationRunning => Code::OperationRunning,
            OperationIdExpired | OperationIdUntimed | OperationIdAhead | OperationIdReused => {
                Code::OperationIdSpent
            }
            DeadlinePassed => Code::OperationGivenUp,
            NotBootstrapped => Code::NotBootstrapped,
            UnknownKey => Code::UnknownKeyId,
            TooManyKeys => Code::TooManyKeys,
            PlaintextRow => Code::PlaintextRow,
            RowsNotEncrypted => Code::RowsNotEncrypted,
            JobRunning => Code::JobRunning,
            UnknownJob => Code::NoSuchJob,
            JobOver => Code::JobOver,
            UnknownRange => Code::UnknownRange,
            NotAdjacent => Code::NotAdjacent,
            InvalidPlacement | BadSplitKey => Code::InvalidPlacement,
            ClusterVersionUnsupported => Code::VersionUnsupported,
            RangeBusy | RangeMoved => Code::RangeBusy,
            MoveFailed => Code::MoveFailed,
            GroupUnavailable => Code::RangesUnavailable,
            BackupFormat => Code::OtherBuild,
            BadTarget => Code::BadTarget,
            TargetDenied => Code::TargetDenied,
            TargetMissing => Code::TargetMissing,
            TargetUnavailable => Code::TargetUnavailable,
            BackupIncomplete => Code::BackupIncomplete,
            BackupCutShort => Code::BackupCutShort,
            BackupAltered => Code::BackupAltered,
            BackupOfAnother => Code::BackupOfAnother,
            BackupNotEncrypted => Code::BackupNotEncrypted,
            OutsideWindow => Code::OutsideWindow,
            RestoreRefused => Code::RestoreRefused,
            BackupCancelled => Code::BackupCancelled,
            BackupInUse => Code::BackupInUse,
            RecoveryRefused => Code::RecoveryRefused,
            // This program should never receive these reasons. The user sees the server's own message.
            BadRequestId
            | BadConsistency
            | Malformed
            | DamagedChunk
            | SnapshotNeeded
            | LockTooLong
            | ScanTooLarge
            | BadHold
            | MalformedToken
            | BadTransaction
            | WrappedKeyRefused
            | LocalEpochOutOfRange
            | NotControlGroup
            | StepNotOfOperation
            | DeadlineNotReached
            | Refused
            | BootstrappedOtherwise
            | KeyIdUsed
            | KeyStateWrong
            | KeyPurposeWrong
            | CloseIndexWrong
            | NotInKeyFloor
            | FloorHoldsOwnKey
            | RewrapIncomplete
            | RewrapTwice
            | CommitmentWrong
            | CreatedTooLate
            | FloorBeforeCutover
            | CountBroken
            | CatalogChanged
            | TermTooHigh
            | StreamExpired
            | BadKeyId
            | BadKekLabel
            | WriterMismatch => Code::Unexpected,
        }
    }
}
