//! Invalid requests, and the error that each must return.

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use elastickv_proto::v1::{OperationKind, RewrapRequest};
use elastickv_proto::{
    BootstrapEncryptionRequest, DekPurpose, EnableRaftEnvelopeRequest, EnableStorageEnvelopeRequest,
    RegisterEncryptionWriterRequest, RotateDekRequest, WriterRegistryEntry,
};
use elastickv_tests::client::{NodeClient, request_id};
use elastickv_tests::cluster::{Cluster, kek};
use elastickv_types::Purpose;
use tonic::Code::{FailedPrecondition, InvalidArgument, NotFound};

use super::checks::{ExpectedError, NOT_LEADER, check_rejected};
use super::{bootstrap_with_keys, wrapped_key};
use crate::keys::common::{any_follower, leader_client, restart};

const BOOTSTRAPPED_OTHERWISE: ExpectedError = (FailedPrecondition, "BootstrappedOtherwise");
const EPOCH_OUT_OF_RANGE: ExpectedError = (InvalidArgument, "LocalEpochOutOfRange");
const EPOCH_ROLLBACK: ExpectedError = (FailedPrecondition, "LocalEpochRollback");
const FOREIGN_CLUSTER: ExpectedError = (FailedPrecondition, "ForeignCluster");
const INVALID_ID: ExpectedError = (InvalidArgument, "OperationIdUntimed");
const KEK_MISMATCH: ExpectedError = (FailedPrecondition, "KekMismatch");
const KEY_ID_USED: ExpectedError = (FailedPrecondition, "KeyIdUsed");
const KEY_REFUSED: ExpectedError = (InvalidArgument, "WrappedKeyRefused");
const MALFORMED: ExpectedError = (InvalidArgument, "Malformed");
const NOT_BOOTSTRAPPED: ExpectedError = (FailedPrecondition, "NotBootstrapped");
const NOT_CAPABLE: ExpectedError = (FailedPrecondition, "PeerNotEncryptionCapable");
const UNKNOWN_MEMBER: ExpectedError = (NotFound, "UnknownMember");

const UNKNOWN_NODE: u64 = 0x0123_4567_89ab_cdef;
const HOUR_MS: u64 = 3_600_000;
/// The epoch of a node that has restarted twice since the keys were created.
const RESTARTED_EPOCH: u32 = 2;

fn rotate() -> RotateDekRequest {
    RotateDekRequest { purpose: DekPurpose::Storage.into(), ..Default::default() }
}

fn writer(full_node_id: u64, local_epoch: u32) -> Vec<WriterRegistryEntry> {
    vec![WriterRegistryEntry { full_node_id, local_epoch }]
}

/// An operation id whose creation time is `ms` milliseconds in the future.
fn id_from_future(ms: u64) -> Vec<u8> {
    let mut id = request_id().to_vec();
    let created_ms = id[..6].iter().fold(0, |created_ms, byte| created_ms << 8 | u64::from(*byte));
    id[..6].copy_from_slice(&(created_ms + ms).to_be_bytes()[2..]);
    id
}

/// `member` is the id of a node that was never restarted.
pub async fn before_keys(cluster: &Cluster, member: u64) -> Result<()> {
    check_rejected(cluster, NodeClient::rotate_dek, &[("rotation", rotate(), NOT_BOOTSTRAPPED)]).await?;
    let cutover = ("raft cutover", Default::default(), NOT_BOOTSTRAPPED);
    check_rejected(cluster, NodeClient::enable_raft_with, &[cutover]).await?;
    check_rejected(cluster, NodeClient::rewrap_with, &[("rewrap", Default::default(), NOT_BOOTSTRAPPED)])
        .await?;

    let foreign_kek = cluster.scratch().join("foreign.bin");
    kek::create(&foreign_kek)?;
    let foreign_key = wrapped_key(cluster, &foreign_kek, 5, Purpose::Raft).await?;
    let storage_key = wrapped_key(cluster, &cluster.kek_file(), 5, Purpose::Storage).await?;
    let empty = BootstrapEncryptionRequest::default;
    let storage = |storage_dek_id, wrapped_storage_dek| BootstrapEncryptionRequest {
        storage_dek_id,
        wrapped_storage_dek,
        ..empty()
    };
    let raft = |wrapped_raft_dek| BootstrapEncryptionRequest { raft_dek_id: 5, wrapped_raft_dek, ..empty() };
    let by_writer = |node, epoch| BootstrapEncryptionRequest { writer_batch: writer(node, epoch), ..empty() };
    let same_ids = BootstrapEncryptionRequest { storage_dek_id: 5, raft_dek_id: 5, ..empty() };
    let cases = [
        ("invalid wrapped key", storage(5, "garbage".into()), KEK_MISMATCH),
        ("key wrapped by another KEK", raft(foreign_key), KEK_MISMATCH),
        ("key wrapped for another purpose", raft(storage_key.clone()), KEK_MISMATCH),
        ("wrapped key of 5000 bytes", storage(5, vec![1; 5000].into()), KEY_REFUSED),
        ("wrapped key without an id", storage(0, storage_key), KEY_REFUSED),
        ("same id for both keys", same_ids, KEY_REFUSED),
        ("writer that is not a member", by_writer(UNKNOWN_NODE, 0), UNKNOWN_MEMBER),
        ("writer with another epoch", by_writer(member, 3), EPOCH_ROLLBACK),
        ("writer with an epoch out of range", by_writer(member, 70_000), EPOCH_OUT_OF_RANGE),
        ("writer without a node id", by_writer(0, 0), MALFORMED),
    ];
    check_rejected(cluster, NodeClient::bootstrap_encryption, &cases).await
}

pub async fn after_the_cutovers(cluster: &Cluster, member: u64) -> Result<()> {
    let mut admin = leader_client(cluster).await?.encryption_admin();
    let active = admin.get_sidecar_state(elastickv_proto::Empty {}).await?.into_inner().active_storage_id;
    ensure!(active != 0, "no key is active");
    let restarted = restart_a_follower(cluster, active).await?;
    rotations(cluster, active, member, restarted).await?;
    registrations(cluster, active, member, restarted).await?;
    other_requests(cluster, member).await
}

/// Restart a follower twice, and return its id. The tests need its current epoch and its previous epoch. Neither may be
/// zero, because zero means "no epoch" in a request.
async fn restart_a_follower(cluster: &Cluster, key_id: u32) -> Result<u64> {
    let index = any_follower(cluster).await?;
    for _ in 0..RESTARTED_EPOCH {
        restart(cluster, index).await?;
    }
    let facts = cluster.node(index).client().encryption_status().await?.facts.context("no facts")?;
    let epoch = facts.keys.iter().find(|key| key.key_id == key_id).map(|key| key.local_epoch);
    ensure!(epoch == Some(RESTARTED_EPOCH), "the epoch is {epoch:?}");
    Ok(facts.full_node_id)
}

async fn rotations(cluster: &Cluster, active: u32, member: u64, restarted: u64) -> Result<()> {
    let to_key = |new_dek_id, wrapped_new_dek| RotateDekRequest { new_dek_id, wrapped_new_dek, ..rotate() };
    let by =
        |node, epoch| RotateDekRequest { proposer_node_id: node, proposer_local_epoch: epoch, ..rotate() };
    let with_id = |id: &[u8]| RotateDekRequest { operation_id: Bytes::copy_from_slice(id), ..rotate() };
    let with_reason = |reason: &str| RotateDekRequest { reason: reason.to_owned(), ..rotate() };
    let for_other_cluster = RotateDekRequest { expected_cluster_id: vec![3; 16].into(), ..rotate() };
    let cases = [
        ("key id that was already used", to_key(active, Bytes::new()), KEY_ID_USED),
        ("id of a replaced key", to_key(7, Bytes::new()), KEY_ID_USED),
        ("invalid new key", to_key(11, vec![0; 100].into()), KEK_MISMATCH),
        ("no purpose", RotateDekRequest { purpose: 0, ..rotate() }, MALFORMED),
        ("unknown purpose", RotateDekRequest { purpose: 9, ..rotate() }, MALFORMED),
        ("proposer that is not a member", by(UNKNOWN_NODE, 0), UNKNOWN_MEMBER),
        ("proposer with another epoch", by(member, 9), EPOCH_ROLLBACK),
        ("proposer with the epoch of an earlier start", by(restarted, RESTARTED_EPOCH - 1), EPOCH_ROLLBACK),
        ("proposer with an epoch out of range", by(member, 1 << 20), EPOCH_OUT_OF_RANGE),
        ("proposer without a node id", by(0, 1), MALFORMED),
        ("operation id of three bytes", with_id(b"abc"), INVALID_ID),
        ("operation id of a thousand bytes", with_id(&[7; 1000]), INVALID_ID),
        ("operation id without a time", with_id(&[0x44; 16]), (FailedPrecondition, "OperationIdUntimed")),
        ("id from the future", with_id(&id_from_future(HOUR_MS)), (FailedPrecondition, "OperationIdAhead")),
        ("request for another cluster", for_other_cluster, FOREIGN_CLUSTER),
        ("reason that is too long", with_reason(&"a".repeat(100_000)), MALFORMED),
        ("reason with two lines", with_reason("one\ntwo"), MALFORMED),
        ("rotation sent to a follower", rotate(), NOT_LEADER),
    ];
    check_rejected(cluster, NodeClient::rotate_dek, &cases).await
}

async fn registrations(cluster: &Cluster, active: u32, member: u64, restarted: u64) -> Result<()> {
    let register = |dek_id, node, epoch| RegisterEncryptionWriterRequest {
        dek_id,
        writers: writer(node, epoch),
        ..Default::default()
    };
    let cases = [
        ("node that is not a member", register(active, UNKNOWN_NODE, 0), UNKNOWN_MEMBER),
        ("no node id", register(active, 0, 0), MALFORMED),
        ("another epoch", register(active, member, 9), EPOCH_ROLLBACK),
        ("epoch of an earlier start", register(active, restarted, RESTARTED_EPOCH - 1), EPOCH_ROLLBACK),
        ("epoch out of range", register(active, member, u32::MAX), EPOCH_OUT_OF_RANGE),
        ("unknown key", register(0x7fff_ffff, member, 0), NOT_CAPABLE),
        ("registration sent to a follower", register(active, member, 0), NOT_LEADER),
    ];
    check_rejected(cluster, NodeClient::register_writer, &cases).await
}

async fn other_requests(cluster: &Cluster, member: u64) -> Result<()> {
    let case = ("other keys", bootstrap_with_keys(cluster, 9, 10).await?, BOOTSTRAPPED_OTHERWISE);
    check_rejected(cluster, NodeClient::bootstrap_encryption, &[case]).await?;

    let request = EnableStorageEnvelopeRequest { proposer_node_id: UNKNOWN_NODE, ..Default::default() };
    let case = ("storage cutover by a node that is not a member", request, UNKNOWN_MEMBER);
    check_rejected(cluster, NodeClient::enable_storage_with, &[case]).await?;

    let request =
        EnableRaftEnvelopeRequest { proposer_node_id: member, proposer_local_epoch: 9, ..Default::default() };
    let case = ("raft cutover with another epoch", request, EPOCH_ROLLBACK);
    check_rejected(cluster, NodeClient::enable_raft_with, &[case]).await?;

    let operations = leader_client(cluster).await?.operations().await?;
    let cutover = operations.into_iter().find(|operation| operation.kind() == OperationKind::EnableStorage);
    let operation_id = cutover.context("the storage cutover is not in the history")?.operation_id;
    let reused = RewrapRequest { operation_id, ..Default::default() };
    let foreign = RewrapRequest { expected_cluster_id: vec![3; 3].into(), ..Default::default() };
    let cases = [
        ("id of another operation", reused, (FailedPrecondition, "OperationIdReused")),
        ("cluster id of three bytes", foreign, FOREIGN_CLUSTER),
    ];
    check_rejected(cluster, NodeClient::rewrap_with, &cases).await?;

    let cases = [
        ("unknown operation", request_id(), (NotFound, "UnknownOperation")),
        ("operation without an id", Bytes::new(), INVALID_ID),
    ];
    check_rejected(cluster, NodeClient::operation, &cases).await?;

    let cases = [
        ("check without an operation", OperationKind::Unspecified, MALFORMED),
        ("check of a rotation without a purpose", OperationKind::Rotate, MALFORMED),
    ];
    check_rejected(cluster, NodeClient::check_gate, &cases).await
}
