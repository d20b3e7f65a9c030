//! Validates and converts fields that are common to several requests.

use std::sync::Arc;
use std::time::Duration;

use elastickv_fsm::{ReasonText, request_created_at};
use elastickv_store::{Expiry, Group, HoldId, ReadAt, ScanToken};
use elastickv_types::{ErrorReason, GroupId, LocalEpoch, NodeName, RequestId, Span, Timestamp};

use crate::error_response::ErrorResponse;
use crate::node::Node;

pub fn node_name(text: &str) -> Result<NodeName, ErrorResponse> {
    text.parse().map_err(|error| ErrorResponse::bad_request(ErrorReason::BadNodeName, error))
}

pub fn local_epoch(raw: u32) -> Result<LocalEpoch, ErrorResponse> {
    LocalEpoch::from_wire(raw)
        .map_err(|error| ErrorResponse::bad_request(ErrorReason::LocalEpochOutOfRange, error))
}

/// A group that has a replica on this node. Zero means the control group.
pub fn group(node: &Node, raw: u64) -> Result<Arc<Group>, ErrorResponse> {
    node.group_named(raw).ok_or_else(|| unknown_group(raw))
}

/// Fails unless the group exists on some node.
pub fn check_group(node: &Node, raw: u64) -> Result<(), ErrorResponse> {
    let data_group = GroupId::from_u64(raw).filter(|group| *group != GroupId::CONTROL);
    match data_group.is_none_or(|group| node.store.groups().catalog().groups.contains_key(&group)) {
        true => Ok(()),
        false => Err(unknown_group(raw)),
    }
}

pub fn unknown_group(raw: u64) -> ErrorResponse {
    ErrorResponse::bad_request(ErrorReason::UnknownGroup, format!("unknown group {raw}")).with("value", raw)
}

/// Zero means the current time.
pub fn read_at(ts: u64) -> ReadAt {
    if ts == 0 { ReadAt::Newest } else { ReadAt::Timestamp(Timestamp::from_u64(ts)) }
}

/// Returns `None` if the request has no id. Such a request is not idempotent.
pub fn request_id(given: &[u8]) -> Result<Option<RequestId>, ErrorResponse> {
    if given.is_empty() {
        return Ok(None);
    }
    let id = RequestId::from_slice(given).ok_or_else(|| {
        ErrorResponse::bad_request(ErrorReason::BadRequestId, "a request id must have 16 bytes")
            .with("limit", 16)
            .with("value", given.len())
    })?;
    // The server remembers only recent ids, so it must know the age of an id. A UUID of version 7 contains its creation
    // time.
    match request_created_at(&id) {
        Some(_) => Ok(Some(id)),
        None => Err(ErrorResponse::bad_request(
            ErrorReason::BadRequestId,
            "a request id must be a UUID of version 7",
        )),
    }
}

/// Zero means that a field is absent.
pub fn expiry(ttl_ms: u64, expire_at: u64) -> Result<Expiry, ErrorResponse> {
    match (ttl_ms, expire_at) {
        (0, 0) => Ok(Expiry::Never),
        (0, expire_at) => Ok(Expiry::At(expire_at)),
        (ttl_ms, 0) => Ok(Expiry::After(Duration::from_millis(ttl_ms))),
        _ => Err(ErrorResponse::bad_request(
            ErrorReason::BadExpiry,
            "a value can have a TTL or an expiry time, but not both",
        )),
    }
}

/// The position where a scan continues. `None` at the beginning.
pub fn token(given: &[u8]) -> Result<Option<ScanToken>, ErrorResponse> {
    if given.is_empty() {
        return Ok(None);
    }
    ScanToken::decode(given)
        .map(Some)
        .map_err(|error| ErrorResponse::bad_request(ErrorReason::MalformedToken, error))
}

/// Parses the id of a hold, which keeps the timestamp of a scan readable. `None` if the request has no hold.
pub fn hold(given: &[u8]) -> Result<Option<HoldId>, ErrorResponse> {
    if given.is_empty() {
        return Ok(None);
    }
    let bad = || ErrorResponse::bad_request(ErrorReason::BadHold, "a hold must have 16 bytes");
    HoldId::from_slice(given).map(Some).ok_or_else(|| bad().with("limit", 16).with("value", given.len()))
}

/// Validates the caller's reason for a change. The reason is stored in the history of operations.
pub fn reason(text: String) -> Result<ReasonText, ErrorResponse> {
    ReasonText::new(text)
        .ok_or_else(|| ErrorResponse::malformed("the reason is too long, or has more than one line"))
}

/// The requested limit. Zero and negative numbers mean no limit.
pub fn limit(given: impl TryInto<usize>) -> Option<usize> {
    given.try_into().ok().filter(|limit| *limit > 0)
}

/// A range of gRPC keys in the journal: `kv:PREFIX*`, or else `kv:START..END`. The keys are in the notation `escaped`.
pub fn range_resource(start: &[u8], end: &[u8]) -> String {
    if Span::with_prefix(start).end == end {
        format!("kv:{}*", escaped(start))
    } else {
        format!("kv:{}..{}", escaped(start), escaped(end))
    }
}

fn escaped(key: &[u8]) -> String {
    let escape = |bytes: &[u8]| bytes.iter().map(|byte| format!("\\x{byte:02x}")).collect::<String>();
    let mut text = String::new();
    for chunk in key.utf8_chunks() {
        for letter in chunk.valid().chars() {
            if letter.is_control() || matches!(letter, '\\' | '*') {
                text += &escape(letter.to_string().as_bytes());
            } else {
                text.push(letter);
            }
        }
        text += &escape(chunk.invalid());
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_id_must_be_a_uuid_of_version_7() {
        let mut id = [0; 16];
        (id[6], id[8]) = (0x70, 0x80);
        assert_eq!(request_id(&id).unwrap(), Some(RequestId::from_bytes(id)));
        assert_eq!(request_id(&[]).unwrap(), None);
        id[6] = 0x40;
        for bad in [&id[..], &id[..15], &[0x70; 17]] {
            assert_eq!(request_id(bad).unwrap_err().reason, "BadRequestId");
        }
    }

    #[test]
    fn zero_and_negative_limits_mean_no_limit() {
        assert_eq!((limit(0_u32), limit(-1_i64), limit(7_u32)), (None, None, Some(7)));
    }

    #[test]
    fn an_invalid_token_is_rejected() {
        assert!(token(b"").unwrap().is_none());
        assert_eq!(token(b"\x01no").unwrap_err().reason, "MalformedToken");
    }
}
