//! Rewrite jobs. A job encrypts old rows with the active key and erases the old copies of these rows.
//!
//! ```text
//!   StartRewrite (log entry) ──▶ each member:  count ─▶ rows ─▶ locks ─▶ erase ─▶ done, recorded locally
//!   the leader, once every member is done:  Finish (log entry)
//! ```
//!
//! Each member determines its next step from the replicated job and from its own stored progress. So the job continues
//! after a restart. A member that joins or receives a snapshot starts from the beginning, even if the job has finished.
//! After the last row is encrypted, some files still contain old copies of the rows. The job also erases these files
//! ([`local::erasing`]).
//!
//! Most rows are encrypted during compaction, which also erases their old copies ([`local::compaction`]). The remaining
//! rows are encrypted in small steps. Very long jobs use only small steps.
//!
//! Each replica of a member does this work separately. Together, they stay within the configured rate. The job slows
//! down if client latency rises ([`throttle`]).

mod job;
mod local;
mod row_count;
mod throttle;

pub use local::{LocalRewriter, NodeRewrite};
pub use row_count::{RowCount, RowCountError, RowCounter};
pub use throttle::ClientLatencySource;
