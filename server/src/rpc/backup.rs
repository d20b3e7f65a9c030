//! `elastickv.v1.Backup`: creates backups. A caller of this service receives all data in its stored form.

mod parts;

use std::sync::Arc;

use bytes::Bytes;
use elastickv_consensus::{SnapshotBytes, SnapshotId};
use elastickv_proto::v1;
use elastickv_proto::v1::backup_server::Backup;
use elastickv_types::{GroupId, Timestamp};
use futures_util::StreamExt;
use futures_util::stream::{self, BoxStream};
use tonic::{Code, Request, Response, Status};

use super::RpcResult;
use super::operations::OperationRunner;
use crate::convert;
use crate::error_response::ErrorResponse;
use parts::{BackupParts, Part, PreparedBackup};

#[derive(Debug)]
pub struct BackupService {
    runner: OperationRunner,
    parts: Arc<BackupParts>,
}

impl BackupService {
    pub fn new(runner: OperationRunner) -> Self {
        Self { parts: BackupParts::register(&runner.node), runner }
    }

    /// Returns `None` if this node no longer has the snapshot.
    fn open(&self, group: GroupId, id: SnapshotId) -> Result<Option<SnapshotBytes>, ErrorResponse> {
        match (self.parts.take_reserved(group, id), self.runner.node.store.groups().by_id(group)) {
            (None, Some(group)) => {
                group.group().snapshot_bytes(id).map_err(|error| ErrorResponse::snapshot(error.into()))
            }
            (reserved, _) => Ok(reserved),
        }
    }
}

#[tonic::async_trait]
impl Backup for BackupService {
    async fn prepare(
        &self,
        request: Request<v1::PrepareBackupRequest>,
    ) -> RpcResult<v1::PrepareBackupResponse> {
        self.runner.check_cluster(&request.into_inner().expected_cluster_id)?;
        let node = &self.runner.node;
        let group = node.control_group();
        let applied = group.wait_for_acknowledged_writes().await;
        applied.map_err(|error| ErrorResponse::group(node.control_group(), error))?;
        let view = self.runner.cluster_view().await?;
        let PreparedBackup { read_ts, parts } = self.parts.prepare(node).await?;
        let (_, cluster_name) = convert::cluster(node.identity.cluster());
        Ok(Response::new(v1::PrepareBackupResponse {
            cluster_id: Bytes::copy_from_slice(view.cluster.as_bytes()),
            cluster_name,
            node_name: node.config.node_name.to_string(),
            unix_ms: node.clock.unix_ms(),
            parts: parts.into_iter().map(part_message).collect(),
            read_ts: read_ts.map_or(0, Timestamp::get),
        }))
    }

    type FetchStream = BoxStream<'static, Result<v1::FetchBackupResponse, Status>>;

    async fn fetch(&self, request: Request<v1::FetchBackupRequest>) -> RpcResult<Self::FetchStream> {
        let request = request.into_inner();
        let unknown = || ErrorResponse::new(Code::NotFound, "UnknownGroup", "unknown group 0");
        let group = GroupId::from_u64(request.group_id).ok_or_else(unknown)?;
        let gone = || ErrorResponse::new(Code::NotFound, "BackupGone", "a newer snapshot has replaced it");
        let id = SnapshotId::from_slice(&request.snapshot_id).ok_or_else(gone)?;
        let bytes = self.open(group, id)?.ok_or_else(gone)?;
        Ok(Response::new(stream::try_unfold((bytes, request.offset), next_chunk).boxed()))
    }
}

fn part_message(part: Part) -> v1::BackupPart {
    v1::BackupPart {
        group_id: part.group.get(),
        snapshot_id: Bytes::copy_from_slice(&part.id),
        bytes: part.bytes,
        crc32c: part.crc32c,
        term: part.last.term.get(),
        index: part.last.index.get(),
        node_name: part.node.to_string(),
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
