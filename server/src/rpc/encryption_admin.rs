//! `EncryptionAdmin`: the encryption service that is compatible with older clients. Older clients generate keys, ids
//! and epochs themselves. This service validates the values that a client supplies, and generates the missing ones.

use std::collections::HashMap;

use bytes::Bytes;
use elastickv_access::CallEffect;
use elastickv_fsm::{ControlState, OperationKind};
use elastickv_lifecycle::{
    Judgement, RegisterError, SuppliedKey, SuppliedProposer, SuppliedValues, SuppliedWriter,
};
use elastickv_proto::encryption_admin_server::EncryptionAdmin;
use elastickv_proto::*;
use elastickv_types::{ErrorReason, FullNodeId, KeyId, LocalEpoch, LogIndex, Purpose, WrappedKey};
use tonic::{Code, Request, Response};

use super::RpcResult;
use super::operations::{OperationOptions, OperationOutcome, OperationRunner};
use super::wire::local_epoch;
use crate::build;
use crate::convert::index;
use crate::error_response::ErrorResponse;
use crate::listener::{Caller, previewed};
use crate::node::Node;

fn node_id(raw: u64) -> Result<FullNodeId, ErrorResponse> {
    FullNodeId::from_u64(raw).ok_or_else(|| ErrorResponse::malformed("node id 0 is invalid"))
}

fn supplied_key(id: u32, wrapped: Bytes) -> Result<SuppliedKey, ErrorResponse> {
    let too_long =
        || ErrorResponse::bad_request(ErrorReason::WrappedKeyRefused, "the wrapped key is too long");
    let wrapped = (!wrapped.is_empty()).then(|| WrappedKey::new(wrapped).ok_or_else(too_long)).transpose()?;
    Ok(SuppliedKey { id: KeyId::from_u32(id), wrapped })
}

/// Parses the node id and the epoch that an older client supplied. Zero means that the value is missing.
fn proposer(node: u64, epoch: u32) -> Result<Option<SuppliedProposer>, ErrorResponse> {
    let epoch = Some(local_epoch(epoch)?).filter(|epoch| *epoch != LocalEpoch::ZERO);
    match (FullNodeId::from_u64(node), epoch) {
        (None, Some(_)) => {
            Err(ErrorResponse::malformed("the request contains a local epoch, but no node id"))
        }
        (node, epoch) => Ok(node.map(|node| SuppliedProposer { node, epoch })),
    }
}

fn writers(batch: &[WriterRegistryEntry]) -> Result<Vec<SuppliedWriter>, ErrorResponse> {
    let writer = |entry: &WriterRegistryEntry| {
        Ok(SuppliedWriter { node: node_id(entry.full_node_id)?, epoch: local_epoch(entry.local_epoch)? })
    };
    batch.iter().map(writer).collect()
}

fn first_index(outcome: &OperationOutcome) -> u64 {
    outcome.done.map_or(0, |done| done.first.get())
}

fn was_already_active(outcome: &OperationOutcome) -> bool {
    outcome.done.is_some_and(|done| !done.changed)
}

fn summary(judgement: Option<&Judgement>) -> Vec<CapabilityVerdict> {
    let members = judgement.into_iter().flat_map(|judgement| &judgement.members);
    let verdict = |member: &elastickv_lifecycle::JudgedMember| CapabilityVerdict {
        full_node_id: member.id.get(),
        encryption_capable: member.encryption,
        build_sha: member.build.clone().unwrap_or_default(),
        sidecar_present: member.sidecar,
    };
    members.map(verdict).collect()
}

/// The wrapped form of all keys that are not retired.
fn wrapped(control: &ControlState) -> HashMap<u32, Bytes> {
    let keys = control.keys.unretired();
    keys.filter_map(|(id, row)| Some((id.get(), row.wrapping.as_ref()?.wrapped().as_bytes().clone())))
        .collect()
}

fn active(control: &ControlState, purpose: Purpose) -> u32 {
    control.keys.active(purpose).map_or(0, KeyId::get)
}

fn writer_epochs(control: &ControlState, node: FullNodeId) -> HashMap<u32, u32> {
    let own = control.writers.iter().filter(|(_, writer)| writer.node == node);
    own.map(|(key, writer)| (key.get(), u32::from(writer.epoch.get()))).collect()
}

impl EncryptionAdmin for OperationRunner {
    async fn get_capability(&self, _request: Request<Empty>) -> RpcResult<CapabilityReport> {
        let node = &self.node;
        let keys = node.keys.as_ref();
        let epochs = keys.map_or_default(|keys| keys.store.registrations());
        let highest = epochs.iter().map(|registration| registration.epoch.get()).max();
        Ok(Response::new(CapabilityReport {
            encryption_capable: keys.is_some(),
            build_sha: build::SHA.to_owned(),
            sidecar_present: keys.is_some_and(|keys| keys.store.recorded().is_some()),
            full_node_id: node.me().get(),
            local_epoch: u32::from(highest.unwrap_or(0)),
        }))
    }

    async fn get_sidecar_state(&self, _request: Request<Empty>) -> RpcResult<SidecarStateReport> {
        let node = &self.node;
        let applied = node.control_group().applied();
        let control = applied.state.control.clone().unwrap_or_default();
        Ok(Response::new(SidecarStateReport {
            wrapped_deks_by_id: wrapped(&control),
            active_storage_id: active(&control, Purpose::Storage),
            active_raft_id: active(&control, Purpose::Raft),
            storage_envelope_active: control.stage.storage().is_some(),
            raft_envelope_cutover_index: applied.state.raft.cutover.map_or(0, LogIndex::get),
            latest_applied_index: index(applied.last),
            writer_registry_for_caller: writer_epochs(&control, node.me()),
        }))
    }

    async fn bootstrap_encryption(
        &self,
        request: Request<BootstrapEncryptionRequest>,
    ) -> RpcResult<BootstrapEncryptionResponse> {
        let (options, request) = OperationOptions::with_message(request);
        let supplied = SuppliedValues {
            storage: supplied_key(request.storage_dek_id, request.wrapped_storage_dek.clone())?,
            raft: supplied_key(request.raft_dek_id, request.wrapped_raft_dek.clone())?,
            writers: writers(&request.writer_batch)?,
            proposer: None,
            retires: None,
        };
        // If the client supplied keys, always propose the operation. The state machine compares them with the existing
        // keys.
        let has_keys = supplied.has_keys();
        let reached = |control: &ControlState| control.stage.bootstrap().filter(|_| !has_keys);
        let Some(outcome) = self.perform(OperationKind::Bootstrap, None, options, supplied, reached).await?
        else {
            return Ok(previewed(&[]));
        };
        Ok(Response::new(BootstrapEncryptionResponse {
            applied_index: first_index(&outcome),
            was_already_active: was_already_active(&outcome),
            operation: Some(outcome.operation),
        }))
    }

    async fn rotate_dek(&self, request: Request<RotateDekRequest>) -> RpcResult<RotateDekResponse> {
        let (options, request) = OperationOptions::with_message(request);
        let purpose = match request.purpose() {
            DekPurpose::Storage => Purpose::Storage,
            DekPurpose::Raft => Purpose::Raft,
            DekPurpose::Unspecified => {
                return Err(ErrorResponse::malformed("the request does not say which key to rotate").into());
            }
        };
        let proposer = proposer(request.proposer_node_id, request.proposer_local_epoch)?;
        let key = supplied_key(request.new_dek_id, request.wrapped_new_dek.clone())?;
        let mut supplied = SuppliedValues { proposer, ..SuppliedValues::default() };
        match purpose {
            Purpose::Storage => supplied.storage = key,
            Purpose::Raft => supplied.raft = key,
        }
        let Some(outcome) =
            self.perform(OperationKind::Rotate, Some(purpose), options, supplied, |_| None).await?
        else {
            return Ok(previewed(&[]));
        };
        Ok(Response::new(RotateDekResponse {
            applied_index: first_index(&outcome),
            operation: Some(outcome.operation),
        }))
    }

    async fn register_encryption_writer(
        &self,
        request: Request<RegisterEncryptionWriterRequest>,
    ) -> RpcResult<RegisterEncryptionWriterResponse> {
        let (caller, request) = Caller::with_message(request);
        self.check_cluster(&request.expected_cluster_id)?;
        let view = self.cluster_view().await?;
        caller.announce(&self.node.store, CallEffect::Repairs, "").await?;
        let keys: Vec<KeyId> = match KeyId::from_u32(request.dek_id) {
            Some(key) => vec![key],
            None => view.control.keys.unretired().map(|(key, _)| key).collect(),
        };
        let mut registered = Vec::new();
        let mut last_change = None;
        for entry in &request.writers {
            let node = node_id(entry.full_node_id)?;
            let given = Some(local_epoch(entry.local_epoch)?).filter(|epoch| *epoch != LocalEpoch::ZERO);
            for key in &keys {
                if caller.is_preview {
                    let checked = self.operations.check_registration(&view, node, *key, given).await;
                    checked.map_err(|error| not_registered(&self.node, error))?;
                    continue;
                }
                let result = self.operations.register_manually(node, *key, given).await;
                let (epoch, done) = result.map_err(|error| not_registered(&self.node, error))?;
                last_change = done.at.or(last_change);
                registered.push(RegisteredWriter {
                    dek_id: key.get(),
                    full_node_id: node.get(),
                    local_epoch: u32::from(epoch.get()),
                    changed: done.at.is_some(),
                });
            }
        }
        if caller.is_preview {
            return Ok(previewed(&[]));
        }
        let applied_index = last_change.unwrap_or(view.applied).get();
        Ok(Response::new(RegisterEncryptionWriterResponse { applied_index, registered }))
    }

    async fn resync_sidecar(
        &self,
        request: Request<ResyncSidecarRequest>,
    ) -> RpcResult<ResyncSidecarResponse> {
        let caller = node_id(request.into_inner().caller_full_node_id)?;
        let view = self.cluster_view().await?;
        let control = &view.control;
        Ok(Response::new(ResyncSidecarResponse {
            wrapped_deks_by_id: wrapped(control),
            active_storage_id: active(control, Purpose::Storage),
            active_raft_id: active(control, Purpose::Raft),
            leader_latest_applied_index: view.applied.get(),
            writer_registry_for_caller: writer_epochs(control, caller),
        }))
    }

    async fn enable_storage_envelope(
        &self,
        request: Request<EnableStorageEnvelopeRequest>,
    ) -> RpcResult<EnableStorageEnvelopeResponse> {
        let (options, request) = OperationOptions::with_message(request);
        let proposer = proposer(request.proposer_node_id, request.proposer_local_epoch)?;
        let supplied = SuppliedValues { proposer, ..SuppliedValues::default() };
        let reached = |control: &ControlState| control.stage.storage();
        let Some(outcome) =
            self.perform(OperationKind::EnableStorage, None, options, supplied, reached).await?
        else {
            return Ok(previewed(&[]));
        };
        Ok(Response::new(EnableStorageEnvelopeResponse {
            applied_index: first_index(&outcome),
            capability_summary: summary(outcome.judgement.as_deref()),
            cutover_index_unknown: outcome.done.is_none(),
            was_already_active: was_already_active(&outcome),
            operation: Some(outcome.operation),
        }))
    }

    async fn enable_raft_envelope(
        &self,
        request: Request<EnableRaftEnvelopeRequest>,
    ) -> RpcResult<EnableRaftEnvelopeResponse> {
        let (options, request) = OperationOptions::with_message(request);
        let proposer = proposer(request.proposer_node_id, request.proposer_local_epoch)?;
        let supplied = SuppliedValues { proposer, ..SuppliedValues::default() };
        let reached = |control: &ControlState| control.stage.raft();
        let Some(outcome) = self.perform(OperationKind::EnableRaft, None, options, supplied, reached).await?
        else {
            return Ok(previewed(&[]));
        };
        Ok(Response::new(EnableRaftEnvelopeResponse {
            applied_index: first_index(&outcome),
            capability_summary: summary(outcome.judgement.as_deref()),
            was_already_active: was_already_active(&outcome),
            operation: Some(outcome.operation),
        }))
    }
}

fn not_registered(node: &Node, error: RegisterError) -> ErrorResponse {
    let text = error.to_string();
    match error {
        RegisterError::Propose(error) => ErrorResponse::proposal(node.control_group(), error),
        RegisterError::Rejected(rejection) => ErrorResponse::rejected(&rejection),
        RegisterError::NotAMember(_) => ErrorResponse::new(Code::NotFound, ErrorReason::UnknownMember, text),
        RegisterError::NoAnswer { .. } => {
            ErrorResponse::new(Code::Unavailable, ErrorReason::Unreachable, text)
        }
        RegisterError::NotAWriter { .. } => {
            ErrorResponse::precondition(ErrorReason::PeerNotEncryptionCapable, text)
        }
        RegisterError::OtherEpoch { .. } => {
            ErrorResponse::precondition(ErrorReason::LocalEpochRollback, text)
        }
    }
}
