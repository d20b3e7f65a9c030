//! `RawKV`: single keys and scans. Writes and linearizable reads are forwarded to the leader.

use bytes::Bytes;
use elastickv_engine::Direction;
use elastickv_fsm::Mutation;
use elastickv_mvcc::{ReadValue, ScannedPair};
use elastickv_proto::raw_kv_server::RawKv;
use elastickv_proto::{
    RawDeleteRequest, RawDeleteResponse, RawGetRequest, RawGetResponse, RawKvPair, RawLatestCommitTsRequest,
    RawLatestCommitTsResponse, RawPutRequest, RawPutResponse, RawScanAtRequest, RawScanAtResponse,
    ReadConsistency,
};
use elastickv_txn::{Consistency, RangeScan, ReadAt};
use tonic::Request;

use super::{RpcResult, single_write, wire};
use crate::error_response::ErrorResponse;
use crate::listener::Caller;
use crate::node::Node;
use crate::rpc::forward::{RequestKind, on_leader};

fn consistency(raw: i32) -> Result<Consistency, ErrorResponse> {
    match ReadConsistency::try_from(raw) {
        Ok(ReadConsistency::Linearizable) => Ok(Consistency::Linearizable),
        Ok(ReadConsistency::Stale) => Ok(Consistency::Stale),
        Err(_) => Err(ErrorResponse::bad_request("BadConsistency", format!("unknown consistency {raw}"))),
    }
}

#[tonic::async_trait]
impl RawKv for Node {
    async fn raw_put(&self, request: Request<RawPutRequest>) -> RpcResult<RawPutResponse> {
        let (caller, message) = Caller::with_message(request);
        let put = |expire_at| Mutation::Put { key: &message.key, value: &message.value, expire_at };
        single_write::write(self, &caller, &message, (&message.request_id, message.ttl_ms), put).await
    }

    async fn raw_delete(&self, request: Request<RawDeleteRequest>) -> RpcResult<RawDeleteResponse> {
        let (caller, message) = Caller::with_message(request);
        let delete = |_| Mutation::Delete { key: &message.key };
        single_write::write(self, &caller, &message, (&message.request_id, 0), delete).await
    }

    async fn raw_get(&self, request: Request<RawGetRequest>) -> RpcResult<RawGetResponse> {
        let (caller, message) = Caller::with_message(request);
        wire::check_group(self, message.group_id)?;
        let consistency = consistency(message.consistency)?;
        on_leader(self, &caller, RequestKind::Read, &message, || async {
            let read =
                self.coordinator.get(message.key.clone(), wire::read_at(message.ts), consistency).await;
            let read = read.map_err(|error| ErrorResponse::read(self.group(), error))?;
            let (read_at_index, read_ts) = (read.index.get(), read.at.get());
            Ok(match read.found {
                None => RawGetResponse { read_at_index, read_ts, ..RawGetResponse::default() },
                Some(ReadValue { value, commit_ts, expire_at }) => {
                    let commit_ts = commit_ts.get();
                    RawGetResponse { read_at_index, value, exists: true, commit_ts, read_ts, expire_at }
                }
            })
        })
        .await
    }

    async fn raw_latest_commit_ts(
        &self,
        request: Request<RawLatestCommitTsRequest>,
    ) -> RpcResult<RawLatestCommitTsResponse> {
        let (caller, message) = Caller::with_message(request);
        on_leader(self, &caller, RequestKind::Read, &message, || async {
            let (key, coordinator) = (message.key.clone(), &self.coordinator);
            let read = coordinator.get(key, ReadAt::Newest, Consistency::Linearizable).await;
            let found = read.map_err(|error| ErrorResponse::read(self.group(), error))?.found;
            let ts = found.as_ref().map_or(0, |found| found.commit_ts.get());
            Ok(RawLatestCommitTsResponse { ts, exists: found.is_some() })
        })
        .await
    }

    async fn raw_scan_at(&self, request: Request<RawScanAtRequest>) -> RpcResult<RawScanAtResponse> {
        let (caller, message) = Caller::with_message(request);
        wire::check_group(self, message.group_id)?;
        let consistency = consistency(message.consistency)?;
        let scan = RangeScan {
            start: message.start_key.clone(),
            end: message.end_key.clone(),
            at: wire::read_at(message.ts),
            direction: if message.reverse { Direction::Backward } else { Direction::Forward },
            keys_only: message.keys_only,
            limit: wire::limit(message.limit),
            token: wire::token(&message.token)?,
            resumes: message.pages || !message.token.is_empty(),
            hold: None,
        };
        on_leader(self, &caller, RequestKind::Read, &message, || async {
            let read = self.coordinator.scan(scan.clone(), consistency).await;
            let read = read.map_err(|error| ErrorResponse::read(self.group(), error))?;
            let pair = |pair: ScannedPair| RawKvPair { key: pair.key, value: pair.value };
            Ok(RawScanAtResponse {
                pairs: read.found.pairs.into_iter().map(pair).collect(),
                truncated: read.found.truncated,
                read_at_index: read.index.get(),
                read_ts: read.found.at.get(),
                next_token: read.found.next.map_or_else(Bytes::new, |token| token.encode()),
            })
        })
        .await
    }
}
