//! Lets a procedure execute each forwarded request at most once.
//!
//! If the leader fails, a follower does not know whether its forwarded request was committed. So the leader stores the
//! response in the same transaction as the effects. The follower sends the request to the next leader, which returns
//! the stored response if there is one. The client notices only a delay.
//!
//! The first attempt may still be on its way when the request is repeated. So the response to a repeated request is
//! stored even if the request wrote nothing. The first attempt then conflicts with it, or finds it.
//!
//! Each connection has one row. It contains the sequence number of the last request that has written, and its response.

use std::cmp::Ordering;

use bytes::Bytes;
use elastickv_fsm::serialized;
use elastickv_sys::safety_rules::SafetyRule;
use elastickv_types::millis;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::{REPEAT_WINDOW, Row, StoreError, Transaction};

/// The result of an earlier attempt that had an effect.
#[derive(Debug)]
pub enum EarlierResponse<M> {
    Found(M),
    /// The request must not run again, but its response is unknown.
    Lost,
}

impl Transaction {
    /// Returns `None` if the request has had no effect so far.
    pub fn earlier_response<M: DeserializeOwned>(
        &self,
        key: &Bytes,
        sequence: u64,
    ) -> Result<Option<EarlierResponse<M>>, StoreError> {
        let Some(Row { value, .. }) = self.get(key)? else { return Ok(None) };
        let Some((stored, response)) =
            value.split_first_chunk().filter(|_| !SafetyRule::StoredResponses.is_disabled())
        else {
            return Ok(None);
        };
        Ok(match u64::from_be_bytes(*stored).cmp(&sequence) {
            Ordering::Less => None,
            Ordering::Equal => {
                Some(serialized::decode(response).map_or(EarlierResponse::Lost, EarlierResponse::Found))
            }
            Ordering::Greater => Some(EarlierResponse::Lost),
        })
    }

    pub fn store_response(
        &self,
        key: Bytes,
        sequence: u64,
        response: &impl Serialize,
    ) -> Result<(), StoreError> {
        let value = [sequence.to_be_bytes().as_slice(), &serialized::encode(response)].concat().into();
        self.put(key, Row { value, expire_at: Some(self.now_ms() + 10 * millis(REPEAT_WINDOW)) })
    }
}
