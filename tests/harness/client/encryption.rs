//! Calls of the services `EncryptionAdmin` and `elastickv.v1.Encryption`.

use elastickv_proto as pb;
use elastickv_proto::v1;
use futures_util::FutureExt;
use pb::encryption_admin_client::EncryptionAdminClient;
use v1::encryption_client::EncryptionClient;

use super::{CallResult, Channel, NodeClient};

impl NodeClient {
    pub fn encryption_admin(&self) -> EncryptionAdminClient<Channel> {
        EncryptionAdminClient::new(self.channel())
    }

    pub fn encryption(&self) -> EncryptionClient<Channel> {
        EncryptionClient::new(self.channel())
    }

    pub async fn bootstrap_encryption(
        &self,
        request: pb::BootstrapEncryptionRequest,
    ) -> CallResult<pb::BootstrapEncryptionResponse> {
        self.call(self.encryption_admin().bootstrap_encryption(self.request(request)).boxed()).await
    }

    pub async fn enable_storage(&self) -> CallResult<pb::EnableStorageEnvelopeResponse> {
        self.enable_storage_with(pb::EnableStorageEnvelopeRequest::default()).await
    }

    pub async fn enable_storage_with(
        &self,
        request: pb::EnableStorageEnvelopeRequest,
    ) -> CallResult<pb::EnableStorageEnvelopeResponse> {
        self.call(self.encryption_admin().enable_storage_envelope(self.request(request)).boxed()).await
    }

    pub async fn enable_raft(&self) -> CallResult<pb::EnableRaftEnvelopeResponse> {
        self.enable_raft_with(pb::EnableRaftEnvelopeRequest::default()).await
    }

    pub async fn enable_raft_with(
        &self,
        request: pb::EnableRaftEnvelopeRequest,
    ) -> CallResult<pb::EnableRaftEnvelopeResponse> {
        self.call(self.encryption_admin().enable_raft_envelope(self.request(request)).boxed()).await
    }

    pub async fn rotate(&self, purpose: pb::DekPurpose) -> CallResult<pb::RotateDekResponse> {
        self.rotate_dek(pb::RotateDekRequest { purpose: purpose.into(), ..Default::default() }).await
    }

    pub async fn rotate_dek(&self, request: pb::RotateDekRequest) -> CallResult<pb::RotateDekResponse> {
        self.call(self.encryption_admin().rotate_dek(self.request(request)).boxed()).await
    }

    pub async fn rewrap(&self) -> CallResult<v1::RewrapResponse> {
        self.rewrap_with(v1::RewrapRequest::default()).await
    }

    pub async fn rewrap_with(&self, request: v1::RewrapRequest) -> CallResult<v1::RewrapResponse> {
        self.call(self.encryption().rewrap(self.request(request)).boxed()).await
    }

    pub async fn register_writer(
        &self,
        request: pb::RegisterEncryptionWriterRequest,
    ) -> CallResult<pb::RegisterEncryptionWriterResponse> {
        self.call(self.encryption_admin().register_encryption_writer(self.request(request)).boxed()).await
    }

    pub async fn operation(&self, operation_id: bytes::Bytes) -> CallResult<v1::GetOperationResponse> {
        let request = v1::GetOperationRequest { operation_id };
        self.call(self.encryption().get_operation(self.request(request)).boxed()).await
    }

    pub async fn encryption_status(&self) -> CallResult<v1::EncryptionStatusResponse> {
        self.call(self.encryption().status(self.request(v1::EncryptionStatusRequest {})).boxed()).await
    }

    pub async fn check_gate(&self, gate: v1::OperationKind) -> CallResult<v1::Judgement> {
        let request = v1::CheckRequest { gate: gate.into(), ..Default::default() };
        let response = self.call(self.encryption().check(self.request(request)).boxed()).await?;
        Ok(response.judgement.unwrap_or_default())
    }

    pub async fn operations(&self) -> CallResult<Vec<v1::Operation>> {
        let request = v1::EncryptionHistoryRequest::default();
        Ok(self.call(self.encryption().history(self.request(request)).boxed()).await?.operations)
    }
}
