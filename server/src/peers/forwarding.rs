//! Sends the requests of the store to other members.
//!
//! A data operation is sent as a public RPC with the header [`FORWARDED_HEADER`]. So members of different releases
//! understand each other during a rolling upgrade.

mod messages;

use std::num::NonZeroU32;
use std::time::Duration;

use bytes::Bytes;
use elastickv_consensus::Member;
use elastickv_proto as proto;
use elastickv_proto::v1;
use elastickv_store::{
    CommittedWrite, Consistency, DeleteRangeResult, Destination, EncodedCall, KeyHistory, MemoryExhausted,
    Mutations, RangeScan, ReadAt, ReadOutput, ReadValue, ScanPage, StoreError, Transport, TransportError,
    TransportFuture, Write,
};
use elastickv_types::{GroupId, LogIndex, RequestId, Timestamp, millis};
use http::uri::PathAndQuery;
use prost::Message;
use tonic::client::Grpc;
use tonic::metadata::MetadataValue;
use tonic::{Request, Status};
use tonic_prost::ProstCodec;

use super::Peers;
use crate::access::{CLUSTER_HEADER, FORWARDED_HEADER, REQUEST_ID_HEADER};
use crate::error_response::remote_error;
use crate::listener::{BoundedChannel, is_refused_response};
use crate::net;

pub(super) fn transport_error(status: &Status) -> TransportError {
    match remote_error(status) {
        Some(error) => TransportError::Failed(StoreError::Remote(error.into())),
        None if is_refused_response(status) => TransportError::Failed(MemoryExhausted.into()),
        None if net::never_sent(status) => TransportError::NotSent,
        None => TransportError::ConnectionLost,
    }
}

impl Peers {
    fn forward<M, R, T>(
        &self,
        to: Destination<'_>,
        path: &'static str,
        message: M,
        convert: impl FnOnce(R) -> Result<T, StoreError> + Send + 'static,
    ) -> TransportFuture<T>
    where
        M: Message + 'static,
        R: Message + Default + 'static,
    {
        let mut request = Request::new(message);
        let headers = request.metadata_mut();
        headers.insert(FORWARDED_HEADER, MetadataValue::from_static("1"));
        if let Some(id) = self.identity.cluster_id().and_then(|id| id.to_string().parse().ok()) {
            headers.insert(CLUSTER_HEADER, id);
        }
        if let Ok(id) = to.request_id.parse() {
            headers.insert(REQUEST_ID_HEADER, id);
        }
        let channel = self.connections.to(&to.member.name, &to.member.address);
        let channel = channel.map(|channel| BoundedChannel::new(channel, &self.memory));
        Box::pin(async move {
            let mut client = Grpc::new(channel.map_err(|_| TransportError::NotSent)?)
                .max_decoding_message_size(net::LARGEST_MESSAGE)
                .max_encoding_message_size(net::LARGEST_MESSAGE);
            client.ready().await.map_err(|_| TransportError::NotSent)?;
            let response =
                client.unary(request, PathAndQuery::from_static(path), ProstCodec::default()).await;
            convert(response.map_err(|status| transport_error(&status))?.into_inner())
                .map_err(TransportError::Failed)
        })
    }
}

impl Transport for Peers {
    fn serve_call(&self, to: Member, call: EncodedCall) -> TransportFuture<Bytes> {
        let connections = self.connections.for_calls(&to.name, &to.address);
        let EncodedCall { procedure, request, needs_leader, is_repeated } = call;
        let envelope = Some(self.envelope(GroupId::CONTROL, &to));
        let request = v1::CallRequest { envelope, procedure, request, needs_leader, is_repeated };
        let memory = self.memory.clone();
        Box::pin(
            async move { connections.map_err(|_| TransportError::NotSent)?.call(request, &memory).await },
        )
    }

    fn begin(&self, to: Destination<'_>, at: ReadAt) -> TransportFuture<Timestamp> {
        let request = v1::BeginRequest { at: messages::read_at(at) };
        let convert = |response: v1::BeginResponse| Ok(Timestamp::from_u64(response.ts));
        self.forward(to, "/elastickv.v1.Txn/Begin", request, convert)
    }

    fn allocate_timestamps(&self, to: Destination<'_>, count: NonZeroU32) -> TransportFuture<Timestamp> {
        let request = proto::GetTimestampRequest { count: count.get() };
        let convert = |response: proto::GetTimestampResponse| Ok(Timestamp::from_u64(response.timestamp));
        self.forward(to, "/Distribution/GetTimestamp", request, convert)
    }

    fn get(
        &self,
        to: Destination<'_>,
        key: &Bytes,
        at: ReadAt,
        consistency: Consistency,
    ) -> TransportFuture<ReadOutput<Option<ReadValue>>> {
        self.forward(to, "/RawKV/RawGet", messages::get_request(key, at, consistency), messages::value)
    }

    fn get_many(
        &self,
        to: Destination<'_>,
        keys: &[Bytes],
        at: ReadAt,
    ) -> TransportFuture<ReadOutput<Vec<Option<ReadValue>>>> {
        let request = v1::ReadRequest { ts: messages::read_at(at), keys: keys.to_vec() };
        self.forward(to, "/elastickv.v1.Txn/Read", request, messages::values)
    }

    fn scan(&self, to: Destination<'_>, scan: RangeScan) -> TransportFuture<ReadOutput<ScanPage>> {
        let request = messages::scan_request(&scan);
        self.forward(to, "/elastickv.v1.Txn/Scan", request, move |response| messages::page(&scan, response))
    }

    fn history(
        &self,
        to: Destination<'_>,
        key: &Bytes,
        from: ReadAt,
        limit: Option<usize>,
    ) -> TransportFuture<(KeyHistory, LogIndex)> {
        let (key, from, limit) = (key.clone(), messages::read_at(from), messages::limit(limit));
        self.forward(
            to,
            "/elastickv.v1.Txn/History",
            v1::HistoryRequest { key, from, limit },
            messages::history,
        )
    }

    fn write(&self, to: Destination<'_>, write: &Write<'_>) -> TransportFuture<CommittedWrite> {
        let convert = |done: v1::CommitResponse| {
            Ok(messages::committed(done.commit_ts, done.index, done.already_applied))
        };
        self.forward(to, "/elastickv.v1.Txn/Commit", messages::commit_request(write), convert)
    }

    fn delete_range(
        &self,
        to: Destination<'_>,
        request_id: Option<RequestId>,
        start: &Bytes,
        end: &Bytes,
    ) -> TransportFuture<DeleteRangeResult> {
        let range = Some(v1::KeyRange { start: start.clone(), end: end.clone() });
        let request = v1::DeleteRangeRequest { range, request_id: messages::request_id(request_id) };
        self.forward(to, "/elastickv.v1.Txn/DeleteRange", request, messages::deleted)
    }

    fn prewrite(
        &self,
        to: Destination<'_>,
        start_ts: Timestamp,
        ttl: Option<Duration>,
        mutations: &Mutations,
    ) -> TransportFuture<()> {
        let request = proto::PreWriteRequest {
            mutations: mutations.iter().map(messages::locked_pair).collect(),
            start_ts: start_ts.get(),
            lock_ttl: ttl.map_or(0, millis),
        };
        let convert = |response: proto::PreCommitResponse| match response.errors.is_empty() {
            true => Ok(()),
            false => Err(messages::rejected(response.errors)),
        };
        self.forward(to, "/TransactionalKV/PreWrite", request, convert)
    }

    fn commit(
        &self,
        to: Destination<'_>,
        start_ts: Timestamp,
        keys: &[Bytes],
    ) -> TransportFuture<CommittedWrite> {
        let request = proto::CommitRequest { start_ts: start_ts.get(), keys: keys.to_vec() };
        let convert = |done: proto::CommitResponse| match done.success {
            true => Ok(messages::committed(done.commit_ts, done.commit_index, done.already_applied)),
            false => Err(messages::rejected(done.errors)),
        };
        self.forward(to, "/TransactionalKV/Commit", request, convert)
    }

    fn roll_back(&self, to: Destination<'_>, start_ts: Timestamp) -> TransportFuture<()> {
        let request = proto::RollbackRequest { start_ts: start_ts.get() };
        self.forward(to, "/TransactionalKV/Rollback", request, |_: proto::RollbackResponse| Ok(()))
    }
}
