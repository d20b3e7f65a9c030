//! `Certificates`: installs a renewed certificate on this node (ADR 120).

use std::sync::Arc;

use elastickv_access::{CallEffect, Subject};
use elastickv_fsm::UnixMillis;
use elastickv_proto::v1;
use elastickv_proto::v1::certificates_server::Certificates;
use elastickv_sys::task;
use elastickv_tls::ReloadingCertificates;
use elastickv_types::ErrorReason;
use tonic::{Request, Response, Status};

use super::RpcResult;
use crate::error_response::ErrorResponse;
use crate::listener::{Caller, previewed};
use crate::node::Node;

fn refused(cause: impl ToString) -> ErrorResponse {
    ErrorResponse::precondition(ErrorReason::CertificateRefused, cause)
}

fn certificates_of(node: &Node) -> Result<Arc<ReloadingCertificates>, ErrorResponse> {
    node.authorizer.certificates().ok_or_else(|| refused("the node does not use TLS"))
}

impl Certificates for Node {
    async fn get_certificate(
        &self,
        _request: Request<v1::GetCertificateRequest>,
    ) -> RpcResult<v1::GetCertificateResponse> {
        let certificates = certificates_of(self)?;
        let certificate = certificates.own_certificate().into();
        let checked = task::blocking(move || certificates.check_replaceable()).await;
        let obstacle = checked.map_err(|error| Status::internal(error.to_string()))?.err();
        let obstacle = obstacle.map_or_default(|error| error.to_string());
        Ok(Response::new(v1::GetCertificateResponse { certificate, obstacle }))
    }

    async fn install_certificate(
        &self,
        request: Request<v1::InstallCertificateRequest>,
    ) -> RpcResult<v1::InstallCertificateResponse> {
        let (caller, request) = Caller::with_message(request);
        caller
            .announce(
                &self.store,
                CallEffect::Repairs,
                Subject::named("node", self.config.node_name.as_str()),
            )
            .await?;
        let certificates = certificates_of(self)?;
        let now_ms = self.authorizer.clock.unix_ms();
        if caller.is_preview {
            let checked =
                task::blocking(move || certificates.check_installable(request.chain.into_bytes(), now_ms));
            checked.await.map_err(|error| Status::internal(error.to_string()))?.map_err(refused)?;
            return Ok(previewed(&[]));
        }
        let install = move || {
            certificates.install(request.chain.into_bytes(), now_ms).map(|()| certificates.expiries())
        };
        let installed = task::blocking(install).await.map_err(|error| Status::internal(error.to_string()))?;
        let until = UnixMillis::new(installed.map_err(refused)?.node_ms).utc();
        tracing::info!(%until, "installed a new certificate");
        Ok(Response::new(v1::InstallCertificateResponse {}))
    }
}
