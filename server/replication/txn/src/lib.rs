//! Timestamps, batching of writes, reads and transactions on top of one Raft group.
//!
//! This crate does not depend on the gRPC messages or on the Raft library.

mod ceiling;
mod clock;
mod conditions;
mod coordinator;
mod digest;
mod gc_scheduler;
mod holds;
mod large_keys;
mod limits;
mod lock_cleanup;
mod lock_waits;
mod memory;
mod proposer;
mod read_pool;
mod reads;
mod steps;
mod timestamp_oracle;
mod watermark;
mod write;
mod write_queue;

pub use elastickv_fsm::CommittedWrite;

pub use clock::{HybridClock, MAX_SMALL_CORRECTION_MS, TimestampRange};
pub use coordinator::{
    Coordinator, CoordinatorParts, DeleteRangeResult, RangeScan, ReadOutput, RunningTransaction, ScanPage,
    TransactionStatus, ValidatedPart, below_prepared,
};
pub use digest::{DigestPosition, ReplicaDigest};
pub use gc_scheduler::GcStats;
pub use holds::{HoldId, HoldStats, MAX_LEASE};
pub use large_keys::LargeKeys;
pub use limits::{LimitError, Limits};
pub use lock_waits::LockWaits;
pub use memory::{
    MEMORY_UNIT_BYTES, MemoryAccount, MemoryBudget, MemoryCharge, MemoryExhausted, MemoryStatistics,
};
pub use proposer::AdmissionCheck;
pub use read_pool::ReadPool;
pub use reads::{Consistency, ReadAt, ReadFailure, ReadPoint, TimestampedView};
pub use steps::TransactionStepError;
pub use write::{AdmissionError, DiskUse, ExpectedKeyState, KeyCondition, WriteError, WriteRequest};
