//! The commands that change keys.

use anyhow::{Result, bail, ensure};
use bytes::Bytes;
use elastickv_proto::v1::{OperationState, RewrapRequest};
use elastickv_proto::{
    BootstrapEncryptionRequest, DekPurpose, EnableRaftEnvelopeRequest, EnableStorageEnvelopeRequest,
    RegisterEncryptionWriterRequest, RotateDekRequest, WriterRegistryEntry,
};
use elastickv_tests::client::{CallResult, NodeClient};
use elastickv_tests::cluster::Cluster;
use elastickv_tests::wait::{self, PermanentError, TIMEOUT};
use uuid::Uuid;

use crate::keys::common::leader_client;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum KeyCommand {
    /// Restart a follower before the cluster has keys.
    RestartClear,
    Bootstrap,
    EnableStorage,
    EnableRaft,
    RotateStorage,
    RotateRaft,
    Rewrap,
    /// Restart a follower, which then registers as a writer.
    Restart,
    /// A follower is down while a key is installed. Later, the follower receives the key through a snapshot.
    Snapshot,
}

use KeyCommand::*;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum KeyCommandOutcome {
    /// The operation took effect at this index, possibly in an earlier attempt.
    Done {
        first: u64,
        changed: bool,
    },
    Refused,
}

/// The cluster records these errors, so a retry of the operation returns the same result.
const RECORDED_ERRORS: [&str; 3] = ["GateRefused", "Refused", "DeadlinePassed"];
/// Errors that fail the test, because a retry is useless.
const PERMANENT_ERRORS: [&str; 4] =
    ["OperationIdReused", "OperationIdExpired", "OperationIdAhead", "BootstrappedOtherwise"];

impl KeyCommand {
    /// All commands, in an order in which they can run.
    pub const ALL: [KeyCommand; 9] = [
        RestartClear,
        Bootstrap,
        EnableStorage,
        EnableRaft,
        RotateStorage,
        RotateRaft,
        Rewrap,
        Restart,
        Snapshot,
    ];
    /// Commands that are possible only once in a cluster.
    pub const ONCE: [KeyCommand; 3] = [Bootstrap, EnableStorage, EnableRaft];

    pub fn is_operation(self) -> bool {
        !matches!(self, RestartClear | Restart | Snapshot)
    }

    /// The number of keys that the command adds.
    pub fn new_keys(self) -> usize {
        match self {
            Bootstrap => 2,
            RotateStorage | RotateRaft | Snapshot => 1,
            EnableStorage | EnableRaft | Rewrap | RestartClear | Restart => 0,
        }
    }

    /// Send the request to a node. `id` is the optional operation id, which most operators omit.
    pub async fn send(self, client: &NodeClient, id: Option<Uuid>) -> CallResult<KeyCommandOutcome> {
        let operation_id = id.map_or_default(|id| Bytes::copy_from_slice(id.as_bytes()));
        let operation = match self {
            Bootstrap => {
                let request = BootstrapEncryptionRequest { operation_id, ..Default::default() };
                client.bootstrap_encryption(request).await?.operation
            }
            EnableStorage => {
                let request = EnableStorageEnvelopeRequest { operation_id, ..Default::default() };
                client.enable_storage_with(request).await?.operation
            }
            EnableRaft => {
                let request = EnableRaftEnvelopeRequest { operation_id, ..Default::default() };
                client.enable_raft_with(request).await?.operation
            }
            RotateStorage | RotateRaft => {
                let purpose = if self == RotateStorage { DekPurpose::Storage } else { DekPurpose::Raft };
                let request =
                    RotateDekRequest { purpose: purpose.into(), operation_id, ..Default::default() };
                client.rotate_dek(request).await?.operation
            }
            Rewrap => {
                let request = RewrapRequest { operation_id, ..Default::default() };
                client.rewrap_with(request).await?.operation
            }
            RestartClear | Restart | Snapshot => unreachable!("{self:?} is not a request"),
        };
        let operation = operation.unwrap_or_default();
        Ok(match (operation.state(), operation.done) {
            (OperationState::Done, Some(done)) => {
                KeyCommandOutcome::Done { first: done.first_index, changed: done.changed }
            }
            _ => KeyCommandOutcome::Refused,
        })
    }

    /// Send the request to the leader until the result of the operation is known.
    pub async fn run_until_decided(self, cluster: &Cluster, id: Option<Uuid>) -> Result<KeyCommandOutcome> {
        wait::until(&format!("{self:?} to end"), TIMEOUT * 2, || async {
            match self.send(&leader_client(cluster).await?, id).await {
                Ok(outcome) => Ok(outcome),
                Err(error) if RECORDED_ERRORS.contains(&error.reason.as_str()) => {
                    Ok(KeyCommandOutcome::Refused)
                }
                Err(error) if PERMANENT_ERRORS.contains(&error.reason.as_str()) => {
                    bail!(PermanentError(error.to_string()))
                }
                Err(error) => bail!(error),
            }
        })
        .await
    }

    /// Repeat the command until it is done, like an operator who does not know how far the command got.
    pub async fn run_until_done(self, cluster: &Cluster) -> Result<KeyCommandOutcome> {
        wait::until(&format!("{self:?} to be done"), TIMEOUT * 2, || async {
            let outcome = self.run_until_decided(cluster, None).await?;
            ensure!(outcome != KeyCommandOutcome::Refused, "the operation was refused");
            Ok(outcome)
        })
        .await
    }
}

/// Create the keys and run both cutovers.
pub async fn run_once_commands(cluster: &Cluster) -> Result<()> {
    for command in KeyCommand::ONCE {
        command.run_until_done(cluster).await?;
    }
    Ok(())
}

/// Register all members manually, like a careful operator.
pub async fn register_all(cluster: &Cluster) -> Result<()> {
    wait::until("all members to be registered", TIMEOUT, || async {
        let client = leader_client(cluster).await?;
        let mut writers = Vec::new();
        for node in cluster.nodes() {
            let facts = node.client().encryption_status().await?.facts.unwrap_or_default();
            writers.push(WriterRegistryEntry { full_node_id: facts.full_node_id, local_epoch: 0 });
        }
        let count = writers.len();
        let request = RegisterEncryptionWriterRequest { writers, ..Default::default() };
        let response = client.register_writer(request).await?;
        ensure!(response.registered.len() >= count, "{} rows for {count} members", response.registered.len());
        Ok(())
    })
    .await
}
