//! The leader is killed during a rotation, and the request is repeated with the same id. The repeated request must
//! either return the result of the first attempt or complete the rotation.

use std::time::Duration;

use anyhow::{Result, ensure};
use bytes::Bytes;
use elastickv_proto::v1::KeyState;
use elastickv_proto::{DekPurpose, RotateDekRequest};
use elastickv_tests::cluster::{Cluster, ClusterConfig};
use elastickv_tests::wait::{self, TIMEOUT};
use uuid::Uuid;

use crate::keys::common::{encrypt, leader_client};

/// Delays before the leader is killed. They range from before the rotation's first log entry to after its last entry.
const DELAYS_MS: [u64; 8] = [0, 4, 8, 15, 30, 60, 120, 250];

/// Send the request to the current leader until it returns a result.
async fn rotate(cluster: &Cluster, request: &RotateDekRequest) -> Result<u64> {
    wait::until("the rotation to end", TIMEOUT * 3, || async {
        Ok(leader_client(cluster).await?.rotate_dek(request.clone()).await?.applied_index)
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn a_rotation_with_a_killed_leader_creates_one_key() -> Result<()> {
    let cluster = ClusterConfig::new("killed-rotation").encrypted().start().await?;
    encrypt(&cluster).await?;
    for (round, delay) in DELAYS_MS.into_iter().enumerate() {
        let purpose = if round % 2 == 0 { DekPurpose::Storage } else { DekPurpose::Raft };
        let leader = cluster.leader(TIMEOUT).await?;
        let operation_id = Uuid::now_v7().as_bytes().to_vec().into();
        let request = RotateDekRequest { purpose: purpose.into(), operation_id, ..Default::default() };
        let (client, first_attempt) = (cluster.node(leader).client(), request.clone());
        let in_flight = tokio::spawn(async move { client.rotate_dek(first_attempt).await });
        tokio::time::sleep(Duration::from_millis(delay)).await;
        ensure!(cluster.kill(&[leader])? == 1);
        drop(in_flight.await?);
        cluster.start(leader)?;
        let first = rotate(&cluster, &request).await?;
        ensure!(rotate(&cluster, &request).await? == first, "a repeated request returned another result");
        cluster.settle(TIMEOUT).await?;
        let status = leader_client(&cluster).await?.encryption_status().await?;
        ensure!(status.keys.len() == 3 + round, "{} keys after {} rotations", status.keys.len(), round + 1);
        ensure!(status.keys.iter().all(|key| key.state() != KeyState::Installed));
        ensure!(status.running.is_none());
        cluster.node(leader).client().put(format!("{round}").into(), "kept".into(), Bytes::new()).await?;
    }
    cluster.check_digests().await?;
    cluster.finish().await
}
