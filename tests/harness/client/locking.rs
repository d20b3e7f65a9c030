//! Locking transactions (`TransactionalKV`).

use bytes::Bytes;
use elastickv_proto as pb;
use futures_util::FutureExt;
use pb::transactional_kv_client::TransactionalKvClient;

use super::{CallResult, Channel, MAX_MESSAGE_BYTES, NodeClient};

impl NodeClient {
    pub fn transactional_kv(&self) -> TransactionalKvClient<Channel> {
        TransactionalKvClient::new(self.channel.clone()).max_decoding_message_size(MAX_MESSAGE_BYTES)
    }

    /// Send a *PreWrite*. Returns the conflicts, or an empty list if all keys are locked.
    pub async fn lock(
        &self,
        start_ts: u64,
        lock_ttl: u64,
        mutations: Vec<pb::Kv>,
    ) -> CallResult<Vec<pb::KeyError>> {
        let request = pb::PreWriteRequest { mutations, start_ts, lock_ttl };
        Ok(self.call(self.transactional_kv().pre_write(self.request(request)).boxed()).await?.errors)
    }

    pub async fn commit_locked(&self, start_ts: u64, keys: Vec<Bytes>) -> CallResult<pb::CommitResponse> {
        let request = pb::CommitRequest { start_ts, keys };
        self.call(self.transactional_kv().commit(self.request(request)).boxed()).await
    }

    pub async fn roll_back(&self, start_ts: u64) -> CallResult<bool> {
        let request = pb::RollbackRequest { start_ts };
        Ok(self.call(self.transactional_kv().rollback(self.request(request)).boxed()).await?.success)
    }
}
