//! `Txn`: consistent reads, optimistic transactions and watches.

mod commit;

use std::sync::Arc;

use elastickv_access::{AuditedCall, CallEffect, Subject};
use elastickv_proto::v1::txn_server::Txn;
use elastickv_proto::v1::{
    BeginRequest, BeginResponse, CommitRequest, CommitResponse, DeleteRangeRequest, DeleteRangeResponse,
    HistoryRequest, HistoryResponse, KeyChange, Pair, ReadRequest, ReadResponse, ReadResult, ScanRequest,
    ScanResponse, Version, WatchRequest, WatchResponse,
};
use elastickv_store::{
    AtomicWrite, ChangeBatch, ChangedVersion, Consistency, Direction, KeyVersion, RangeScan, ReadValue,
    ScannedPair,
};
use futures_util::stream::{BoxStream, StreamExt};
use tonic::{Request, Response, Status};

use super::{RpcResult, wire};
use crate::listener::access::EXPORT_HEADER;
use crate::listener::{Caller, previewed};
use crate::node::Node;

#[derive(Debug)]
pub struct TxnService {
    pub node: Arc<Node>,
}

impl TxnService {
    /// The log never shows a key itself. Without authentication, it cannot say who has used the range.
    async fn subject_of(&self, start: &[u8], end: &[u8]) -> Subject {
        let store = &self.node.store;
        let mut id = "kv".to_owned();
        if store.encrypts_new_data() && store.access().requires_authentication() {
            let range = format!("kv:{}..{}", start.escape_ascii(), end.escape_ascii());
            self.node.conceal(&range).await.logged().clone_into(&mut id);
        }
        Subject::concealed(&wire::range_resource(start, end), id)
    }

    async fn announce_export(
        &self,
        caller: &Caller,
        start: &[u8],
        end: &[u8],
    ) -> Result<AuditedCall, Status> {
        let store = &self.node.store;
        let subject = self.subject_of(start, end).await;
        let mut audit =
            store.access().begin_audit(&caller.actor, caller.address, "Export", &caller.request_id, subject);
        // An operator may have to rescue data during an outage.
        store
            .journal()
            .announce(&mut audit, CallEffect::Repairs)
            .await
            .map_err(|error| self.node.refusal(error))?;
        Ok(audit)
    }
}

impl Txn for TxnService {
    async fn begin(&self, request: Request<BeginRequest>) -> RpcResult<BeginResponse> {
        let (caller, message) = Caller::with_message(request);
        let begun = self.node.store.kv().begin(caller.requester(), wire::read_at(message.at)).await;
        let ts = begun.map_err(|error| self.node.refusal(error))?;
        Ok(Response::new(BeginResponse { ts: ts.get() }))
    }

    async fn read(&self, request: Request<ReadRequest>) -> RpcResult<ReadResponse> {
        let (caller, ReadRequest { ts, keys }) = Caller::with_message(request);
        let read = self.node.store.kv().get_many(caller.requester(), &keys, wire::read_at(ts)).await;
        let read = read.map_err(|error| self.node.refusal(error))?;
        Ok(Response::new(ReadResponse {
            results: read.found.into_iter().map(result).collect(),
            ts: read.at.get(),
            read_at_index: read.index.get(),
        }))
    }

    async fn scan(&self, request: Request<ScanRequest>) -> RpcResult<ScanResponse> {
        let is_export = request.metadata().contains_key(EXPORT_HEADER);
        let (caller, message) = Caller::with_message(request);
        let range = message.range.unwrap_or_default();
        let mut export = None;
        if is_export && message.token.is_empty() {
            export = Some(Box::pin(self.announce_export(&caller, &range.start, &range.end)).await?);
        }
        let scan = RangeScan {
            start: range.start,
            end: range.end,
            at: wire::read_at(message.ts),
            direction: if message.reverse { Direction::Backward } else { Direction::Forward },
            keys_only: message.keys_only,
            limit: wire::limit(message.limit),
            token: wire::token(&message.token)?,
            resumes: true,
            hold: wire::hold(&message.hold)?,
        };
        let read = self.node.store.kv().scan(caller.requester(), &scan, Consistency::Linearizable).await;
        match (export, &read) {
            (Some(export), Ok(_)) => export.succeeded(),
            (Some(export), Err(error)) => export.failed(&format!("{:?}", error.kind())),
            (None, _) => {}
        }
        let read = read.map_err(|error| self.node.refusal(error))?;
        Ok(Response::new(ScanResponse {
            pairs: read.found.pairs.into_iter().map(pair).collect(),
            next_token: read.found.next.map_or_default(|token| token.encode()),
            ts: read.found.at.get(),
            read_at_index: read.index.get(),
            held_until_ms: read.found.held_until.map_or(0, |until| until.unix_ms()),
        }))
    }

    async fn commit(&self, request: Request<CommitRequest>) -> RpcResult<CommitResponse> {
        let (caller, message) = Caller::with_message(request);
        let (request_id, reads) = (wire::request_id(&message.request_id)?, commit::reads(&message)?);
        let conditions =
            message.conditions.into_iter().map(commit::condition).collect::<Result<Vec<_>, _>>()?;
        let changes = message.mutations.into_iter().map(commit::change).collect::<Result<Vec<_>, _>>()?;
        let write = AtomicWrite { request_id, reads, conditions: &conditions, changes: &changes };
        if caller.is_preview {
            let checked = Box::pin(self.node.store.kv().check_write(caller.requester(), &write)).await;
            checked.map_err(|error| self.node.refusal(error))?;
            return Ok(previewed(&["whether the disks have room for the write"]));
        }
        let done = self.node.store.kv().write(caller.requester(), &write).await;
        let done = done.map_err(|error| self.node.refusal(error))?;
        Ok(Response::new(CommitResponse {
            commit_ts: done.commit_ts.get(),
            index: done.index.get(),
            already_applied: done.repeated,
        }))
    }

    async fn history(&self, request: Request<HistoryRequest>) -> RpcResult<HistoryResponse> {
        let (caller, message) = Caller::with_message(request);
        let (from, limit) = (wire::read_at(message.from), wire::limit(message.limit));
        let read = self.node.store.kv().history(caller.requester(), &message.key, from, limit).await;
        let (history, index) = read.map_err(|error| self.node.refusal(error))?;
        Ok(Response::new(HistoryResponse {
            versions: history.versions.into_iter().map(version).collect(),
            next_from: history.next.map_or(0, |next| next.get()),
            read_at_index: index.get(),
        }))
    }

    async fn delete_range(&self, request: Request<DeleteRangeRequest>) -> RpcResult<DeleteRangeResponse> {
        let (caller, message) = Caller::with_message(request);
        let (range, request_id) = (message.range.unwrap_or_default(), wire::request_id(&message.request_id)?);
        caller
            .announce(
                &self.node.store,
                CallEffect::DestroysData,
                self.subject_of(&range.start, &range.end).await,
            )
            .await?;
        if caller.is_preview {
            let checked =
                self.node.store.kv().check_delete_range(caller.requester(), &range.start, &range.end).await;
            checked.map_err(|error| self.node.refusal(error))?;
            return Ok(previewed(&[]));
        }
        let page =
            self.node.store.kv().delete_range(caller.requester(), request_id, &range.start, &range.end).await;
        let page = page.map_err(|error| self.node.refusal(error))?;
        Ok(Response::new(DeleteRangeResponse {
            deleted: page.keys as u64,
            more: page.next.is_some(),
            next_start: page.next.unwrap_or_default(),
            commit_ts: page.done.map_or(0, |done| done.commit_ts.get()),
            index: page.done.map_or(0, |done| done.index.get()),
            already_applied: page.done.is_some_and(|done| done.repeated),
        }))
    }

    type WatchStream = BoxStream<'static, Result<WatchResponse, Status>>;

    async fn watch(&self, request: Request<WatchRequest>) -> RpcResult<Self::WatchStream> {
        let (caller, message) = Caller::with_message(request);
        let (range, after) = (message.range.unwrap_or_default(), wire::read_at(message.after_ts));
        let node = self.node.clone();
        let batches = node.store.kv().watch(caller.requester(), &range.start, &range.end, after).await;
        let batches = batches.map_err(|error| node.refusal(error))?;
        Ok(Response::new(
            batches.map(move |batch| batch.map(changes).map_err(|error| node.refusal(error))).boxed(),
        ))
    }
}

fn changes(batch: ChangeBatch) -> WatchResponse {
    let change =
        |change: ChangedVersion| KeyChange { key: change.key, version: Some(version(change.version)) };
    WatchResponse {
        changes: batch.changes.into_iter().map(change).collect(),
        resolved_ts: batch.resolved.get(),
    }
}

fn result(found: Option<ReadValue>) -> ReadResult {
    match found {
        None => ReadResult::default(),
        Some(ReadValue { value, commit_ts, expire_at }) => {
            ReadResult { found: true, value, commit_ts: commit_ts.get(), expire_at }
        }
    }
}

fn pair(pair: ScannedPair) -> Pair {
    let ScannedPair { key, value, commit_ts, expire_at } = pair;
    Pair { key, value, commit_ts: commit_ts.get(), expire_at }
}

fn version(version: KeyVersion) -> Version {
    let KeyVersion { commit_ts, tombstone, expire_at, value } = version;
    Version { commit_ts: commit_ts.get(), deleted: tombstone, expire_at, value }
}
