//! Reports of the `cluster` commands.

mod clock_step;
mod digest;
mod log_level;
mod lost_rows;
mod members;
mod snapshot;
mod status;
mod wait;
mod warnings;

pub use clock_step::ClockStepReport;
pub use digest::{DigestReport, DigestRow};
pub use log_level::{LogLevelReport, LogLevelRow};
pub use lost_rows::LostRowsReport;
pub use members::{
    DrainReport, LeaderTransferReport, MembershipChangeReport, MembershipStep, UndrainReport, UpgradeReport,
};
pub use snapshot::{SnapshotReport, SnapshotRow};
pub use status::{MemberView, StatusReport, build_text, heading, seen_cell};
pub use wait::WaitReport;
pub use warnings::{
    clock_warnings, different_values, health_warnings, last_contact_text, only_copy_text, silent_members,
    status_warnings,
};
