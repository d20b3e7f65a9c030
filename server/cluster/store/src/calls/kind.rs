//! What a call promises about repetition.
//!
//! If a response is lost, the caller cannot know whether the call took effect. Its [`CallKind`] says whether a retry is
//! safe. Its [`CallOrigin`] tells the procedure whether another attempt may exist.

use std::time::Duration;

use elastickv_txn::Consistency;
use serde::{Deserialize, Serialize};

/// A forwarded [`CallKind::RepeatableWrite`] is repeated only within this time after it was first sent.
pub const REPEAT_WINDOW: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum CallOrigin {
    Local,
    /// Another member has sent the request.
    Forwarded,
    /// An earlier attempt of this procedure call was forwarded, and may still take effect.
    Repeated,
}

/// Which group may execute the request of an adapter (ADR 118).
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum Venue {
    /// The group that serves the home of the request.
    #[default]
    Home,
    /// Like `Home`, but that group may answer with [`StoreError::Referred`](crate::StoreError::Referred).
    HomeOrReferral,
    /// The group that gets the call, although it does not serve the home.
    Guest,
}

/// Decides how long a call may run, and whether it is repeated if its outcome is unknown.
///
/// For the last three kinds, the timeout applies only to the search for a leader. Their execution ends when the
/// procedure returns, the quorum is lost, or the leader changes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum CallKind {
    /// A repeated call has no further effect.
    Read,
    /// Like `Read`, but any replica may answer.
    StaleRead,
    /// Never repeated after an unknown outcome.
    Write,
    LongRead,
    /// A forwarded call is repeated within [`REPEAT_WINDOW`]. So the procedure must deduplicate all calls whose origin is
    /// not [`CallOrigin::Local`]. After an unknown outcome, every failure has the kind [`ErrorKind::OutcomeUnknown`].
    RepeatableWrite,
    /// Like `RepeatableWrite`, but the call may block indefinitely before it writes. So the window does not apply.
    BlockingWrite,
}

impl CallKind {
    pub(crate) fn read(consistency: Consistency) -> Self {
        if consistency == Consistency::Stale { Self::StaleRead } else { Self::Read }
    }

    pub(crate) fn is_read(self) -> bool {
        matches!(self, Self::Read | Self::StaleRead | Self::LongRead)
    }

    pub(super) fn is_long(self) -> bool {
        matches!(self, Self::LongRead | Self::RepeatableWrite | Self::BlockingWrite)
    }
}
