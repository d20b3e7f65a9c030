//! Backups, recovery of lost clusters, and lost sidecars.

mod interrupted;
mod interrupted_resync;
mod invalid;
mod key_changes;
mod lifecycle;
mod recovery;
mod resync;
