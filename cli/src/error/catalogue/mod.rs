//! The error catalogue: the codes of all errors and warnings, with their texts.
//!
//! Codes are permanent, because scripts and runbooks use them. The first two digits of a code give its subject. Each
//! subject has its own module.
//!
//! The compiler checks that every code has exactly one entry in its module. The entries provide the texts for error
//! messages, JSON output, `explain` and the table in docs/cli.md.

mod backups;
mod command_line;
mod connecting;
mod data_keys;
mod directories;
mod findings;
mod jobs;
mod permission;
mod ranges;
mod refusals;
mod sidecars;
mod values;
mod wrapping_keys;

use super::CatalogueEntry;

/// Defines the entries of a subject. Each entry starts with the name of the code, its number and its exit status.
macro_rules! entries {
    ($($name:ident $number:literal $exit:ident {
        title: $title:literal,
        state: $state:literal,
        hint: $hint:literal,
        story: $story:literal $(,)?
    })+) => {
        $(
            #[expect(non_upper_case_globals, reason = "it has the name of its code")]
            pub(super) const $name: $crate::error::CatalogueEntry = $crate::error::CatalogueEntry {
                number: $number,
                name: stringify!($name),
                exit: $crate::error::ExitStatus::$exit,
                title: $title,
                state: $state,
                hint: $hint,
                story: $story,
            };
        )+
    };
}
use entries;

macro_rules! codes {
    ($($subject:ident { $($name:ident)+ })+) => {
        /// A stable error code, written `EK-1003`.
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
        pub enum Code {
            $($($name,)+)+
        }

        impl Code {
            pub const ALL: &'static [Code] = &[$($(Code::$name,)+)+];

            pub fn entry(self) -> &'static CatalogueEntry {
                match self {
                    $($(Code::$name => &$subject::$name,)+)+
                }
            }
        }
    };
}

// The codes must be sorted by number.
codes! {
    command_line {
        Usage UnknownMember AmbiguousMember BadInput UnknownCode ConfirmationNeeded Declined Interrupted
        Terminated BadName LocalFile BadContextFile UnknownContext ContextExists ContextFileBusy
        ProtectedContext UnknownKind BadLogLevel BadSettingsFile SettingsDiffer SettingsChanged Unexpected
    }
    connecting {
        CannotConnect NoLeader NoQuorum NotReady NotElastickv NoAnswer OutcomeUnknown Busy LeaderMoved
        MemberUnreachable Partial ServerFault TlsFailed NoCommit CertificateNotInstalled
    }
    permission {
        Unauthenticated NotPermitted BadCredentials CredentialExists UnknownUser UserExists BadGrant LastAdministrator
        NotGranted UsersUnprotected QuotaExceeded BadResource
        UnknownIssuer BadIssuer IssuerUnreachable TokenCommandFailed CredentialEnds
        JournalFull NoJournal BadSecret LockOut
    }
    refusals {
        GateRefused GateWarns MemberSilent ForeignCluster WrongNode NodeNameUsed NotAVoter AlreadyAMember
        LastVoter LaggingLearner MembershipConflict ChangeInProgress ClusterMismatch StorageFull NoSuccessor
        MemberNotReady MemberLagging DiskLow MixedBuilds TwoLeaders Stranger MembershipPending EndpointSilent
        NodeIdCollision InvitationRefused HandOverFailed PinnedOtherwise QuorumLoss VersionUnsupported
        SlowWrites
        OperationRunning OperationGivenUp OperationIdSpent UnknownOperation NotBootstrapped NotCapable NoWayBack
    }
    data_keys {
        UnknownKeyId AmbiguousKeyId EpochNearlyExhausted KeyNotUnwrapped TooManyKeys NonceBudgetLow KeyOld
        PlaintextRow RowsUndecryptable ClearRowsFound BudgetEnds
    }
    sidecars {
        SidecarBehind SidecarMissing DataDirRolledBack StateDiffers OwnStateUnreadable SidecarUnfit OtherBuild
    }
    wrapping_keys {
        KekUnusable KekUnavailable BadKekUri KekFileExists KekInEnvironment KekMismatch KeksDiffer
        PreviousKekNeeded Exposed KekSettingsRefused NoNewKek OldKekNeeded
    }
    jobs {
        WaitEnded SnapshotFailed OperationGoesOn JobGoesOn NoSuchJob JobRunning JobOver RowsNotEncrypted
        LogStillClear ErasureRefused
    }
    directories {
        DataDirInUse NoDataDir NotAFile OtherUser DirectoryNotEmpty StoreUnfit LogUnfit SetAside
    }
    values {
        KeyTooLarge ValueTooLarge EmptyKey ReservedKey UnknownGroup KeyNotFound ScanLimited Conflict ConditionFailed
        ReadTimestampCompacted ReadInFuture RequestExpired WriteTooLarge BadExpiry BadScript BadExport
        ExportThere ExportCutShort ImportUnfinished RequestAhead KeyLocked WrittenInPart LockBusy LockLost
        TargetNotEmpty UnknownQueue RedriveRefused RedriveUnfinished
    }
    findings {
        DigestsDiffer LeakFound BadCanaries StageFailed SeriousFinding ClocksApart CertificateEnds JobStands
        OperationStands NoSpareVoter NotAllEncrypted NotLookedAt FilesRejected ClusterTimeWrong WorkerFailing
        RowsLost FilesDamaged ClockStepRefused LogLinesLost JournalAltered ReadsFail OnlyCopyKept
    }
    ranges {
        UnknownRange NotAdjacent InvalidPlacement RangeBusy MoveFailed MovesGoOn
        RangesUnavailable RangesUnderReplicated ReplicaBroken PlacementStands LinkCut
    }
    backups {
        BadTarget TargetDenied TargetMissing TargetUnavailable BackupIncomplete BackupCutShort BackupAltered
        BackupOfAnother BackupNotEncrypted OutsideWindow RestoreRefused BackupCancelled RestoreGoesOn BackupFailing
        BackupOld RecoveryRefused BackupUnverified BackupInUse DrillInconclusive RetentionPaused NoBackups
    }
}
