//! Calls to the database, as the client observed them.

use std::fmt;

/// Nanoseconds since the start of the run. All clients use the same clock.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct ElapsedNanos(pub u64);

impl fmt::Display for ElapsedNanos {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{:06} s", self.0 / 1_000_000_000, self.0 / 1_000 % 1_000_000)
    }
}

/// What the client knows about the effect of its call.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CommitOutcome {
    /// The call took effect between `begun` and `ended`.
    Committed,
    /// The call had no effect, and will have no effect later.
    Aborted,
    /// The call may have taken effect, may take effect later, or may never take effect.
    Unknown,
}

impl fmt::Display for CommitOutcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            CommitOutcome::Committed => "committed",
            CommitOutcome::Aborted => "aborted",
            CommitOutcome::Unknown => "of unknown outcome",
        })
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ClientCall {
    pub client: u32,
    pub begun: ElapsedNanos,
    pub ended: ElapsedNanos,
    pub outcome: CommitOutcome,
}

impl ClientCall {
    /// A committed call. The times are in nanoseconds.
    pub fn committed(client: u32, begun: u64, ended: u64) -> Self {
        Self {
            client,
            begun: ElapsedNanos(begun),
            ended: ElapsedNanos(ended),
            outcome: CommitOutcome::Committed,
        }
    }

    /// For a committed call, the time by which it has certainly taken effect. `None` for other calls.
    pub fn effective_by(&self) -> Option<ElapsedNanos> {
        (self.outcome == CommitOutcome::Committed).then_some(self.ended)
    }

    /// Whether this call took effect before the other one began.
    pub fn precedes(&self, other: &ClientCall) -> bool {
        self.effective_by().is_some_and(|end| end < other.begun)
    }
}

impl fmt::Display for ClientCall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "client {}, {} to {}, {}", self.client, self.begun, self.ended, self.outcome)
    }
}
