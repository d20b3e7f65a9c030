//! Provides the data from which a stopped node can recreate its sidecar (its file of wrapped keys).

use bytes::Bytes;
use elastickv_fsm::{ControlState, GroupState, KeyRow};
use elastickv_lifecycle::ClusterView;
use elastickv_proto::v1;
use elastickv_types::{FullNodeId, GroupId, KeyId, LogIndex, Purpose};

use crate::convert::encryption;

/// Returns `None` if there are no keys.
pub fn sidecar_state(
    view: &ClusterView,
    state: &GroupState,
    node: FullNodeId,
) -> Option<v1::SidecarStateResponse> {
    let control = &*view.control;
    let keys = control.keys.unretired().filter_map(|(id, row)| key(control, id, row, node));
    let group_id = GroupId::CONTROL.get();
    let cutover = state.raft.cutover.map(|at| v1::Cutover { group_id, index: Some(at.get()) });
    Some(v1::SidecarStateResponse {
        cluster_id: Bytes::copy_from_slice(view.cluster.as_bytes()),
        control_index: control.control_index?.get(),
        storage_index: control.stage.storage().map(LogIndex::get),
        keys: keys.collect(),
        cutovers: cutover.into_iter().collect(),
    })
}

/// The key that a new member needs for its files. `None` if the cluster does not encrypt them.
pub fn file_key(control: &ControlState, node: FullNodeId) -> Option<v1::SidecarKey> {
    let id = control.keys.active(Purpose::Storage).filter(|_| control.encrypts_files())?;
    key(control, id, control.keys.get(id)?, node)
}

fn key(control: &ControlState, id: KeyId, row: &KeyRow, node: FullNodeId) -> Option<v1::SidecarKey> {
    let wrapping = row.wrapping.as_ref()?;
    let registered = control.writers.of(id, node);
    Some(v1::SidecarKey {
        key_id: id.get(),
        purpose: encryption::purpose(row.purpose).into(),
        state: encryption::key_state(row.state).into(),
        wrapped: wrapping.wrapped().as_bytes().clone(),
        commitment: Bytes::copy_from_slice(row.commitment.as_bytes()),
        created_index: row.created.get(),
        created_ms: row.created_at.get(),
        kek: Some(encryption::kek(wrapping.kek())),
        registered_epoch: registered.map(|writer| u32::from(writer.epoch.get())),
    })
}
