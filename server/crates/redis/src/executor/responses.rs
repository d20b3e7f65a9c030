//! The stored responses to forwarded requests. See [`Transaction::earlier_response`].

use bytes::Bytes;
use elastickv_store::{EarlierResponse, StoreError, Transaction};

use super::request::{Outcome, Request, Response};
use crate::storage::InternalTable;

/// Larger responses are not stored. If such a response is lost, the node closes the client's connection.
const MAX_STORED_BYTES: usize = 1 << 20;

/// The response to an earlier attempt of the request, if that attempt had an effect.
pub fn earlier_response(rows: &Transaction, request: &Request) -> Result<Option<Response>, StoreError> {
    Ok(rows.earlier_response(&key(request), request.sequence)?.map(|earlier| match earlier {
        EarlierResponse::Found(response) => response,
        EarlierResponse::Lost => lost(),
    }))
}

pub fn store_response(rows: &Transaction, request: &Request, response: &Response) -> Result<(), StoreError> {
    let bytes: usize = response.replies.iter().map(Bytes::len).sum();
    let stored = if bytes <= MAX_STORED_BYTES { response } else { &lost() };
    rows.store_response(key(request), request.sequence, stored)
}

fn key(request: &Request) -> Bytes {
    InternalTable::Responses.key(&request.session)
}

fn lost() -> Response {
    Response::new(Outcome::RepliesLost, Vec::new())
}
