//! Executes put and delete requests for a single key.

use elastickv_fsm::{Mutation, Mutations};
use elastickv_proto::{DeleteResponse, PutResponse, RawDeleteResponse, RawPutResponse};
use elastickv_txn::{CommittedWrite, LimitError, WriteRequest};
use prost::Message;

use super::RpcResult;
use super::forward::{RequestKind, on_leader};
use super::wire;
use crate::error_response::ErrorResponse;
use crate::listener::Caller;
use crate::node::Node;

pub trait WriteResponse {
    fn of(done: CommittedWrite) -> Self;
}

macro_rules! write_responses {
    ($($response:ty),+) => {
        $(impl WriteResponse for $response {
            fn of(done: CommittedWrite) -> Self {
                Self {
                    commit_index: done.index.get(),
                    success: true,
                    commit_ts: done.commit_ts.get(),
                    already_applied: done.repeated,
                }
            }
        })+
    };
}
write_responses!(RawPutResponse, RawDeleteResponse, PutResponse, DeleteResponse);

/// Checks the limits, then executes or forwards the write. `mutation` builds the mutation from the expiry time.
pub async fn write<'m, M, T>(
    node: &Node,
    caller: &Caller,
    message: &M,
    (request_id, ttl_ms): (&[u8], u64),
    mutation: impl Fn(u64) -> Mutation<'m>,
) -> RpcResult<T>
where
    M: Message + Clone + 'static,
    T: Message + Default + WriteResponse + 'static,
{
    let request_id = wire::request_id(request_id)?;
    let request = || -> Result<WriteRequest, ErrorResponse> {
        let mutation = mutation(wire::expire_at(node, ttl_ms, 0)?);
        let mutations = Mutations::of([mutation]).map_err(LimitError::from)?;
        Ok(WriteRequest { request_id, mutations, ..WriteRequest::default() })
    };
    let write = request()?;
    node.coordinator.check_limits(&write).map_err(ErrorResponse::from)?;
    on_leader(node, caller, RequestKind::Write, message, || async {
        let write = match ttl_ms {
            0 => write.clone(),
            _ => {
                wire::time_of_leader(node).await?;
                request()?
            }
        };
        let result = node.coordinator.write(write).await;
        result.map(T::of).map_err(|error| ErrorResponse::write(node.group(), error))
    })
    .await
}
