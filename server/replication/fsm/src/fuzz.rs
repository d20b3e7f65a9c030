//! Entry points for fuzzers. They panic if an invariant does not hold.

use bytes::{Buf, Bytes};
use elastickv_types::GroupId;

use crate::codec::{decode_payload, encode_payload};
use crate::state::GroupState;

/// Decodes the input as a payload. If that succeeds, encoding the command again must give the same bytes.
pub fn payload(data: &[u8]) {
    if let Ok(command) = decode_payload(Bytes::copy_from_slice(data)) {
        assert!(encode_payload(&command) == data, "a command has two encodings");
    }
}

/// Decodes the input as the state records of a group. The first byte is the group id. Then keys and values
/// alternate, each with a length prefix of two bytes. If decoding succeeds, writing and reading the records
/// again must give the same state.
pub fn records(data: &[u8]) {
    let mut rest = Bytes::copy_from_slice(data);
    let group = rest.try_get_u8().ok().and_then(|raw| GroupId::from_u64(u64::from(raw)));
    let records = std::iter::from_fn(|| Some((part(&mut rest)?, part(&mut rest)?)));
    if let Ok(state) = GroupState::from_records(group.unwrap_or(GroupId::CONTROL), records) {
        let again = GroupState::from_records(group.unwrap_or(GroupId::CONTROL), state.records());
        assert_eq!(again, Ok(state), "the state changes in a round trip");
    }
}

fn part(rest: &mut Bytes) -> Option<Bytes> {
    let len = usize::from(rest.try_get_u16().ok()?);
    (len <= rest.len()).then(|| rest.split_to(len))
}
