//! Settings of a group.

use std::sync::Arc;
use std::time::Duration;

use elastickv_fsm::PlanningRules;
use elastickv_sys::latency::Stopwatch;
use elastickv_types::millis;
use openraft::SnapshotPolicy;

/// Settings of one group on one node.
#[derive(Clone, Debug)]
pub struct GroupConfig {
    pub heartbeat: Duration,
    /// The base timeout for elections. If the leader fails, the group elects a new leader within twice this time.
    pub election_timeout: Duration,
    /// After a majority has answered the leader, the leader serves reads for this long without asking again. Zero makes
    /// every read ask. A fifth of the election timeout is the upper limit.
    pub read_lease: Duration,
    /// A snapshot is built after this many applied entries. With `None`, snapshots are built only on request.
    pub snapshot_entries: Option<u64>,
    /// A snapshot is also built when the new entries reach this size in bytes, and a tenth of the size of the store.
    pub snapshot_bytes: u64,
    /// The snapshots of a smaller store contain its rows, so that the node can rebuild the store by itself.
    pub snapshot_copy_limit: u64,
    /// How many old entries stay in the log after a snapshot, so that slow followers can catch up. Their total size has
    /// the same limit as that of the new entries.
    pub keep_log_entries: u64,
    /// Time limit for applying entries. If the limit is exceeded, the node stops with a fault. Reported waits, such as
    /// a wait for disk space, do not count towards the limit.
    pub apply_deadline: Duration,
    /// Disk space that must stay free when a snapshot is built or received.
    pub storage_reserve: u64,
    pub log: elastickv_log::LogOptions,
    /// Measures how long it takes to apply entries.
    pub stopwatch: Stopwatch,
    /// Safety rules of the state machine. Only tests disable a rule.
    pub rules: PlanningRules,
}

impl Default for GroupConfig {
    fn default() -> Self {
        Self {
            heartbeat: Duration::from_millis(150),
            election_timeout: Duration::from_secs(1),
            read_lease: Duration::from_millis(200),
            snapshot_entries: Some(500_000),
            snapshot_bytes: 256 << 20,
            snapshot_copy_limit: 64 << 20,
            keep_log_entries: 50_000,
            apply_deadline: Duration::from_secs(30),
            storage_reserve: 256 << 20,
            // The Raft library treats an error of the log as a disk failure. So on a full disk, the log must wait for
            // free space instead of returning an error.
            log: elastickv_log::LogOptions { wait_when_full: true, ..elastickv_log::LogOptions::default() },
            stopwatch: Stopwatch::disabled(),
            rules: PlanningRules::default(),
        }
    }
}

/// The maximum number of entries in one replication message. A small number is enough, because one entry contains a
/// batch of writes.
const ENTRIES_PER_MESSAGE: u64 = 1024;
/// The capacity of the channel to the state machine. If the state machine waits and the channel fills up, votes and
/// appends are blocked too. So the channel is large.
const STATE_MACHINE_CHANNEL: u64 = 65_536;

impl GroupConfig {
    /// How long followers refuse to vote after the last message of their leader, and after a restart. After a leader
    /// has lost its quorum, it continues to accept proposals for the same duration.
    pub(crate) fn lease(&self) -> Duration {
        self.election_timeout * 4 / 5
    }

    /// The read lease ends before any member can vote, even if the clock of that member runs four times as fast.
    pub(crate) fn safe_read_lease(&self) -> Duration {
        self.read_lease.min(self.lease() / 4)
    }

    /// How long a candidate waits for the votes of other members, after it has learned of a second candidate.
    pub(crate) fn split_vote_delay(&self) -> Duration {
        self.election_timeout * 3 / 20
    }

    pub fn longest_election_timeout(&self) -> Duration {
        self.election_timeout * 2
    }

    pub(crate) fn to_raft(&self) -> Result<Arc<openraft::Config>, String> {
        // After the loss of a leader, the Raft library waits twice: for `election_timeout_max` (the lease), and then
        // for a random time. Each wait takes at most 80% of our election timeout, so the total is at most 160%. A new
        // leader must be elected within 200%, which leaves 40% for voting.
        let max_timeout = millis(self.lease());
        let min_timeout = millis(self.lease() / 2);
        let config = openraft::Config {
            heartbeat_interval: millis(self.heartbeat),
            election_timeout_min: min_timeout,
            election_timeout_max: max_timeout,
            install_snapshot_timeout: 24 * 3600 * 1000,
            max_payload_entries: ENTRIES_PER_MESSAGE,
            // This crate triggers snapshots and purges itself, because only this crate knows what the store has
            // persisted.
            snapshot_policy: SnapshotPolicy::Never,
            max_in_snapshot_log_to_keep: u64::MAX,
            replication_lag_threshold: u64::MAX,
            state_machine_channel_size: Some(STATE_MACHINE_CHANNEL),
            // A leader that can send but not receive would keep the others from voting. So a leader without a quorum
            // pauses for this long between its attempts.
            quorum_loss_probe_interval: Some(millis(self.longest_election_timeout())),
            enable_pre_vote: Some(true),
            enable_local_lease_read: Some(true),
            // Otherwise, a restarted leader would start an election without a pre-vote, even if it is not electable.
            enable_leader_restore: Some(false),
            backoff: Some("50ms 100ms 200ms ..1000ms".to_owned()),
            ..openraft::Config::default()
        };
        config.validate().map(Arc::new).map_err(|error| error.to_string())
    }
}
