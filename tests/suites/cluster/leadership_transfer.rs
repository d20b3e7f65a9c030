//! Each leadership transfer succeeds with a single election.

use anyhow::{Result, ensure};
use elastickv_tests::cluster::ClusterConfig;
use elastickv_tests::wait::{TIMEOUT, until};

use crate::cluster::common::put;

const TRANSFERS: u64 = 9;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn each_leadership_transfer_needs_one_election() -> Result<()> {
    let cluster = ClusterConfig::new("transfer").start().await?;
    let mut leader = cluster.leader(TIMEOUT).await?;
    let first_term = cluster.node(leader).client().status().await?.term;
    for round in 1..=TRANSFERS {
        let others = cluster.others(leader);
        let successor = others[round as usize % others.len()];
        // Write just before the transfer, so that the successor may not have the complete log yet.
        put(&cluster.node(leader).client(), &format!("k{round}"), "v").await?;
        let name = cluster.node(successor).name.clone();
        let response = cluster.node(leader).client().transfer_leadership(&name).await?;
        ensure!(response.leader_id == name, "{} leads instead of {name}", response.leader_id);
        // The old leader may report the transfer slightly before the successor reports that it is the leader.
        let check_leadership = async || {
            let status = cluster.node(successor).client().status().await?;
            ensure!(status.leader_id == name, "{name} follows {:?}", status.leader_id);
            Ok(status)
        };
        let status = until("the successor to lead", TIMEOUT, check_leadership).await?;
        ensure!(status.term == first_term + round, "transfer {round} ended in term {}", status.term);
        leader = successor;
    }
    cluster.check_digests().await?;
    cluster.finish().await
}
