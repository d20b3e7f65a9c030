//! Events for metrics.

use std::time::Duration;

use crate::preflight::GateCheck;

/// A finished call to a KEK.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct KekCall {
    pub provider: String,
    /// "wrap" or "unwrap".
    pub operation: &'static str,
    /// "ok", "mismatch", "unavailable" (a retry may succeed) or "failed".
    pub outcome: &'static str,
    pub took: Duration,
}

pub trait EncryptionMetrics: Send + Sync + std::fmt::Debug + 'static {
    /// A gate refused an operation. Called once per failed check, even if several members failed that check.
    fn gate_refused(&self, check: GateCheck);

    /// A KEK was asked to wrap or unwrap a key. Also called if the call failed.
    fn kek_called(&self, call: KekCall);
}
