//! Encryption operations of a running cluster: they enable encryption, replace keys and encrypt old rows.
//!
//! ```text
//!   Request ──▶ begin (log entry) ──▶ ┌─ next ─▶ gate ─▶ Proof ─▶ step (log entry) ─┐ ──▶ end, recorded
//!                                     └──────────────────◀──────────────────────────┘
//! ```
//!
//! The next step is always derived from replicated state ([`operations::next_step`]). A new leader therefore continues
//! where the previous leader stopped.
//!
//! A *gate* is the set of preflight checks before a step. The leader requests a report from all members in parallel and
//! evaluates the reports together ([`preflight::judge`]). If the checks pass, the result is a [`preflight::GateProof`].
//! The step cannot be created without this proof. If the checks fail, the result lists everything that blocks the step.
//!
//! Operations propose only to the control group. The leaders of data groups follow its state by themselves, and an
//! operation waits until the members report that they have done so (ADR 50).
//!
//! A *goal*, such as that of `replace-deks` or `erase`, needs several operations. [`KeyDriver`] begins one after the other.
//!
//! Operations access the cluster through two traits: [`ClusterGroups`] for the control group, and [`ClusterMembers`]
//! for its members. This crate knows no wire format and does not use the Raft library.

mod admission;
mod cluster_version;
mod driver;
mod erasure;
pub mod exposure;
mod keks;
mod key_work;
mod member_report;
mod metrics;
pub mod operations;
pub mod policy;
mod ports;
pub mod preflight;
mod registration;
mod rewrite;
#[cfg(test)]
mod tests;

pub use admission::AdmitError;
pub use cluster_version::RaiseVersionError;
pub use driver::{DriverHost, GoalRequest, GoalStep, KeyChangeError, KeyDriver, Wish, save_upkeep};
pub use erasure::{DeletionError, ErasableData, ErasedResource};
pub use keks::{KEK_TIMEOUT, Keks, SharedKeks, UsedKek};
pub use key_work::{KeyWork, Obstacle};
pub use member_report::{
    DiskHeadroom, JobPart, KekProbeResult, MemberCapabilities, MemberKey, MemberReport, MemberRowCount,
    NoAnswer, ReplicaReport,
};
pub use metrics::{EncryptionMetrics, KekCall, KekOperation, KekOutcome};
pub use operations::{
    BegunOperation, DekError, GateError, KekStanding, OperationProgress, OperationRequest,
    OperationRequestError, Operations, OperationsParts, SuppliedError, SuppliedKey, SuppliedProposer,
    SuppliedValues, SuppliedWriter, WaitReason, new_operation_id, rewrapped_at,
};
pub use ports::{CapabilityRequest, ClusterGroups, ClusterMembers, ClusterView, KekProbe, has_placement};
pub use preflight::{
    Gate, GateBlockers, GateCheck, GateFinding, GateProblem, GateVerdict, GroupRanges, JudgedMember,
    Judgement,
};
pub use registration::{RegisterError, RegistrationOutcome, RequestedRegistration};
pub use rewrite::{ClientLatencySource, LocalRewriter, NodeRewrite, RowCount, RowCountError, RowCounter};
