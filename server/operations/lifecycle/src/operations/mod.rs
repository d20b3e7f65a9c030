//! Encryption operations. Only one runs at a time in a cluster, and each takes effect only once.

pub(crate) mod activation;
mod begin;
pub(crate) mod data_groups;
mod driver;
mod fanout;
pub(crate) mod key_usage;
mod keys;
mod next_step;
mod previous_kek;
mod progress;
mod recent;
mod request;
mod steps;
mod validate;

pub use begin::BegunOperation;
pub use driver::{GateError, Operations, OperationsParts};
pub use keys::DekError;
pub use next_step::{NextStep, next_step};
pub use previous_kek::{KekStanding, rewrapped_at};
pub use progress::{OperationProgress, WaitReason};
pub use request::{
    OperationRequest, OperationRequestError, SuppliedKey, SuppliedProposer, SuppliedValues, SuppliedWriter,
    new_operation_id,
};
pub use validate::SuppliedError;

/// The maximum number of attempts to propose a command. It is retried if it had no effect, or if its outcome is
/// unknown.
pub(crate) const MAX_ATTEMPTS: usize = 10;
