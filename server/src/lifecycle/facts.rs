//! Reports the state of this node to the leader and to operators.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use elastickv_crypto::WrapContext;
use elastickv_fsm::ControlState;
use elastickv_kek::KekError;
use elastickv_keyring::KeyStatus;
use elastickv_lifecycle::UsedKek;
use elastickv_proto::v1;
use elastickv_proto::v1::kek_probe_result::Outcome;
use elastickv_types::{ClusterId, Commitment, KeyId, LogIndex, Purpose, WrappedKey};

use super::replicas::ReplicaFacts;
use crate::build;
use crate::convert::{self, encryption};
use crate::identity::ClusterIdentity;
use crate::keys::KeyManager;
use crate::node::Node;

/// How long the KEK provider may take to unwrap the leader's test key (the probe).
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) async fn capability(node: &Node, probe: Option<v1::KekProbe>) -> v1::CapabilityResponse {
    capability_in(node, node.identity.cluster(), probe).await
}

/// What the node would answer as a member of `cluster`.
pub(crate) async fn capability_in(
    node: &Node,
    cluster: Option<ClusterIdentity>,
    probe: Option<v1::KekProbe>,
) -> v1::CapabilityResponse {
    let probe = match &probe {
        None => None,
        Some(probe) => Some(run_probe(node, cluster.as_ref().map(|it| it.id), probe).await),
    };
    let (cluster_id, cluster_name) = convert::cluster(cluster);
    v1::CapabilityResponse {
        facts: Some(v1::MemberFacts { cluster_id, cluster_name, ..member_facts(node) }),
        probe: probe.map(|(outcome, error)| v1::KekProbeResult { outcome: outcome.into(), error }),
        load_token: node.keys.as_ref().map_or(0, |keys| keys.store.load_token().get()),
    }
}

async fn run_probe(node: &Node, cluster: Option<ClusterId>, probe: &v1::KekProbe) -> (Outcome, String) {
    let Some(keys) = &node.keys else { return (Outcome::NoKek, String::new()) };
    let Some((context, wrapped, commitment)) = cluster.and_then(|cluster| decode_probe(cluster, probe))
    else {
        return (Outcome::Mismatch, "cannot decode the KEK probe".to_owned());
    };
    match keys.keks().unwrap(context, &wrapped, commitment, PROBE_TIMEOUT).await {
        Ok((_, UsedKek::Current)) => (Outcome::Unwrapped, String::new()),
        Ok((_, UsedKek::Previous)) => (Outcome::UnwrappedByPrevious, String::new()),
        Err(error @ KekError::Mismatch { .. }) => (Outcome::Mismatch, error.to_string()),
        Err(error) if error.is_transient() => (Outcome::Unavailable, error.to_string()),
        Err(error) => (Outcome::Refused, error.to_string()),
    }
}

fn decode_probe(cluster: ClusterId, probe: &v1::KekProbe) -> Option<(WrapContext, WrappedKey, Commitment)> {
    let purpose = encryption::purpose_from_wire(probe.purpose)?;
    let context = WrapContext { cluster, key: KeyId::from_u32(probe.key_id)?, purpose };
    Some((context, WrappedKey::new(probe.wrapped.clone())?, Commitment::from_slice(&probe.commitment)?))
}

pub fn member_facts(node: &Node) -> v1::MemberFacts {
    let (applied, replicas) = (node.control_group().applied(), ReplicaFacts::of(node));
    let control = applied.state.control.clone().unwrap_or_default();
    let (cluster_id, cluster_name) = convert::cluster(node.identity.cluster());
    let manager = node.keys.as_ref();
    let sidecar = manager.and_then(|keys| keys.store.recorded());
    v1::MemberFacts {
        node_name: node.config.node_name.to_string(),
        full_node_id: node.me().get(),
        store_id: Bytes::copy_from_slice(node.identity.store_id().as_bytes()),
        cluster_id,
        cluster_name,
        address: node.config.advertise.to_string(),
        build: Some(build::own()),
        encryption_enabled: node.config.encryption.enabled,
        kek: manager.map(|keys| encryption::kek(&keys.keks().current.label())),
        previous_kek: manager.and_then(|keys| Some(encryption::kek(&keys.keks().previous.as_ref()?.label()))),
        kek_settings_error: manager.and_then(|keys| keys.settings.error()).unwrap_or_default(),
        kek_last_success_ms: node.metrics.kek_last_success_ms(),
        sidecar_present: sidecar.is_some(),
        sidecar_index: sidecar.map_or(0, |recorded| recorded.sidecar().applied.get()),
        stage: Some(encryption::stage(&control)),
        control_index: control.control_index.map(LogIndex::get),
        fingerprint: Bytes::copy_from_slice(control.fingerprint().as_bytes()),
        keyring_version: control.keyring_version.map(LogIndex::get),
        keys: manager.map(|own| keys(node, own, &control)).unwrap_or_default(),
        key_version: node.control_group().replica().node_key_version().get(),
        groups: replicas.groups,
        closed_replicas: replicas.closed,
        unix_ms: node.clock.unix_ms(),
        disk: Some(node.disk()),
        // The node checked at startup that its file system can sync directories.
        syncs_directories: true,
        rewrite: replicas.rewrite.as_ref().map(encryption::part),
    }
}

fn keys(node: &Node, own: &KeyManager, control: &ControlState) -> Vec<v1::MemberKey> {
    let store = &own.store;
    let pending: BTreeMap<_, _> =
        own.unwrapper.pending_keys().into_iter().map(|(key, reason)| (key.key, reason)).collect();
    let encrypting: Vec<_> =
        Purpose::ALL.into_iter().filter_map(|purpose| store.keyring().encrypting_key(purpose)).collect();
    let member_key = |status: KeyStatus| v1::MemberKey {
        key_id: status.key.get(),
        purpose: encryption::purpose(status.purpose).into(),
        unwrapped: status.unwrapped,
        closed_by: pending
            .get(&status.key)
            .filter(|_| !status.unwrapped)
            .map(|text| v1::Reason { name: "KeyNotUnwrapped".to_owned(), message: text.clone() }),
        local_epoch: u32::from(status.epoch.get()),
        encryptions: status.encryptions,
        registered_epoch: control.writers.of(status.key, node.me()).map(|row| u32::from(row.epoch.get())),
        encrypting_key: encrypting.iter().any(|(key, _)| *key == status.key)
            || node.control_group().file_key() == Some(status.key),
    };
    store.status().into_iter().map(member_key).collect()
}

/// The requested keys in wrapped form, from this node's applied state. Returns all keys if `key_ids` is empty.
pub fn key_wraps(node: &Node, key_ids: &[u32]) -> v1::KeyWrapsResponse {
    let control = node.control_group().applied().state.control.clone().unwrap_or_default();
    let is_requested = |key: &KeyId| key_ids.is_empty() || key_ids.contains(&key.get());
    let keys = control.keys.unretired().filter(|(key, _)| is_requested(key)).filter_map(|(key, row)| {
        Some(v1::KeyWrap {
            key_id: key.get(),
            purpose: encryption::purpose(row.purpose).into(),
            wrapped: row.wrapping.as_ref()?.wrapped().as_bytes().clone(),
        })
    });
    v1::KeyWrapsResponse { keys: keys.collect() }
}
