//! Converts the operations of the store to requests, and responses back to results. The services in `rpc` do the
//! reverse.

use bytes::Bytes;
use elastickv_proto::v1::condition::Expected;
use elastickv_proto::v1::mutation;
use elastickv_proto::{KeyError, Kv, RawGetRequest, RawGetResponse, ReadConsistency, v1};
use elastickv_store::{
    Change, CommittedWrite, Consistency, DeleteRangeResult, Direction, ExpectedKeyState, Expiry,
    KeyCondition, KeyHistory, KeySpan, KeyVersion, Mutation, RangeScan, ReadAt, ReadOutput, ReadSet,
    ReadValue, ScanPage, ScanToken, ScannedPair, StepRejection, StoreError, Write,
};
use elastickv_txn::ReadFailure;
use elastickv_types::{LogIndex, RequestId, Timestamp, millis};

pub fn read_at(at: ReadAt) -> u64 {
    match at {
        ReadAt::Newest => 0,
        ReadAt::Timestamp(at) => at.get(),
    }
}

pub fn limit(limit: Option<usize>) -> u32 {
    limit.map_or(0, |limit| limit.try_into().unwrap_or(u32::MAX))
}

pub fn request_id(id: Option<RequestId>) -> Bytes {
    id.map_or_else(Bytes::new, |id| Bytes::copy_from_slice(id.as_bytes()))
}

pub fn get_request(key: &Bytes, at: ReadAt, consistency: Consistency) -> RawGetRequest {
    let consistency = match consistency {
        Consistency::Linearizable => ReadConsistency::Linearizable,
        Consistency::Stale => ReadConsistency::Stale,
    };
    RawGetRequest { key: key.clone(), ts: read_at(at), group_id: 0, consistency: consistency.into() }
}

pub fn scan_request(scan: &RangeScan) -> v1::ScanRequest {
    v1::ScanRequest {
        ts: read_at(scan.at),
        range: Some(v1::KeyRange { start: scan.start.clone(), end: scan.end.clone() }),
        reverse: scan.direction == Direction::Backward,
        keys_only: scan.keys_only,
        limit: limit(scan.limit),
        token: scan.token.as_ref().map_or_else(Bytes::new, ScanToken::encode),
        hold: scan.hold.map_or_else(Bytes::new, |hold| Bytes::copy_from_slice(hold.as_bytes())),
    }
}

pub fn commit_request(write: &Write<'_>) -> v1::CommitRequest {
    let range = |KeySpan { start, end }| v1::KeyRange {
        start: Bytes::copy_from_slice(start),
        end: Bytes::copy_from_slice(end),
    };
    v1::CommitRequest {
        start_ts: write.reads.as_ref().map_or(0, |reads| reads.at().get()),
        read_keys: write.reads.iter().flat_map(ReadSet::keys).map(Bytes::copy_from_slice).collect(),
        read_ranges: write.reads.iter().flat_map(ReadSet::spans).map(range).collect(),
        conditions: write.conditions.iter().map(condition).collect(),
        mutations: write.changes.iter().map(change).collect(),
        request_id: request_id(write.request_id),
    }
}

fn condition(condition: &KeyCondition) -> v1::Condition {
    let expected = match condition.expected {
        ExpectedKeyState::Absent => Expected::Absent(v1::Absent {}),
        ExpectedKeyState::Exists => Expected::Exists(v1::Exists {}),
        ExpectedKeyState::Version(at) => Expected::Version(at.get()),
    };
    v1::Condition { key: condition.key.clone(), expected: Some(expected) }
}

fn change(change: &Change) -> v1::Mutation {
    let (kind, expiry) = match change {
        Change::Put { value, expiry, .. } => (mutation::Change::Put(value.clone()), *expiry),
        Change::Delete { .. } => (mutation::Change::Delete(v1::Delete {}), Expiry::Never),
    };
    let (ttl_ms, expire_at) = match expiry {
        Expiry::Never => (0, 0),
        Expiry::At(at) => (0, at),
        Expiry::After(ttl) => (millis(ttl).max(1), 0),
    };
    v1::Mutation { key: change.key().clone(), change: Some(kind), ttl_ms, expire_at }
}

pub fn locked_pair(mutation: Mutation<'_>) -> Kv {
    let pair = Kv { key: Bytes::copy_from_slice(mutation.key()), ..Kv::default() };
    match mutation {
        Mutation::Put { value, .. } => Kv { value: Bytes::copy_from_slice(value), ..pair },
        Mutation::Delete { .. } => Kv { delete: true, ..pair },
    }
}

fn output<T>(index: u64, at: u64, found: T) -> ReadOutput<T> {
    ReadOutput { index: LogIndex::new(index), at: Timestamp::from_u64(at), found }
}

fn timestamp(raw: u64) -> Option<Timestamp> {
    (raw != 0).then(|| Timestamp::from_u64(raw))
}

pub fn value(response: RawGetResponse) -> Result<ReadOutput<Option<ReadValue>>, StoreError> {
    let RawGetResponse { read_at_index, value, exists, commit_ts, read_ts, expire_at } = response;
    let found = ReadValue { value, commit_ts: Timestamp::from_u64(commit_ts), expire_at };
    Ok(output(read_at_index, read_ts, exists.then_some(found)))
}

pub fn values(response: v1::ReadResponse) -> Result<ReadOutput<Vec<Option<ReadValue>>>, StoreError> {
    let value = |v1::ReadResult { found, value, commit_ts, expire_at }| {
        found.then_some(ReadValue { value, commit_ts: Timestamp::from_u64(commit_ts), expire_at })
    };
    Ok(output(response.read_at_index, response.ts, response.results.into_iter().map(value).collect()))
}

pub fn page(scan: &RangeScan, response: v1::ScanResponse) -> Result<ReadOutput<ScanPage>, StoreError> {
    let v1::ScanResponse { pairs, next_token, ts, read_at_index, held_until_ms } = response;
    let next = (!next_token.is_empty()).then(|| ScanToken::decode(&next_token));
    let next = next.transpose().map_err(|_| StoreError::MalformedMessage)?;
    let truncated = next.is_some() && scan.limit.is_none_or(|limit| pairs.len() < limit);
    if truncated && !scan.resumes {
        return Err(ReadFailure::ScanTooLarge { pairs: pairs.len() }.into());
    }
    let pair = |v1::Pair { key, value, commit_ts, expire_at }| ScannedPair {
        key,
        value,
        commit_ts: Timestamp::from_u64(commit_ts),
        expire_at,
    };
    let (pairs, at) = (pairs.into_iter().map(pair).collect(), Timestamp::from_u64(ts));
    let held_until = (held_until_ms != 0).then(|| Timestamp::from_unix_ms(held_until_ms));
    Ok(output(read_at_index, ts, ScanPage { pairs, truncated, next, at, held_until }))
}

pub fn history(response: v1::HistoryResponse) -> Result<(KeyHistory, LogIndex), StoreError> {
    let version = |v1::Version { commit_ts, deleted, expire_at, value }| KeyVersion {
        commit_ts: Timestamp::from_u64(commit_ts),
        tombstone: deleted,
        expire_at,
        value,
    };
    let versions = response.versions.into_iter().map(version).collect();
    Ok((KeyHistory { versions, next: timestamp(response.next_from) }, LogIndex::new(response.read_at_index)))
}

pub fn committed(commit_ts: u64, index: u64, repeated: bool) -> CommittedWrite {
    CommittedWrite { commit_ts: Timestamp::from_u64(commit_ts), index: LogIndex::new(index), repeated }
}

pub fn deleted(response: v1::DeleteRangeResponse) -> Result<DeleteRangeResult, StoreError> {
    let v1::DeleteRangeResponse { deleted, more, next_start, commit_ts, index, already_applied } = response;
    Ok(DeleteRangeResult {
        keys: deleted.try_into().map_err(|_| StoreError::MalformedMessage)?,
        next: more.then_some(next_start),
        done: (commit_ts != 0).then(|| committed(commit_ts, index, already_applied)),
    })
}

pub fn rejected(errors: Vec<KeyError>) -> StoreError {
    let rejection = |KeyError { message, retryable, reason, key, commit_ts, until_ms }| StepRejection {
        reason,
        message,
        retryable,
        key,
        commit_ts,
        until_ms,
    };
    StoreError::Rejected(errors.into_iter().map(rejection).collect())
}
