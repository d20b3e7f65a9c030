//! The report that a member sends to the leader for the preflight checks. The leader evaluates the report.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use elastickv_consensus::{FileCounts, Member};
use elastickv_fsm::{Fingerprint, SupportedVersions};
use elastickv_mvcc::rewrite::RowAmount;
use elastickv_types::{
    ClusterId, GroupId, KekLabel, KeyId, LoadToken, LocalEpoch, LogIndex, NodeName, OperationId, Purpose,
    StoreId,
};

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MemberCapabilities {
    pub name: NodeName,
    pub store: StoreId,
    pub cluster: Option<ClusterId>,
    pub build: String,
    pub versions: SupportedVersions,
    /// The node was started with encryption.
    pub encryption: bool,
    pub kek: Option<KekLabel>,
    pub probe: KekProbeResult,
    pub control_index: Option<LogIndex>,
    /// The control index that is in effect for the encryption on the node.
    pub key_version: LogIndex,
    pub fingerprint: Fingerprint,
    /// The load token: a random number that identifies the running process. Registering a writer requires it.
    pub load: Option<LoadToken>,
    pub keys: Vec<MemberKey>,
    pub unix_ms: u64,
    pub disk: DiskHeadroom,
    pub syncs_directories: bool,
    pub sidecar: bool,
    /// The progress of all replicas in the current or last rewrite job.
    pub rewrite: Option<JobPart>,
    pub control: ReplicaReport,
    /// The running replicas of data groups.
    pub data: Vec<ReplicaReport>,
    /// Directories of replicas that are not running. Their content is unknown.
    pub closed_replicas: Vec<String>,
}

/// The state of one replica. Indexes belong to the log of its group. *Key versions* belong to the control group.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ReplicaReport {
    pub group: GroupId,
    pub applied: LogIndex,
    pub first_log: LogIndex,
    /// The last log index that the current snapshot contains.
    pub snapshot: Option<LogIndex>,
    pub cutover: Option<LogIndex>,
    /// The raft keys that the group no longer accepts, as far as this replica knows.
    pub floor: BTreeSet<KeyId>,
    pub rewrite: Option<JobPart>,
    /// The result of the last row count. `None` if a snapshot has replaced the rows after that count.
    pub counted: Option<MemberRowCount>,
    /// The result of the last count of files.
    pub files: Option<FileCounts>,
    /// The number of open reads that were already open when the last row count ended.
    pub older_reads: u64,
    /// For each raft key, the index of the last applied entry that is encrypted with this key.
    pub last_encrypted: BTreeMap<KeyId, LogIndex>,
    /// Files that may contain old rows or keys: old copies of data, and the remains of interrupted transfers.
    pub leftovers: Vec<String>,
    /// Control group only: the index of the oldest snapshot that is being built or sent.
    pub building: Option<LogIndex>,
    /// Data groups only: the replica has no entries and no rows yet.
    pub is_empty: bool,
    /// Data groups only: the lowest key version of all snapshots, including unfinished ones.
    pub snapshot_key_version: Option<LogIndex>,
    /// Data groups only: no row uses a key that was closed up to this key version.
    pub rows_key_version: LogIndex,
}

/// The number of rows on a member, grouped by the key that encrypts the rows.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct MemberRowCount {
    /// The index of the control group when the count began. For a data group, it is a key version.
    pub begun: LogIndex,
    pub keys: BTreeMap<KeyId, u64>,
    /// Rows whose key cannot be determined.
    pub malformed: u64,
}

impl MemberCapabilities {
    /// All running replicas, with the control group first.
    pub fn replicas(&self) -> impl Iterator<Item = &ReplicaReport> {
        std::iter::once(&self.control).chain(&self.data)
    }

    pub fn key(&self, key: KeyId) -> Option<&MemberKey> {
        self.keys.iter().find(|held| held.key == key)
    }

    pub fn has_unwrapped(&self, key: KeyId) -> bool {
        self.key(key).is_some_and(|held| held.unwrapped)
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MemberKey {
    pub key: KeyId,
    pub purpose: Purpose,
    pub unwrapped: bool,
    pub epoch: LocalEpoch,
    /// How many times the process has encrypted with the key in this epoch.
    pub encryptions: u64,
    /// The node currently encrypts with this key.
    pub encrypting_key: bool,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum KekProbeResult {
    /// The leader sent no probe (a wrapped test key).
    NotAsked,
    Unwrapped,
    /// Only the previous KEK unwrapped the probe.
    UnwrappedByPrevious,
    Mismatch,
    /// The KEK cannot be reached at the moment.
    Unavailable(String),
    /// The KEK fails until an operator acts, for example because a permission is missing.
    Refused(String),
    NoKek,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DiskHeadroom {
    pub free: u64,
    /// Writes are rejected if the free space is below this value.
    pub reserve: u64,
}

/// A member's share of a rewrite job.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct JobPart {
    pub job: OperationId,
    pub activity: String,
    /// The member has rewritten all rows that it currently stores.
    pub done: bool,
    /// The log contains no plaintext user entries.
    pub log_encrypted: bool,
    /// The key with which the job encrypts the rows. `None` until the work has begun.
    pub under: Option<KeyId>,
    pub total: RowAmount,
    pub finished: RowAmount,
    /// The number of rows that cannot be decrypted. The job does not change these rows.
    pub undecryptable: u64,
    pub counted: u64,
    pub speed: u64,
    /// Why the work is waiting. The tuple has the name of the reason, its description, and a start time in Unix ms.
    pub waiting: Option<(String, String, u64)>,
}

impl JobPart {
    /// Adds the share of a data group to the share of its member.
    pub fn add(&mut self, group: GroupId, other: &JobPart) {
        if self.done && !other.done {
            self.activity.clone_from(&other.activity);
        }
        self.done &= other.done && other.job == self.job && other.under == self.under;
        self.log_encrypted &= other.log_encrypted;
        self.total.add(other.total);
        self.finished.add(other.finished);
        self.undecryptable += other.undecryptable;
        self.counted += other.counted;
        // The replicas measure their speed together.
        self.speed = self.speed.max(other.speed);
        if let (None, Some((name, text, since_ms))) = (&self.waiting, &other.waiting) {
            self.waiting = Some((name.clone(), format!("group {group}: {text}"), *since_ms));
        }
    }
}

/// Why a member did not answer.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{0}")]
pub struct NoAnswer(pub String);

/// The answer of a member, or the reason why the member did not answer.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MemberReport {
    pub member: Member,
    /// The estimated time of the answer, according to the clock of the node that asked.
    pub asked_ms: u64,
    pub took: Duration,
    pub answer: Result<MemberCapabilities, NoAnswer>,
}
