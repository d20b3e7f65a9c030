//! Three elastickv servers with default settings.

use anyhow::Result;
use bytes::Bytes;
use elastickv_proto::{RawGetRequest, RawGetResponse, RawPutRequest, RawPutResponse, v1};
use elastickv_tests::cluster::{Cluster, ClusterConfig, Node};
use elastickv_tests::wait::TIMEOUT;
use elastickv_tests::workspace;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use tokio::task::JoinSet;

use crate::grpc::GrpcConnection;
use crate::medium::Medium;

/// Limits for one transaction of [`fill`].
const BATCH_BYTES: usize = 256 << 10;
const BATCH_ROWS: usize = 2048;
const FILL_WRITERS: u64 = 8;

pub async fn put(connection: &mut GrpcConnection, key: Bytes, value: Bytes) -> Result<()> {
    let request = RawPutRequest { key, value, ..RawPutRequest::default() };
    let response: RawPutResponse = connection.call("/RawKV/RawPut", request).await?;
    anyhow::ensure!(response.success, "answered without success");
    Ok(())
}

pub async fn get(connection: &mut GrpcConnection, key: Bytes) -> Result<bool> {
    let request = RawGetRequest { key, ..Default::default() };
    Ok(connection.call::<RawGetResponse>("/RawKV/RawGet", request).await?.exists)
}

pub fn random_put(key: Bytes, value_bytes: usize, random: &mut StdRng) -> v1::Mutation {
    let mut value = vec![0; value_bytes];
    random.fill_bytes(&mut value);
    v1::Mutation { key, change: Some(v1::mutation::Change::Put(value.into())), ..Default::default() }
}

/// Write the rows `0..rows` as fast as possible, in large transactions and in ascending order.
pub async fn fill(cluster: &Cluster, rows: u64, value_bytes: usize, key: fn(u64) -> Bytes) -> Result<()> {
    let batch = (BATCH_BYTES / value_bytes.max(1)).clamp(1, BATCH_ROWS) as u64;
    let client = leader(cluster).await?.retrying_client()?;
    let mut running = JoinSet::new();
    for writer in 0..FILL_WRITERS {
        let client = client.clone();
        running.spawn(async move {
            let mut random = StdRng::seed_from_u64(writer);
            for first in (writer * batch..rows).step_by((FILL_WRITERS * batch) as usize) {
                let put = |row| random_put(key(row), value_bytes, &mut random);
                let mutations = (first..rows.min(first + batch)).map(put).collect();
                client.write(mutations).await?;
            }
            anyhow::Ok(())
        });
    }
    running.join_all().await.into_iter().collect()
}

pub fn cluster_config(medium: Medium) -> Result<ClusterConfig> {
    Ok(ClusterConfig::with_server_defaults("bench", workspace::plain_server()?).below(medium.dir()?))
}

pub async fn leader(cluster: &Cluster) -> Result<&Node> {
    Ok(cluster.node(cluster.leader(TIMEOUT).await?))
}

/// Enable encryption for rows and for log entries. The cluster needs a KEK.
pub async fn enable_encryption(cluster: &Cluster) -> Result<()> {
    let client = leader(cluster).await?.client();
    client.enable_storage().await?;
    client.enable_raft().await?;
    Ok(())
}

pub async fn syncs(cluster: &Cluster) -> Result<u64> {
    let mut syncs = 0;
    for node in cluster.nodes() {
        let description = node.client().describe().await?;
        syncs += description.groups.iter().map(|group| group.log_fsyncs).sum::<u64>();
    }
    Ok(syncs)
}
