//! Executes each forwarded request at most once.
//!
//! If the leader fails, a follower does not know whether its forwarded request was committed. So the leader stores the
//! response in the same transaction as the effects. The follower sends the request to the next leader, which returns
//! the stored response if there is one. The client notices only a delay.

use bytes::Bytes;
use elastickv_store::{REPEAT_WINDOW, Row, StoreError, Transaction};
use elastickv_sys::safety_rules::SafetyRule;
use elastickv_types::millis;
use prost::Message;

use super::request::{Outcome, Request, Response};
use crate::storage::InternalTable;

/// Larger responses are not stored. If such a response is lost, the node closes the client's connection.
const MAX_STORED_BYTES: usize = 1 << 20;

/// The response to an earlier attempt of the request, if that attempt had an effect.
pub fn earlier_response(rows: &Transaction, request: &Request) -> Result<Option<Response>, StoreError> {
    let Some(Row { value, .. }) = rows.get(&key(request))? else { return Ok(None) };
    let Some((sequence, _)) =
        value.split_first_chunk().filter(|_| !SafetyRule::StoredResponses.is_disabled())
    else {
        return Ok(None);
    };
    Ok(match u64::from_be_bytes(*sequence).cmp(&request.sequence) {
        std::cmp::Ordering::Less => None,
        std::cmp::Ordering::Equal => {
            Some(Response::decode(value.slice(sequence.len()..)).unwrap_or_else(|_| lost()))
        }
        std::cmp::Ordering::Greater => Some(lost()),
    })
}

pub fn store_response(rows: &Transaction, request: &Request, response: &Response) -> Result<(), StoreError> {
    let mut value = request.sequence.to_be_bytes().to_vec();
    match response.encoded_len() <= MAX_STORED_BYTES {
        true => value.extend(response.encode_to_vec()),
        false => value.extend(lost().encode_to_vec()),
    }
    let expire_at = Some(rows.now_ms() + 10 * millis(REPEAT_WINDOW));
    rows.put(key(request), Row { value: value.into(), expire_at })
}

fn key(request: &Request) -> Bytes {
    InternalTable::Responses.key(&request.session)
}

fn lost() -> Response {
    Response::new(Outcome::RepliesLost, Vec::new())
}
