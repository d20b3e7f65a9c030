//! Validates and converts commit requests.

use elastickv_proto::v1::condition::Expected;
use elastickv_proto::v1::{CommitRequest, Condition, Mutation, mutation};
use elastickv_store::{ExpectedKeyState, Expiry, KeyCondition, KeySpan, KeyUpdate, LimitError, ReadSet};
use elastickv_types::{ErrorReason, Timestamp};

use super::super::wire;
use crate::error_response::ErrorResponse;

fn incomplete(text: &str) -> ErrorResponse {
    ErrorResponse::bad_request(ErrorReason::BadTransaction, text)
}

pub fn reads(message: &CommitRequest) -> Result<Option<ReadSet>, ErrorResponse> {
    let Some(mut reads) = ReadSet::builder(Timestamp::from_u64(message.start_ts)) else {
        return match message.read_keys.is_empty() && message.read_ranges.is_empty() {
            true => Ok(None),
            false => Err(incomplete("the start timestamp of the reads is missing")),
        };
    };
    for key in &message.read_keys {
        reads.key(key).map_err(LimitError::from)?;
    }
    reads.spans(
        message.read_ranges.iter().map(|range| KeySpan { start: &range.start, end: &range.end }).collect(),
    );
    Ok(Some(reads.build()))
}

pub fn condition(message: Condition) -> Result<KeyCondition, ErrorResponse> {
    let expected = match message.expected {
        Some(Expected::Absent(_)) => ExpectedKeyState::Absent,
        Some(Expected::Exists(_)) => ExpectedKeyState::Exists,
        Some(Expected::Version(at)) => ExpectedKeyState::Version(Timestamp::from_u64(at)),
        None => return Err(incomplete("a condition has no expected state")),
    };
    Ok(KeyCondition { key: message.key, expected })
}

pub fn change(Mutation { key, change, ttl_ms, expire_at }: Mutation) -> Result<KeyUpdate, ErrorResponse> {
    match (change, wire::expiry(ttl_ms, expire_at)?) {
        (Some(mutation::Change::Put(value)), expiry) => Ok(KeyUpdate::Put { key, value, expiry }),
        (Some(mutation::Change::Delete(_)), Expiry::Never) => Ok(KeyUpdate::Delete { key }),
        (Some(mutation::Change::Delete(_)), _) => Err(incomplete("a deletion cannot have an expiry time")),
        (None, _) => Err(incomplete("a mutation must be a put or a deletion")),
    }
}
