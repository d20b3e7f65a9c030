//! A caller loses its role while it receives a long response.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use anyhow::{Context, Result, ensure};
use elastickv_proto::v1;
use elastickv_tests::certificates::CertificateSpec;
use elastickv_tests::client::Client;
use elastickv_tests::cluster::Cluster;
use elastickv_tests::large_data::LargeData;
use elastickv_tests::wait::{self, TIMEOUT};
use tonic::{Code, Streaming};

use crate::cluster::common::rejected_as;

/// This amount exceeds the network buffers, so the server is still sending when the role is removed.
const DATA_MIB: u64 = 16;

pub async fn revoked_roles_end_running_calls(cluster: &Cluster) -> Result<()> {
    let (authority, node) = (cluster.authority()?, cluster.node(cluster.leader(TIMEOUT).await?));
    LargeData::of_mib(DATA_MIB).write(&node.client()).await?;

    let dialer = authority.dialer(Some(&authority.issue("keeper", &CertificateSpec::client("keeper"))?))?;
    authority.allow("  - { name: keeper, roles: [operate] }\n")?;
    let connections = Arc::new(AtomicUsize::new(0));
    let operator =
        Client::with_tls_counting_connections(&node.address.to_string(), &dialer, connections.clone())?;
    let inspect = async || operator.cluster().inspect(v1::InspectRequest {}).await;
    wait::until("the new role to take effect", TIMEOUT, async || Ok(inspect().await?)).await?;
    let backup = operator.backup().prepare(v1::PrepareBackupRequest::default()).await?.into_inner();
    let part = backup.parts.first().context("the backup has no parts")?;
    ensure!(part.bytes > DATA_MIB << 20, "a backup of {} bytes", part.bytes);
    let mut complete = fetch(&operator, part).await?;
    let received = read(&mut complete, u64::MAX).await?;
    ensure!(received == part.bytes, "received {received} of {} bytes", part.bytes);

    let mut interrupted = fetch(&operator, part).await?;
    read(&mut interrupted, 1).await?;
    authority.allow("  - { name: keeper, roles: [read] }\n")?;
    let is_rejected = async || rejected_as(inspect().await, Code::PermissionDenied, "NotPermitted");
    wait::until("the next call to be rejected", TIMEOUT, is_rejected).await?;
    rejected_as(read(&mut interrupted, u64::MAX).await, Code::PermissionDenied, "NotPermitted")?;
    let connections = connections.load(Ordering::SeqCst);
    ensure!(connections == 1, "{connections} connections");
    authority.allow("")
}

type BackupStream = Streaming<v1::FetchBackupResponse>;

async fn fetch(client: &Client, part: &v1::BackupPart) -> Result<BackupStream> {
    let request =
        v1::FetchBackupRequest { group_id: part.group_id, snapshot_id: part.snapshot_id.clone(), offset: 0 };
    Ok(client.backup().fetch(request).await?.into_inner())
}

/// Read at least `min_bytes` bytes, or the complete response.
async fn read(stream: &mut BackupStream, min_bytes: u64) -> Result<u64, tonic::Status> {
    let mut received = 0;
    while received < min_bytes
        && let Some(part) = stream.message().await?
    {
        received += part.data.len() as u64;
    }
    Ok(received)
}
