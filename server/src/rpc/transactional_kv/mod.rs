//! `TransactionalKV`: single keys, scans, and locking transactions.

mod request;

use std::time::Duration;

use elastickv_proto::transactional_kv_server::TransactionalKv;
use elastickv_proto::{
    CommitRequest, CommitResponse, DeleteRequest, DeleteResponse, GetRequest, GetResponse, KeyError, Kv,
    PreCommitResponse, PreWriteRequest, PutRequest, PutResponse, RollbackRequest, RollbackResponse,
    ScanRequest, ScanResponse,
};
use elastickv_store::{
    Consistency, Direction, Expiry, KeyUpdate, RangeScan, ReadAt, ScannedPair, StepRejection, StoreError,
};
use tonic::{Request, Response, Status};

use super::{RpcResult, single_write, wire};
use crate::listener::Caller;
use crate::node::Node;

impl TransactionalKv for Node {
    async fn put(&self, request: Request<PutRequest>) -> RpcResult<PutResponse> {
        let (caller, PutRequest { key, value, request_id }) = Caller::with_message(request);
        single_write::write(self, &caller, &request_id, KeyUpdate::Put { key, value, expiry: Expiry::Never })
            .await
    }

    async fn delete(&self, request: Request<DeleteRequest>) -> RpcResult<DeleteResponse> {
        let (caller, DeleteRequest { key, request_id }) = Caller::with_message(request);
        single_write::write(self, &caller, &request_id, KeyUpdate::Delete { key }).await
    }

    async fn get(&self, request: Request<GetRequest>) -> RpcResult<GetResponse> {
        let (caller, GetRequest { key }) = Caller::with_message(request);
        let read =
            self.store.kv().get(caller.requester(), &key, ReadAt::Newest, Consistency::Linearizable).await;
        let read = read.map_err(|error| self.refusal(error))?;
        let (read_at_index, read_ts, exists) = (read.index.get(), read.at.get(), read.found.is_some());
        let (value, commit_ts) = read.found.map_or_default(|found| (found.value, found.commit_ts.get()));
        Ok(Response::new(GetResponse { read_at_index, value, exists, commit_ts, read_ts }))
    }

    async fn scan(&self, request: Request<ScanRequest>) -> RpcResult<ScanResponse> {
        let (caller, message) = Caller::with_message(request);
        let scan = RangeScan {
            start: message.start_key,
            end: message.end_key,
            at: ReadAt::Newest,
            direction: Direction::Forward,
            keys_only: false,
            limit: wire::limit(message.limit),
            token: None,
            resumes: false,
            hold: None,
        };
        let read = self.store.kv().scan(caller.requester(), &scan, Consistency::Linearizable).await;
        let read = read.map_err(|error| self.refusal(error))?;
        let pair = |ScannedPair { key, value, .. }| Kv { key, value, ..Kv::default() };
        Ok(Response::new(ScanResponse {
            kvs: read.found.pairs.into_iter().map(pair).collect(),
            read_at_index: read.index.get(),
            read_ts: read.found.at.get(),
        }))
    }

    async fn pre_write(&self, request: Request<PreWriteRequest>) -> RpcResult<PreCommitResponse> {
        let (caller, message) = Caller::with_message(request);
        let start_ts = request::start(message.start_ts)?;
        let ttl = (message.lock_ttl > 0).then(|| Duration::from_millis(message.lock_ttl));
        let mutations = request::mutations(&message.mutations)?;
        Ok(Response::new(
            match self.store.kv().prewrite(caller.requester(), start_ts, ttl, &mutations).await {
                Ok(()) => PreCommitResponse::default(),
                Err(error) => PreCommitResponse { errors: key_errors(self, error)? },
            },
        ))
    }

    async fn commit(&self, request: Request<CommitRequest>) -> RpcResult<CommitResponse> {
        let (caller, message) = Caller::with_message(request);
        let start_ts = request::start(message.start_ts)?;
        Ok(Response::new(match self.store.kv().commit(caller.requester(), start_ts, &message.keys).await {
            Ok(done) => CommitResponse {
                commit_index: done.index.get(),
                success: true,
                errors: Vec::new(),
                commit_ts: done.commit_ts.get(),
                already_applied: done.repeated,
            },
            Err(error) => CommitResponse { errors: key_errors(self, error)?, ..CommitResponse::default() },
        }))
    }

    async fn rollback(&self, request: Request<RollbackRequest>) -> RpcResult<RollbackResponse> {
        let (caller, message) = Caller::with_message(request);
        let start_ts = request::start(message.start_ts)?;
        self.store.kv().roll_back(caller.requester(), start_ts).await.map_err(|error| self.refusal(error))?;
        Ok(Response::new(RollbackResponse { success: true }))
    }
}

/// The rejections of a step are part of its response. Any other error fails the call.
fn key_errors(node: &Node, error: StoreError) -> Result<Vec<KeyError>, Status> {
    let StoreError::Rejected(rejections) = error else { return Err(node.refusal(error)) };
    let key_error = |StepRejection { reason, message, retryable, key, commit_ts, until_ms }| KeyError {
        message,
        retryable,
        reason,
        key,
        commit_ts,
        until_ms,
    };
    Ok(rejections.into_iter().map(key_error).collect())
}
