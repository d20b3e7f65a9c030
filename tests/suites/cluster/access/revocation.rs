//! A caller loses its role while it receives a stream.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use anyhow::{Context, Result, ensure};
use elastickv_proto::v1;
use elastickv_tests::certificates::CertificateSpec;
use elastickv_tests::client::NodeClient;
use elastickv_tests::cluster::Cluster;
use elastickv_tests::wait::{self, TIMEOUT};
use tonic::{Code, Streaming};

use crate::cluster::common::rejected_as;

pub async fn revoked_roles_end_running_calls(cluster: &Cluster) -> Result<()> {
    let (authority, node) = (cluster.authority()?, cluster.node(cluster.leader(TIMEOUT).await?));

    let dialer = authority.dialer(Some(&authority.issue("keeper", &CertificateSpec::client("keeper"))?))?;
    authority.allow("  - { name: keeper, roles: [operate, read] }\n")?;
    let connections = Arc::new(AtomicUsize::new(0));
    let operator =
        NodeClient::with_tls_counting_connections(&node.address.to_string(), &dialer, connections.clone())?;
    let inspect = async || operator.cluster().inspect(v1::InspectRequest {}).await;
    wait::until("the new role to take effect", TIMEOUT, async || Ok(inspect().await?)).await?;
    let range = Some(v1::KeyRange { start: "watched".into(), end: "watchee".into() });
    let mut interrupted = operator.watch(v1::WatchRequest { range, ..Default::default() }).await?;
    interrupted.message().await?.context("the watch has ended")?;
    authority.allow("  - { name: keeper, roles: [monitor] }\n")?;
    let is_rejected = async || rejected_as(inspect().await, Code::PermissionDenied, "NotPermitted");
    wait::until("the next call to be rejected", TIMEOUT, is_rejected).await?;
    rejected_as(read_to_end(&mut interrupted).await, Code::PermissionDenied, "NotPermitted")?;
    let connections = connections.load(Ordering::SeqCst);
    ensure!(connections == 1, "{connections} connections");
    authority.allow("")
}

async fn read_to_end(stream: &mut Streaming<v1::WatchResponse>) -> Result<(), tonic::Status> {
    while stream.message().await?.is_some() {}
    Ok(())
}
