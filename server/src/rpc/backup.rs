//! `elastickv.v1.Backup`: creates backups. A caller of this service receives all data in its stored form.

use bytes::Bytes;
use elastickv_consensus::{SnapshotBytes, SnapshotId};
use elastickv_proto::v1;
use elastickv_proto::v1::backup_server::Backup;
use futures_util::StreamExt;
use futures_util::stream::{self, BoxStream};
use tonic::{Code, Request, Response, Status};

use super::RpcResult;
use super::operations::OperationRunner;
use crate::convert;
use crate::error_response::ErrorResponse;

#[tonic::async_trait]
impl Backup for OperationRunner {
    async fn prepare(
        &self,
        request: Request<v1::PrepareBackupRequest>,
    ) -> RpcResult<v1::PrepareBackupResponse> {
        self.check_cluster(&request.into_inner().expected_cluster_id)?;
        let node = &self.node;
        let group = node.control_group();
        let applied = group.wait_for_acknowledged_writes().await;
        applied.map_err(|error| ErrorResponse::group(node.control_group(), error))?;
        let view = self.cluster_view().await?;
        let snapshot = group.prepare_backup().await.map_err(ErrorResponse::snapshot)?;
        let (_, cluster_name) = convert::cluster(node.identity.cluster());
        Ok(Response::new(v1::PrepareBackupResponse {
            cluster_id: Bytes::copy_from_slice(view.cluster.as_bytes()),
            cluster_name,
            node_name: node.config.node_name.to_string(),
            unix_ms: node.clock.unix_ms(),
            parts: vec![v1::BackupPart {
                group_id: group.group().get(),
                snapshot_id: Bytes::copy_from_slice(snapshot.id.as_bytes()),
                bytes: snapshot.bytes,
                crc32c: snapshot.crc32c,
                term: snapshot.last.term.get(),
                index: snapshot.last.index.get(),
            }],
        }))
    }

    type FetchStream = BoxStream<'static, Result<v1::FetchBackupResponse, Status>>;

    async fn fetch(&self, request: Request<v1::FetchBackupRequest>) -> RpcResult<Self::FetchStream> {
        let request = request.into_inner();
        let group = self.node.control_group();
        if request.group_id != group.group().get() {
            let text = format!("unknown group {}", request.group_id);
            return Err(ErrorResponse::new(Code::NotFound, "UnknownGroup", text).into());
        }
        let gone = || ErrorResponse::new(Code::NotFound, "BackupGone", "a newer snapshot has replaced it");
        let id = SnapshotId::from_slice(&request.snapshot_id).ok_or_else(gone)?;
        let bytes = group.snapshot_bytes(id).map_err(|error| ErrorResponse::snapshot(error.into()))?;
        let bytes = bytes.ok_or_else(gone)?;
        Ok(Response::new(stream::try_unfold((bytes, request.offset), next_chunk).boxed()))
    }
}

/// A snapshot, and the offset of its next chunk.
type Cursor = (SnapshotBytes, u64);

async fn next_chunk((bytes, offset): Cursor) -> Result<Option<(v1::FetchBackupResponse, Cursor)>, Status> {
    let source = bytes.clone();
    let chunk = elastickv_sys::task::blocking(move || source.read_chunk(offset)).await;
    let data = chunk.map_err(|error| Status::internal(error.to_string()))?;
    let data = data.map_err(|error| ErrorResponse::new(Code::Internal, "SnapshotFailed", error))?;
    if data.is_empty() {
        return Ok(None);
    }
    let end = offset + data.len() as u64;
    Ok(Some((v1::FetchBackupResponse { offset, data }, (bytes, end))))
}
