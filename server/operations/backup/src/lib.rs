//! Creates, schedules and restores the backups of a running cluster (ADR 84).
//!
//! The leader of the control group directs all work, and records it in the replicated [`BackupState`]. The leader of
//! each group reads and writes the objects of its own keys. The crate `repository` defines these objects.
//!
//! A backup is consistent because all groups read at one timestamp, which MVCC keeps readable while clients write. A
//! *full copy* has the values at that timestamp. Each *increment* has all versions since the previous one, so a restore
//! can choose any point in time.
//!
//! Any leader can change at any time. Each step is therefore idempotent, and the next leader repeats it.

mod access;
mod cluster_rows;
mod copy;
mod export;
mod following;
mod formats;
mod increment;
mod jobs;
mod recovery;
mod recovery_keys;
mod restore;
mod retention;
mod retry;
mod rewrap;
mod schedule;
mod search;
mod service;
mod settings;
mod state;
mod target;
mod unfinished;

use std::sync::Arc;

pub use formats::{ContainerKind, RowFormats};
pub use jobs::{Activity, JobOutcome, JobStatus};
pub use recovery::RecoveryBackup;
pub use restore::{RestoreRequest, RestoreScope};
pub use rewrap::RewrappedBackups;
pub use search::{BackupFinding, WantedRows};
pub use service::{BackupParts, Backups};
pub use settings::{BackupSettings, ControlSettings};
pub use state::{BackupState, KeyChanges, KnownBackup, RestoreOutcome, Schedule};
pub use target::{BackupTarget, JobId};

impl Backups {
    /// Registers the procedures of this crate, and starts its tasks. Every node must call this.
    pub fn start(parts: BackupParts) -> Arc<Self> {
        let backups = Arc::new(Self::new(parts));
        let store = backups.store();
        let control = backups.store().groups().control().handle();
        store.register(backups.jobs.clone());
        store.register(Arc::new(access::ProbeBackup(backups.clone())));
        cluster_rows::register(&backups);
        export::register(&backups);
        recovery::register(&backups);
        restore::register(&backups);
        let scheduler = backups.clone();
        let verifier = backups.clone();
        let restorer = backups.clone();
        control.while_leading("scheduled backups", move || scheduler.clone().follow_schedule());
        control.while_leading("restore", move || restorer.clone().run_restores());
        control.while_leading("backup retention", move || verifier.clone().verify_and_expire());
        store.supervisor().start("restore downloads", backups.clone().discard_unused_downloads());
        backups
    }
}
