//! Exit statuses. Scripts depend on the numbers, so the meaning of a number must never change.

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ExitStatus {
    /// The command succeeded, or there was nothing to change.
    Done,
    Unexpected,
    /// The command line is invalid, or contains an unknown or ambiguous name.
    Usage,
    /// The request was rejected, and nothing has changed.
    Refused,
    /// The command succeeded with warnings, and `--fail-on warn` was given.
    Warnings,
    /// There is no connection, no leader or no quorum. Nothing was executed.
    NotConnected,
    /// The user is not authenticated or not authorized.
    NotPermitted,
    /// The command succeeded only in part, for example only on some members.
    Partial,
    /// The command stopped waiting. The work continues, or the condition may still become true.
    StillGoing,
    /// A check found a fault in the data.
    FaultFound,
    /// There was nothing to change, and `--detailed-exit-code` was given.
    NothingToDo,
    /// Another operation is running, or the state has changed.
    Conflict,
    /// A key encryption key (KEK) is unavailable or invalid.
    Kms,
    /// The request was sent but not answered, so it may have taken effect.
    OutcomeUnknown,
    /// The operator declined the confirmation.
    Declined,
    /// The key has no value.
    KeyNotFound,
    /// SIGINT arrived before a change was sent.
    Interrupted,
    /// SIGTERM arrived before a change was sent.
    Terminated,
    /// The exit status of the child process of `kv lock`.
    Command(u8),
}

impl ExitStatus {
    pub fn code(self) -> u8 {
        match self {
            Self::Done => 0,
            Self::Unexpected => 1,
            Self::Usage => 2,
            Self::Refused => 3,
            Self::Warnings => 4,
            Self::NotConnected => 5,
            Self::NotPermitted => 6,
            Self::Partial => 7,
            Self::StillGoing => 8,
            Self::FaultFound => 9,
            Self::NothingToDo => 10,
            Self::Conflict => 11,
            Self::Kms => 12,
            Self::OutcomeUnknown => 13,
            Self::Declined => 14,
            Self::KeyNotFound => 15,
            Self::Interrupted => 130,
            Self::Terminated => 143,
            Self::Command(code) => code,
        }
    }
}
