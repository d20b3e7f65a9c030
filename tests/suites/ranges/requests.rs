//! Parts of requests.

use bytes::Bytes;
use elastickv_proto::v1;
use elastickv_tests::client::request_id;

pub fn put(key: impl Into<Bytes>, value: impl Into<Bytes>) -> v1::Mutation {
    let change = Some(v1::mutation::Change::Put(value.into()));
    v1::Mutation { key: key.into(), change, ..Default::default() }
}

/// An idempotent write without reads.
pub fn commit_of(mutations: impl IntoIterator<Item = v1::Mutation>) -> v1::CommitRequest {
    let mutations = mutations.into_iter().collect();
    v1::CommitRequest { mutations, request_id: request_id(), ..Default::default() }
}
