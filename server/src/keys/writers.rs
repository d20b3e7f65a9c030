//! Registers this node as a writer. The cluster keeps a registry of writers: the nodes that may encrypt with each key.
//!
//! ```text
//! start ── a leader answers ──▶ accepted ──▶ the group runs
//!     │                    └──▶ rejected ──▶ the start fails
//!     └─ no leader ───────────▶ the group runs ── a leader is elected ──▶ accepted, or the node stops
//! ```
//!
//! Each nonce contains an epoch (a restart counter). A node that starts from an old copy of its data directory would
//! reuse epochs, and therefore nonces. The registry detects this reuse. So if there is a leader, the node registers
//! before its Raft group runs. If the whole cluster is starting, there is no leader yet. The node then registers later,
//! so that the nodes do not wait for each other.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use elastickv_consensus::GroupHandle;
use elastickv_fsm::{ControlState, EncryptionWriter, Rejection, WriterRegistryRow};
use elastickv_keyring::{Keystore, WriterRegistration};
use elastickv_lifecycle::RequestedRegistration;
use elastickv_sys::failpoint;
use elastickv_types::{FullNodeId, LogId};
use parking_lot::Mutex;
use tokio::sync::watch;

use super::peers::KeyPeers;
use crate::exit::{REJOIN, ServerExitCode, StopReason};
use crate::peers::RegistrationResult;

/// How long a starting node waits for a leader.
const STARTUP_TIMEOUT: Duration = Duration::from_millis(500);
/// The delay between requests of a starting node.
const STARTUP_RETRY_DELAY: Duration = Duration::from_millis(50);
/// The delay between requests of a running node while there is no leader.
const RETRY_DELAY: Duration = Duration::from_millis(200);

#[derive(Debug)]
pub struct WriterRegistrar {
    store: Arc<Keystore>,
    key_peers: Arc<KeyPeers>,
    /// Registrations that a leader has accepted, but that this node may not have applied yet.
    accepted: Mutex<Vec<WriterRegistration>>,
    refused: watch::Sender<Option<StopReason>>,
}

impl WriterRegistrar {
    pub fn new(store: Arc<Keystore>, key_peers: Arc<KeyPeers>) -> Arc<Self> {
        Arc::new(Self { store, key_peers, accepted: Mutex::default(), refused: watch::Sender::default() })
    }

    /// Registers this node before its group runs, if there is a leader.
    ///
    /// If the store was lost, the node must rebuild it and encrypt all rows again. Without the old store, the node
    /// cannot check which epochs it has used. So it waits until a leader accepts the registration. If there is no
    /// leader, it is enough that a quorum responds and no member objects.
    pub(crate) async fn register_before_start(
        &self,
        last_log: Option<LogId>,
        rebuilds: bool,
    ) -> Result<(), StopReason> {
        let rows = self.store.registrations();
        if rows.is_empty() || self.key_peers.other_members().is_empty() {
            return Ok(());
        }
        failpoint!(LoadDue);
        let mut responders = BTreeSet::new();
        loop {
            let attempt = async {
                loop {
                    match self.key_peers.register_with_all(&rows, last_log, &mut responders).await {
                        Some(result) => return result,
                        None => tokio::time::sleep(STARTUP_RETRY_DELAY).await,
                    }
                }
            };
            if let Ok(result) = tokio::time::timeout(STARTUP_TIMEOUT, attempt).await {
                return self.record(result, rows);
            }
            if !rebuilds || self.key_peers.is_quorum(&responders) {
                tracing::info!(
                    "no leader can register this node as a writer yet; it will be registered when there is \
                     one"
                );
                return Ok(());
            }
        }
    }

    /// Starts the task that registers the node as a writer of new keys.
    pub fn start(self: &Arc<Self>, group: GroupHandle) {
        self.key_peers.set_group(group.clone());
        group.supervisor().start("writer registration", self.clone().run());
    }

    /// Receives the reason if the cluster rejects the registration. The node must then stop.
    pub fn refused(&self) -> watch::Receiver<Option<StopReason>> {
        self.refused.subscribe()
    }

    async fn run(self: Arc<Self>) {
        let mut changes = self.store.changes();
        loop {
            changes.mark_unchanged();
            let rows = self.pending();
            if rows.is_empty() {
                if changes.changed().await.is_err() {
                    return;
                }
                continue;
            }
            failpoint!(LoadDue);
            let Some(result) = self.key_peers.register(&rows).await else {
                tokio::time::sleep(RETRY_DELAY).await;
                continue;
            };
            if let Err(stop) = self.record(result, rows) {
                self.refused.send_replace(Some(stop));
                return;
            }
        }
    }

    /// The registrations that this node still has to request.
    fn pending(&self) -> Vec<WriterRegistration> {
        let unregistered = self.store.unregistered();
        let accepted = self.accepted.lock();
        unregistered.into_iter().filter(|row| !accepted.contains(row)).collect()
    }

    fn record(&self, result: RegistrationResult, rows: Vec<WriterRegistration>) -> Result<(), StopReason> {
        result.map_err(|rejected| registration_rejected(&rejected.reason, &rejected.message))?;
        for row in &rows {
            tracing::info!(key = %row.key, purpose = %row.purpose, epoch = %row.epoch, "registered as a writer");
        }
        self.accepted.lock().extend(rows);
        failpoint!(LoadAccepted);
        Ok(())
    }
}

/// Checks that a starting node does not reuse an epoch. Any member can run this check on its own copy of the writer
/// registry. Epochs never decrease, so even an outdated copy never rejects a valid epoch.
pub fn later_load(
    control: &ControlState,
    node: FullNodeId,
    rows: &[RequestedRegistration],
) -> Option<Rejection> {
    control.later_start(rows.iter().map(|row| {
        let writer = EncryptionWriter { node, epoch: row.epoch, token: row.token };
        WriterRegistryRow { key: row.key, writer }
    }))
}

pub fn registration_rejected(reason: &str, message: &str) -> StopReason {
    let (name, why) = match reason {
        "LocalEpochRollback" | "DataDirRolledBack" | "ForeignStore" | "OtherLoadRuns" => {
            ("DataDirRolledBack", "this data directory is a copy, or was restored from an old one")
        }
        "NodeIdCollision" => ("NodeIdCollision", "another node has the same short id"),
        _ => ("RegistrationRejected", "the cluster does not accept this node as a writer"),
    };
    let what = format!("{why}: {reason}: {message}");
    StopReason { exit: ServerExitCode::Unregistered, name, what, remedy: REJOIN.to_owned() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rejected_registration_has_its_own_exit_code_and_explains_the_reason() {
        let names = [
            ("LocalEpochRollback", "DataDirRolledBack"),
            ("DataDirRolledBack", "DataDirRolledBack"),
            ("ForeignStore", "DataDirRolledBack"),
            ("OtherLoadRuns", "DataDirRolledBack"),
            ("NodeIdCollision", "NodeIdCollision"),
            ("UnknownKey", "RegistrationRejected"),
        ];
        for (reason, name) in names {
            let stop = registration_rejected(reason, "original message");
            assert_eq!((stop.name, stop.exit), (name, ServerExitCode::Unregistered));
            assert!(stop.what.contains(reason) && stop.what.ends_with("original message"), "{}", stop.what);
        }
    }
}
