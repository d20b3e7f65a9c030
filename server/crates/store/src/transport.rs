//! The calls that the store sends to other members. The server implements them with gRPC.

use std::fmt::Debug;
use std::num::NonZeroU32;
use std::time::Duration;

use bytes::Bytes;
use elastickv_consensus::Member;
use elastickv_types::{LogIndex, RequestId, Timestamp};
use futures_util::future::BoxFuture;

use crate::{
    CommittedWrite, Consistency, DeleteRangeResult, EncodedCall, KeyHistory, Mutations, RangeScan, ReadAt,
    ReadOutput, ReadValue, ScanPage, StoreError, Write,
};

#[derive(Debug)]
pub enum TransportError {
    /// There was no connection, so the call had no effect.
    NotSent,
    /// The call may have had an effect.
    ConnectionLost,
    Failed(StoreError),
}

/// Dropping this future cancels the call on the other member.
pub type TransportFuture<T> = BoxFuture<'static, Result<T, TransportError>>;

/// The receiver of a forwarded request.
#[derive(Debug)]
pub struct Destination<'a> {
    pub member: Member,
    /// See [`crate::Requester::request_id`].
    pub request_id: &'a str,
}

/// Each method calls the method of [`crate::Store`] with the same name on another member, with the origin
/// [`crate::CallOrigin::Forwarded`]. The caller limits the time.
pub trait Transport: Debug + Send + Sync {
    fn serve_call(&self, to: Member, call: EncodedCall) -> TransportFuture<Bytes>;

    fn begin(&self, to: Destination<'_>, at: ReadAt) -> TransportFuture<Timestamp>;

    fn allocate_timestamps(&self, to: Destination<'_>, count: NonZeroU32) -> TransportFuture<Timestamp>;

    fn get(
        &self,
        to: Destination<'_>,
        key: &Bytes,
        at: ReadAt,
        consistency: Consistency,
    ) -> TransportFuture<ReadOutput<Option<ReadValue>>>;

    fn get_many(
        &self,
        to: Destination<'_>,
        keys: &[Bytes],
        at: ReadAt,
    ) -> TransportFuture<ReadOutput<Vec<Option<ReadValue>>>>;

    /// The scan is linearizable.
    fn scan(&self, to: Destination<'_>, scan: RangeScan) -> TransportFuture<ReadOutput<ScanPage>>;

    fn history(
        &self,
        to: Destination<'_>,
        key: &Bytes,
        from: ReadAt,
        limit: Option<usize>,
    ) -> TransportFuture<(KeyHistory, LogIndex)>;

    fn write(&self, to: Destination<'_>, write: &Write<'_>) -> TransportFuture<CommittedWrite>;

    fn delete_range(
        &self,
        to: Destination<'_>,
        request_id: Option<RequestId>,
        start: &Bytes,
        end: &Bytes,
    ) -> TransportFuture<DeleteRangeResult>;

    fn prewrite(
        &self,
        to: Destination<'_>,
        start_ts: Timestamp,
        ttl: Option<Duration>,
        mutations: &Mutations,
    ) -> TransportFuture<()>;

    fn commit(
        &self,
        to: Destination<'_>,
        start_ts: Timestamp,
        keys: &[Bytes],
    ) -> TransportFuture<CommittedWrite>;

    fn roll_back(&self, to: Destination<'_>, start_ts: Timestamp) -> TransportFuture<()>;
}
