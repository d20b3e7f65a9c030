//! `RawKV`: single keys and scans.

use elastickv_proto::raw_kv_server::RawKv;
use elastickv_proto::{
    RawDeleteRequest, RawDeleteResponse, RawGetRequest, RawGetResponse, RawKvPair, RawLatestCommitTsRequest,
    RawLatestCommitTsResponse, RawPutRequest, RawPutResponse, RawScanAtRequest, RawScanAtResponse,
    ReadConsistency,
};
use elastickv_store::{Consistency, Direction, KeyUpdate, RangeScan, ReadAt, ReadValue, ScannedPair};
use elastickv_types::ErrorReason;
use tonic::{Request, Response};

use super::{RpcResult, single_write, wire};
use crate::error_response::ErrorResponse;
use crate::listener::Caller;
use crate::node::Node;

fn consistency(raw: i32) -> Result<Consistency, ErrorResponse> {
    match ReadConsistency::try_from(raw) {
        Ok(ReadConsistency::Linearizable) => Ok(Consistency::Linearizable),
        Ok(ReadConsistency::Stale) => Ok(Consistency::Stale),
        Err(_) => {
            Err(ErrorResponse::bad_request(ErrorReason::BadConsistency, format!("unknown consistency {raw}")))
        }
    }
}

impl RawKv for Node {
    async fn raw_put(&self, request: Request<RawPutRequest>) -> RpcResult<RawPutResponse> {
        let (caller, RawPutRequest { key, value, request_id, ttl_ms }) = Caller::with_message(request);
        let put = KeyUpdate::Put { key, value, expiry: wire::expiry(ttl_ms, 0)? };
        single_write::write(self, &caller, &request_id, put).await
    }

    async fn raw_delete(&self, request: Request<RawDeleteRequest>) -> RpcResult<RawDeleteResponse> {
        let (caller, RawDeleteRequest { key, request_id }) = Caller::with_message(request);
        single_write::write(self, &caller, &request_id, KeyUpdate::Delete { key }).await
    }

    async fn raw_get(&self, request: Request<RawGetRequest>) -> RpcResult<RawGetResponse> {
        let (caller, message) = Caller::with_message(request);
        wire::check_group(self, message.group_id)?;
        let (at, consistency) = (wire::read_at(message.ts), consistency(message.consistency)?);
        let read = self.store.kv().get(caller.requester(), &message.key, at, consistency).await;
        let read = read.map_err(|error| self.refusal(error))?;
        let (read_at_index, read_ts) = (read.index.get(), read.at.get());
        Ok(Response::new(match read.found {
            None => RawGetResponse { read_at_index, read_ts, ..RawGetResponse::default() },
            Some(ReadValue { value, commit_ts, expire_at }) => {
                let commit_ts = commit_ts.get();
                RawGetResponse { read_at_index, value, exists: true, commit_ts, read_ts, expire_at }
            }
        }))
    }

    async fn raw_latest_commit_ts(
        &self,
        request: Request<RawLatestCommitTsRequest>,
    ) -> RpcResult<RawLatestCommitTsResponse> {
        let (caller, RawLatestCommitTsRequest { key }) = Caller::with_message(request);
        let read =
            self.store.kv().get(caller.requester(), &key, ReadAt::Newest, Consistency::Linearizable).await;
        let found = read.map_err(|error| self.refusal(error))?.found;
        let ts = found.as_ref().map_or(0, |found| found.commit_ts.get());
        Ok(Response::new(RawLatestCommitTsResponse { ts, exists: found.is_some() }))
    }

    async fn raw_scan_at(&self, request: Request<RawScanAtRequest>) -> RpcResult<RawScanAtResponse> {
        let (caller, message) = Caller::with_message(request);
        wire::check_group(self, message.group_id)?;
        let consistency = consistency(message.consistency)?;
        let scan = RangeScan {
            start: message.start_key,
            end: message.end_key,
            at: wire::read_at(message.ts),
            direction: if message.reverse { Direction::Backward } else { Direction::Forward },
            keys_only: message.keys_only,
            limit: wire::limit(message.limit),
            token: wire::token(&message.token)?,
            resumes: message.pages || !message.token.is_empty(),
            hold: None,
        };
        let read = self.store.kv().scan(caller.requester(), &scan, consistency).await;
        let read = read.map_err(|error| self.refusal(error))?;
        let pair = |pair: ScannedPair| RawKvPair { key: pair.key, value: pair.value };
        Ok(Response::new(RawScanAtResponse {
            pairs: read.found.pairs.into_iter().map(pair).collect(),
            truncated: read.found.truncated,
            read_at_index: read.index.get(),
            read_ts: read.found.at.get(),
            next_token: read.found.next.map_or_default(|token| token.encode()),
        }))
    }
}
