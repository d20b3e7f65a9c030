//! Full disks, damaged files, interrupted snapshot transfers and hostile callers.

#![allow(
    clippy::disallowed_methods,
    clippy::indexing_slicing,
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "tests use the clock, the file system and the terminal directly"
)]

mod damage;
mod damaged_transfer;
mod deletes;
mod full_disk;
mod full_leader;
mod late_learner;
mod memory_budget;
mod snapshot_transfer;
mod start_on_full_disk;
mod unauthenticated;
