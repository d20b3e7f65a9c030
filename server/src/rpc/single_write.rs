//! Executes put and delete requests for a single key.

use elastickv_proto::{DeleteResponse, PutResponse, RawDeleteResponse, RawPutResponse};
use elastickv_store::{AtomicWrite, CommittedWrite, KeyUpdate};
use tonic::Response;

use super::{RpcResult, wire};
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

pub(crate) async fn write<T: WriteResponse>(
    node: &Node,
    caller: &Caller,
    request_id: &[u8],
    change: KeyUpdate,
) -> RpcResult<T> {
    let write = AtomicWrite {
        request_id: wire::request_id(request_id)?,
        changes: &[change],
        ..AtomicWrite::default()
    };
    let done =
        node.store.kv().write(caller.requester(), &write).await.map_err(|error| node.refusal(error))?;
    Ok(Response::new(T::of(done)))
}
