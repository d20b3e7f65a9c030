//! Full disks, damaged files, interrupted snapshot transfers and hostile callers.

mod damage;
mod damaged_transfer;
mod deletes;
mod full_disk;
mod full_leader;
mod large_stores;
mod late_learner;
pub mod log;
mod memory_budget;
mod snapshot_transfer;
mod start_on_full_disk;
mod unauthenticated;
