//! Requests for operations.

use std::time::Duration;

use elastickv_consensus::ProposeError;
use elastickv_fsm::{ActorName, OperationKind, ReasonText, Rejection};
use elastickv_sys::random::Random;
use elastickv_types::{FullNodeId, KeyId, LocalEpoch, OperationId, Purpose, WrappedKey};

pub const DEFAULT_TIME_LIMIT: Duration = Duration::from_mins(1);
/// The highest time limit that a request may set. It is capped because an operation blocks all others.
pub const MAX_TIME_LIMIT: Duration = Duration::from_hours(1);

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct OperationRequest {
    pub operation: OperationId,
    pub actor: ActorName,
    pub reason: ReasonText,
    pub kind: OperationKind,
    /// The purpose of the key to rotate. `None` for other operations.
    pub purpose: Option<Purpose>,
    pub limit: Option<Duration>,
    pub supplied: SuppliedValues,
}

/// Older clients choose keys and writers themselves. The leader validates these values, and generates missing ones.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct SuppliedValues {
    pub storage: SuppliedKey,
    pub raft: SuppliedKey,
    pub writers: Vec<SuppliedWriter>,
    /// The node on whose behalf the client sends the request.
    pub proposer: Option<SuppliedProposer>,
    pub retires: Option<KeyId>,
}

impl SuppliedValues {
    pub fn key(&self, purpose: Purpose) -> &SuppliedKey {
        match purpose {
            Purpose::Storage => &self.storage,
            Purpose::Raft => &self.raft,
        }
    }

    pub fn has_keys(&self) -> bool {
        [&self.storage, &self.raft].into_iter().any(|key| key.id.is_some() || key.wrapped.is_some())
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct SuppliedKey {
    pub id: Option<KeyId>,
    pub wrapped: Option<WrappedKey>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SuppliedWriter {
    pub node: FullNodeId,
    pub epoch: LocalEpoch,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SuppliedProposer {
    pub node: FullNodeId,
    pub epoch: Option<LocalEpoch>,
}

/// Why an operation did not begin, or a job did not change.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum OperationRequestError {
    #[error(transparent)]
    Propose(#[from] ProposeError),
    #[error(transparent)]
    Rejected(#[from] Rejection),
}

/// Returns a new UUIDv7, which contains the current time.
pub fn new_operation_id(unix_ms: u64, random: &dyn Random) -> OperationId {
    let mut raw = random.bytes16();
    let [_, _, ms @ ..] = unix_ms.to_be_bytes();
    for (byte, time_byte) in raw.iter_mut().zip(ms) {
        *byte = time_byte;
    }
    let [_, _, _, _, _, _, version, _, variant, ..] = &mut raw;
    *version = 0x70 | (*version & 0x0f);
    *variant = 0x80 | (*variant & 0x3f);
    OperationId::from_bytes(raw)
}

#[cfg(test)]
mod tests {
    use elastickv_fsm::{UnixMillis, operation_created_at};
    use elastickv_test_support::random::SeededRandom;

    use super::*;

    #[test]
    fn an_operation_id_contains_its_time_and_is_unique() {
        let random = SeededRandom::shared(3);
        let draw = || new_operation_id(1_700_000_000_123, &*random);
        let (one, other) = (draw(), draw());
        assert_eq!(operation_created_at(&one), Some(UnixMillis::new(1_700_000_000_123)));
        assert_ne!(one, other);
    }
}
