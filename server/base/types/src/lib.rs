//! The domain's basic types.
//!
//! Ids, indexes, terms and timestamps each have their own type. So the compiler reports an error if they are mixed up.
//! Invalid values, such as a zero id, cannot be constructed. This crate has no access to files, network or clock.

mod clock_step;
mod error_reason;
mod ids;
pub mod key_spaces;
mod keys;
mod names;
mod raft;
mod rate;
pub mod size;
mod span;
mod time;

pub use clock_step::{ClockStep, ClockStepOutcome};
pub use error_reason::ErrorReason;
pub use ids::{
    ClusterId, FullNodeId, GroupId, MoveId, OperationId, RangeId, ReplicaId, RequestId, ShortNodeId, StoreId,
    TransactionId,
};
pub use keys::{
    Commitment, KekLabel, KeyId, LoadToken, LocalEpoch, LocalEpochOutOfRange, Purpose, WrappedKey,
};
pub use names::{ClusterName, NameError, NodeName, PeerAddress};
pub use raft::{LogId, LogIndex, Term};
pub use rate::ByteRate;
pub use span::{KeySpan, Span, SpanSet};
pub use time::{Timestamp, duration_text, millis};
