//! Recognizes a request that is sent again.
//!
//! If a write takes effect and its request id is a UUIDv7, its result is stored. This makes the write idempotent.

use elastickv_types::{RequestId, Timestamp};

use super::BatchPlanner;
use crate::command::UnixMillis;
use crate::state::{CommitPosition, WriteRejection};

/// The maximum clock skew between a client and the group. Each request id contains the client's time, and stored
/// results are deleted in the order of these times. A time far in the future would keep a result stored for too long.
const MAX_CLOCK_SKEW_MS: u64 = 2 * 60 * 60 * 1000;

impl BatchPlanner<'_> {
    /// The position at which an earlier attempt of this request was committed. That attempt may be part of
    /// the current entry.
    pub(super) fn commit_position(&self, request: &RequestId) -> Option<CommitPosition> {
        self.committed_requests.get(request).copied().or_else(|| self.data.commit_position(request))
    }
}

/// Checks the time in a request id. The time must be after `horizon`, because results up to `horizon` may
/// have been deleted. The time must also not be too far in the future.
pub fn check_request_age(
    created: UnixMillis,
    horizon: Option<UnixMillis>,
    at: Timestamp,
) -> Result<(), WriteRejection> {
    if let Some(horizon) = horizon.filter(|horizon| created <= *horizon) {
        return Err(WriteRejection::RequestExpired { created, horizon });
    }
    let at = UnixMillis::new(at.unix_ms());
    if created > at.saturating_add(MAX_CLOCK_SKEW_MS) {
        return Err(WriteRejection::RequestAhead { created, at });
    }
    Ok(())
}
