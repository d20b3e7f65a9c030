//! Errors at startup, with instructions for the operator.
//!
//! A repair can delete the data of a member. So these errors suggest a repair only if data is really damaged. They
//! never suggest a repair for a full disk, a resource limit or an I/O error.

use std::io;
use std::path::Path;

use elastickv_consensus::{OpenGroupError, SnapshotError};
use elastickv_engine::EngineError;
use elastickv_fsm::{PerformError, SnapshotFileError, UnsupportedVersion};
use elastickv_kek::{KekError, KekUri};
use elastickv_keyring::{KeyringError, Remedy};
use elastickv_log::LogError;
use elastickv_sys::files::Files;

use crate::config::MissingRequiredSetting;
use crate::exit::{REJOIN, StopReason};

pub const DISK_FULL: &str = "StorageFull";

/// The kind of a problem, which determines the instructions.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Cause {
    DiskFull,
    /// The operating system reported an error.
    System,
    /// The data has an unknown format. A newer release or another program wrote it.
    UnknownFormat,
    /// Only the store is damaged. It can be rebuilt from the log and the last snapshot.
    StoreDamaged,
    /// The log does not fit to the store, or to itself.
    WrongLog,
    /// Acknowledged data is lost.
    DataLost,
    /// The log lacks records, and the files that may have them are missing or unreadable.
    NoOtherCopy,
    /// The log is damaged again before its repair has ended.
    SecondRepair,
    Settings,
}

impl Cause {
    fn remedy(self) -> &'static str {
        match self {
            Cause::DiskFull => "free disk space, then start again",
            Cause::System => {
                "check the disk and the limits for open files and memory, then start again; do not change \
                 the data directory"
            }
            Cause::UnknownFormat => "start the build that wrote it, or remove files that do not belong there",
            Cause::StoreDamaged => {
                "start the build that wrote it; if it is damaged, move the group's directory `state` away, \
                 and the next start rebuilds it from the last snapshot and the log"
            }
            Cause::WrongLog => {
                "if files were copied into this data directory, undo that; otherwise move the group's directory \
                 `log` away, and the next start continues from the store"
            }
            Cause::DataLost => REJOIN,
            Cause::NoOtherCopy => {
                "check the disk, and start the other members; to continue without the lost records, see \
                 \"A node that waits for its files\" in the operator guide"
            }
            Cause::SecondRepair => {
                "check the disk; if the other members have a leader, move the earlier log out of the data directory"
            }
            Cause::Settings => "correct the settings, then start again",
        }
    }
}

fn stop(cause: Cause, name: &'static str, what: impl ToString) -> StopReason {
    let name = if cause == Cause::DiskFull { DISK_FULL } else { name };
    let stop = StopReason::refused(name, what, cause.remedy());
    if cause == Cause::SecondRepair { stop.temporary() } else { stop }
}

impl From<OpenGroupError> for StopReason {
    fn from(error: OpenGroupError) -> Self {
        let (name, cause) = match &error {
            OpenGroupError::Log(log) => ("LogUnusable", cause_of_log(log)),
            OpenGroupError::Store(store) => ("StoreUnusable", cause_of_store(store)),
            OpenGroupError::Keys(_) => ("KeysUnusable", Cause::Settings),
            OpenGroupError::Snapshots(SnapshotError::Snapshot(SnapshotFileError::Unsupported {
                error,
                ..
            })) => {
                return unsupported_version(*error);
            }
            OpenGroupError::Snapshots(snapshots) => ("SnapshotsUnusable", cause_of_snapshots(snapshots)),
            OpenGroupError::Config(_) => ("Settings", Cause::Settings),
            OpenGroupError::LogBehindStore { .. } => ("LogBehindStore", Cause::WrongLog),
            OpenGroupError::StoreBehindLog { .. } => ("StoreBehindLog", Cause::DataLost),
            OpenGroupError::LogContradictsStore { .. } => ("LogContradictsStore", Cause::DataLost),
            OpenGroupError::Raft(_) => ("GroupUnusable", Cause::System),
            OpenGroupError::NoOtherCopy(_) => {
                return stop(Cause::NoOtherCopy, "LogUnusable", error).temporary();
            }
        };
        stop(cause, name, error)
    }
}

pub fn unsupported_version(error: UnsupportedVersion) -> StopReason {
    StopReason::refused("ClusterVersionUnsupported", format!("this build {error}"), error.remedy())
}

pub fn data_dir(dir: &Path, error: &io::Error) -> StopReason {
    StopReason::refused("DataDirUnusable", format!("{}: {error}", dir.display()), "check the file system")
}

pub fn replica_dir(dir: &Path, error: &io::Error) -> StopReason {
    stop(cause_of_io(error.kind()), "ReplicaUnusable", format!("{}: {error}", dir.display()))
}

pub fn store(dir: &Path, error: &EngineError) -> StopReason {
    let what = format!("cannot use the store in {}: {error}", dir.display());
    let stop = stop(cause_of_engine(error), "StoreUnusable", what);
    // The data directory is locked, so an earlier attempt of this process still has the store.
    if matches!(error, EngineError::Locked { .. }) { stop.temporary() } else { stop }
}

pub fn store_dir(dir: &Path, error: &io::Error) -> StopReason {
    let what = format!("cannot replace the store in {}: {error}", dir.display());
    stop(cause_of_io(error.kind()), "StoreUnusable", what)
}

pub fn threads(error: &io::Error) -> StopReason {
    stop(Cause::System, "NoRuntime", format!("cannot start a thread: {error}"))
}

impl From<KeyringError> for StopReason {
    fn from(error: KeyringError) -> Self {
        let name = match &error {
            KeyringError::Io { kind, .. } | KeyringError::LoadMark { kind, .. } if is_full(*kind) => {
                DISK_FULL
            }
            KeyringError::LoadMark { .. } => "LoadMarkUnusable",
            KeyringError::UnsupportedFilesystem { .. } => "UnsupportedFilesystem",
            KeyringError::Damaged { .. } => "SidecarDamaged",
            KeyringError::Version { .. } => "SidecarVersion",
            KeyringError::Foreign { .. } => "SidecarForeign",
            KeyringError::PartsRolledBack { .. } | KeyringError::DataDirRolledBack { .. } => {
                "DataDirRolledBack"
            }
            KeyringError::LocalEpochExhausted { .. } => "LocalEpochExhausted",
            KeyringError::KekMismatch { .. } => "KekMismatch",
            KeyringError::Io { .. }
            | KeyringError::ReadOnlyAfterFailure { .. }
            | KeyringError::Unwritable { .. }
            | KeyringError::EpochBackwards { .. }
            | KeyringError::KeyConflict { .. }
            | KeyringError::OtherCluster { .. }
            | KeyringError::CutoverConflict { .. }
            | KeyringError::NoActiveKey { .. }
            | KeyringError::NotRecorded
            | KeyringError::Lookup(_)
            | KeyringError::Crypto(_) => "SidecarUnusable",
        };
        let remedy = match error.remedy() {
            _ if name == DISK_FULL => Cause::DiskFull.remedy(),
            Remedy::Resync => SIDECAR_LOST,
            Remedy::OtherBuild => "start the build that wrote it, or a newer one",
            Remedy::OwnDirectory => "start this node with its own data directory, or restore its own file",
            Remedy::OtherFilesystem => "put the data directory on a local file system",
            Remedy::Rejoin => REJOIN,
            Remedy::Rotate => {
                "rotate the key on a running member (elastickv-admin encryption rotate-dek), then start this \
                 node again; if no other member is running, start it with --accept-exhausted-epoch, rotate \
                 the key immediately, and remove the flag"
            }
            Remedy::OtherKek => OTHER_KEK,
            Remedy::Disk => Cause::System.remedy(),
            Remedy::Report => Cause::UnknownFormat.remedy(),
        };
        StopReason::refused(name, error, remedy)
    }
}

pub const SIDECAR_LOST: &str = "recreate it: elastickv-admin encryption resync-sidecar --data-dir DIR; if \
                                the cluster is running, add --endpoint HOST:PORT of a member";
pub const OTHER_KEK: &str =
    "pass the KEK of the cluster with --kek, and the previous KEK with --kek-previous";

impl From<MissingRequiredSetting> for StopReason {
    fn from(error: MissingRequiredSetting) -> Self {
        let what = format!("{error}: it is unclear whether this node should use encryption");
        StopReason::refused("EncryptionFlags", what, "set both, or neither")
    }
}

pub fn kek(uri: &KekUri, error: &KekError) -> StopReason {
    let text = format!("cannot load the KEK {uri}: {error}");
    StopReason::refused("KekUnusable", text, "correct the cause, then start again")
}

pub fn not_enabled(evidence: &str) -> StopReason {
    StopReason::refused(
        "EncryptionNotEnabled",
        format!(
            "{evidence}, but this node was started without encryption: it could not read encrypted data, and \
             would store plaintext"
        ),
        "start it with --encryption-enabled and --kek",
    )
}

pub fn sidecar_io(path: &Path, error: &io::Error) -> StopReason {
    stop(cause_of_io(error.kind()), "SidecarUnusable", format!("{}: {error}", path.display()))
}

/// A node waits if the whole directory of the sidecar is missing, because that may be a volume that comes late.
pub fn sidecar_missing(files: &dyn Files, path: &Path, evidence: &str) -> StopReason {
    let text = format!(
        "{} is missing, but {evidence}: only the sidecar contains the epochs that this node has used",
        path.display()
    );
    let stop = StopReason::refused("SidecarMissing", text, SIDECAR_LOST);
    if path.parent().is_some_and(|dir| files.exists(dir).unwrap_or(false)) { stop } else { stop.temporary() }
}

/// The error for a node that belongs to a cluster but has no log. A node creates its log before it joins a cluster, so
/// the log must have been lost.
pub fn log_lost() -> StopReason {
    rolled_back(
        "this node belongs to a cluster, but its log is missing: the entries that it acknowledged are lost",
    )
}

pub fn rolled_back(what: impl ToString) -> StopReason {
    StopReason::refused("DataDirRolledBack", what, REJOIN)
}

fn is_full(kind: io::ErrorKind) -> bool {
    matches!(kind, io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

fn cause_of_io(kind: io::ErrorKind) -> Cause {
    if is_full(kind) { Cause::DiskFull } else { Cause::System }
}

fn cause_of_log(error: &LogError) -> Cause {
    match error {
        LogError::Full { .. } => Cause::DiskFull,
        LogError::Io { kind, .. } => cause_of_io(*kind),
        LogError::Closed | LogError::WriterStopped | LogError::SegmentNumbersExhausted => Cause::System,
        LogError::UnknownFormat { .. } | LogError::UnknownRecord { .. } | LogError::UnknownFile { .. } => {
            Cause::UnknownFormat
        }
        LogError::Damaged { .. } if error.damaged_file().is_none() => Cause::WrongLog,
        LogError::ForeignGroup { .. } => Cause::WrongLog,
        LogError::RepairUnfinished { .. } => Cause::SecondRepair,
        LogError::Damaged { .. }
        | LogError::Outdated { .. }
        | LogError::SegmentMissing { .. }
        | LogError::Gap { .. }
        | LogError::TooLarge { .. }
        | LogError::Purged { .. }
        | LogError::Conflict { .. }
        | LogError::MissingLocation { .. } => Cause::DataLost,
    }
}

fn cause_of_engine(error: &EngineError) -> Cause {
    match error {
        EngineError::Full { .. } => Cause::DiskFull,
        EngineError::Unopenable { .. } => Cause::StoreDamaged,
        EngineError::Fault { .. }
        | EngineError::Unreadable { .. }
        | EngineError::Locked { .. }
        | EngineError::TimedOut { .. }
        | EngineError::Cancelled { .. }
        | EngineError::KeyLength { .. }
        | EngineError::NoKeyspace { .. } => Cause::System,
    }
}

fn cause_of_store(error: &PerformError) -> Cause {
    match error {
        PerformError::Engine(error) => cause_of_engine(error),
        PerformError::Row(_) | PerformError::Record { .. } | PerformError::State(_) => Cause::StoreDamaged,
    }
}

fn cause_of_snapshots(error: &SnapshotError) -> Cause {
    match error {
        SnapshotError::Full { .. } => Cause::DiskFull,
        SnapshotError::Dir { error, .. } => cause_of_io(error.kind()),
        SnapshotError::Engine(error) => cause_of_engine(error),
        SnapshotError::Perform(error) => cause_of_store(error),
        SnapshotError::Snapshot(SnapshotFileError::Io { error, .. }) => cause_of_io(error.kind()),
        SnapshotError::Snapshot(
            SnapshotFileError::HeaderUnknownMagic { .. } | SnapshotFileError::Unsupported { .. },
        ) => Cause::UnknownFormat,
        SnapshotError::Snapshot(SnapshotFileError::Damaged { .. } | SnapshotFileError::OtherGroup { .. }) => {
            Cause::DataLost
        }
        SnapshotError::Row(_) | SnapshotError::DamagedRow { .. } | SnapshotError::NewerKey { .. } => {
            Cause::StoreDamaged
        }
        SnapshotError::Keys(_)
        | SnapshotError::Replaced
        | SnapshotError::Source(_)
        | SnapshotError::Peer(_) => Cause::System,
        SnapshotError::Checksum { .. } | SnapshotError::Gap { .. } | SnapshotError::Nothing => Cause::System,
    }
}

#[cfg(test)]
mod tests {
    use elastickv_log::LogDamage;

    use super::*;

    const ENOSPC: i32 = 28;
    const EMFILE: i32 = 24;
    const EIO: i32 = 5;

    fn system(number: i32) -> io::Error {
        io::Error::from_raw_os_error(number)
    }

    fn log(number: i32) -> OpenGroupError {
        let error = system(number);
        LogError::Io { doing: "opening", path: "00.seg".into(), kind: error.kind(), text: error.to_string() }
            .into()
    }

    fn snapshots(number: i32) -> [OpenGroupError; 2] {
        let file = "00.snapshot".to_owned();
        let dir = "snapshots".to_owned();
        [
            SnapshotError::Snapshot(SnapshotFileError::Io { file, error: system(number) }).into(),
            SnapshotError::Dir { dir, error: system(number) }.into(),
        ]
    }

    /// The operator must never be told to delete intact data.
    #[test]
    fn a_full_disk_and_io_errors_do_not_suggest_to_delete_data() {
        let full = || EngineError::Full { dir: "state".into(), reason: "0 bytes are free".to_owned() };
        let fault = || EngineError::Fault { dir: "state".into(), reason: system(EMFILE).to_string() };
        let keyspace = |error| OpenGroupError::from(PerformError::Engine(error));
        let disk_full =
            [log(ENOSPC), LogError::Full { dir: "log".into(), needed: 1 }.into(), keyspace(full())];
        let broken = [log(EMFILE), log(EIO), keyspace(fault()), OpenGroupError::Raft("EIO".to_owned())];
        for error in disk_full.into_iter().chain(snapshots(ENOSPC)) {
            let stop = StopReason::from(error);
            assert_eq!(stop.name, DISK_FULL, "{stop}");
            assert_eq!(stop.remedy, Cause::DiskFull.remedy(), "{stop}");
        }
        for error in broken.into_iter().chain(snapshots(EMFILE)).chain(snapshots(EIO)) {
            let stop = StopReason::from(error);
            assert_ne!(stop.name, DISK_FULL, "{stop}");
            assert_eq!(stop.remedy, Cause::System.remedy(), "{stop}");
        }
        assert_eq!(store(Path::new("state"), &full()).name, DISK_FULL);
        assert_eq!(store(Path::new("state"), &fault()).remedy, Cause::System.remedy());
        assert!(!Cause::DiskFull.remedy().contains("empty") && !Cause::System.remedy().contains("empty"));
    }

    #[test]
    fn a_log_beyond_repair_requires_a_rejoin_but_a_damaged_store_only_a_rebuild() {
        let damaged = LogError::Damaged { path: "00.seg".into(), offset: 7, reason: LogDamage::Magic };
        let stop = StopReason::from(OpenGroupError::from(damaged));
        assert_eq!((stop.name, stop.remedy.as_str()), ("LogUnusable", Cause::DataLost.remedy()));
        assert!(stop.remedy.starts_with("keep this data directory"));
        let record = PerformError::Record { record: "applied", reason: "too short".to_owned() };
        let stop = StopReason::from(OpenGroupError::from(record));
        assert_eq!((stop.name, stop.remedy.as_str()), ("StoreUnusable", Cause::StoreDamaged.remedy()));
        let newer = LogError::UnknownFormat { path: "00.seg".into(), found: 9 };
        assert_eq!(StopReason::from(OpenGroupError::from(newer)).remedy, Cause::UnknownFormat.remedy());
    }
}
