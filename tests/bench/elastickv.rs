//! Three elastickv servers with default settings.

use anyhow::Result;
use bytes::Bytes;
use elastickv_proto::raw_kv_client::RawKvClient;
use elastickv_proto::{RawGetRequest, RawPutRequest, v1};
use elastickv_tests::cluster::{Cluster, ClusterConfig, Node};
use elastickv_tests::wait::TIMEOUT;
use elastickv_tests::workspace;
use rand::Rng;
use rand::rngs::StdRng;
use tonic::transport::Channel;

use crate::medium::Medium;

pub async fn put(channel: Channel, key: Bytes, value: Bytes) -> Result<()> {
    let request = RawPutRequest { key, value, ..RawPutRequest::default() };
    let response = RawKvClient::new(channel).raw_put(request).await?.into_inner();
    anyhow::ensure!(response.success, "answered without success");
    Ok(())
}

pub async fn get(channel: Channel, key: Bytes) -> Result<bool> {
    let request = RawGetRequest { key, ..Default::default() };
    Ok(RawKvClient::new(channel).raw_get(request).await?.into_inner().exists)
}

pub fn random_put(key: Bytes, value_bytes: usize, random: &mut StdRng) -> v1::Mutation {
    let mut value = vec![0; value_bytes];
    random.fill_bytes(&mut value);
    v1::Mutation { key, change: Some(v1::mutation::Change::Put(value.into())), ..Default::default() }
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
