//! Optimistic transactions (`elastickv.v1.Txn`) and timestamps (`Distribution`).

use bytes::Bytes;
use elastickv_proto as pb;
use elastickv_proto::v1;
use futures_util::FutureExt;
use pb::distribution_client::DistributionClient;
use tonic::Streaming;
use v1::txn_client::TxnClient;

use super::{CallResult, Channel, MAX_MESSAGE_BYTES, NodeClient};

impl NodeClient {
    fn txn(&self) -> TxnClient<Channel> {
        TxnClient::new(self.channel.clone()).max_decoding_message_size(MAX_MESSAGE_BYTES)
    }

    /// Begin a transaction: returns the current timestamp for its reads.
    pub async fn begin(&self) -> CallResult<u64> {
        Ok(self.call(self.txn().begin(self.request(v1::BeginRequest { at: 0 })).boxed()).await?.ts)
    }

    /// Read keys at `ts`. If `ts` is zero, read at the current timestamp.
    pub async fn read(&self, ts: u64, keys: Vec<Bytes>) -> CallResult<v1::ReadResponse> {
        self.call(self.txn().read(self.request(v1::ReadRequest { ts, keys })).boxed()).await
    }

    /// Deletes one page of a range.
    pub async fn delete_range(&self, request: v1::DeleteRangeRequest) -> CallResult<v1::DeleteRangeResponse> {
        self.call(self.txn().delete_range(self.request(request)).boxed()).await
    }

    pub async fn scan(&self, request: v1::ScanRequest) -> CallResult<v1::ScanResponse> {
        self.call(self.txn().scan(self.request(request)).boxed()).await
    }

    /// The first page of a key's versions, newest first.
    pub async fn history(&self, key: Bytes) -> CallResult<v1::HistoryResponse> {
        let request = v1::HistoryRequest { key, ..Default::default() };
        self.call(self.txn().history(self.request(request)).boxed()).await
    }

    pub async fn commit(&self, request: v1::CommitRequest) -> CallResult<v1::CommitResponse> {
        self.call(self.txn().commit(self.request(request)).boxed()).await
    }

    /// Starts a watch. The stream has no deadline.
    pub async fn watch(&self, request: v1::WatchRequest) -> CallResult<Streaming<v1::WatchResponse>> {
        self.call(self.txn().watch(self.request(request)).boxed()).await
    }

    /// Allocate consecutive timestamps. Returns the first timestamp and the count.
    pub async fn timestamps(&self, count: u32) -> CallResult<(u64, u32)> {
        let mut service = DistributionClient::new(self.channel());
        let request = pb::GetTimestampRequest { count };
        let response = self.call(service.get_timestamp(self.request(request)).boxed()).await?;
        Ok((response.timestamp, response.count))
    }
}
