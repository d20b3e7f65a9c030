//! Events for metrics.

use std::time::Duration;

use crate::preflight::GateCheck;

/// A finished call to a KEK.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct KekCall {
    pub provider: String,
    pub operation: KekOperation,
    pub outcome: KekOutcome,
    pub took: Duration,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum KekOperation {
    Wrap,
    Unwrap,
}

impl KekOperation {
    pub fn name(self) -> &'static str {
        match self {
            Self::Wrap => "wrap",
            Self::Unwrap => "unwrap",
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum KekOutcome {
    Ok,
    Mismatch,
    /// A retry may succeed.
    Unavailable,
    Failed,
}

impl KekOutcome {
    pub fn name(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Mismatch => "mismatch",
            Self::Unavailable => "unavailable",
            Self::Failed => "failed",
        }
    }
}

pub trait EncryptionMetrics: Send + Sync + std::fmt::Debug + 'static {
    /// Preflight checks refused an operation. Called once per failed check, even if several members failed it.
    fn gate_refused(&self, check: GateCheck);

    /// A KEK was asked to wrap or unwrap a key. Also called if the call failed.
    fn kek_called(&self, call: KekCall);
}
