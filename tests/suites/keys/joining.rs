//! Nodes that join an encrypted cluster, and nodes that must be rejected.

use std::ffi::OsString;

use anyhow::{Context, Result, ensure};
use elastickv_proto::RaftAdminAddLearnerRequest;
use elastickv_tests::client::CallError;
use elastickv_tests::cluster::{Cluster, ClusterConfig, Node, kek};
use elastickv_tests::links::NodeIndex;
use elastickv_tests::wait::TIMEOUT;

use crate::keys::common::{ENCRYPTION_FLAGS, is_in_files, put, replace_flags, stop, wait_for_value_on};

const CANARY: &str = "a-canary-that-no-new-member-may-store-as-plaintext";

/// Start a node that has no encryption settings. The node waits for an invitation.
async fn start_node_without_encryption(cluster: &mut Cluster) -> Result<NodeIndex> {
    let new_node = cluster.add_joining_node().await?;
    start_with_flags(cluster, new_node, Vec::new()).await?;
    Ok(new_node)
}

async fn start_with_flags(cluster: &Cluster, index: NodeIndex, flags: Vec<OsString>) -> Result<()> {
    replace_flags(&cluster.node(index).process, ENCRYPTION_FLAGS, flags);
    cluster.start(index)?;
    cluster.wait_for_answer(index, TIMEOUT).await.map(drop)
}

async fn check_join_rejected(leader: &Node, node: &Node) -> Result<()> {
    let (id, address) = (node.name.clone(), node.advertised.to_string());
    let request = RaftAdminAddLearnerRequest { id, address, previous_index: 0 };
    let result = leader.client().raft_admin().add_learner(request).await;
    let error = CallError::from(result.err().context("the node was admitted")?);
    ensure!(error.is("PeerNotEncryptionCapable"), "{error}");
    Ok(())
}

/// A node without encryption becomes a member after the preflight checks, but before the keys are created.
/// The step that creates the keys must be rejected, because the new member was not checked.
async fn join_after_preflight_checks(cluster: &mut Cluster, leader: NodeIndex) -> Result<()> {
    let new_node = start_node_without_encryption(cluster).await?;
    let (client, points) = (cluster.node(leader).client(), &cluster.node(leader).fault_points);
    points.pause_at("gate-judged", 1)?;
    let enabling = tokio::spawn(async move { client.enable_storage().await });
    points.wait_for_pause("gate-judged", 1, TIMEOUT).await?;
    cluster.add_learner(&[leader], new_node).await?;
    points.release("gate-judged")?;
    let error = enabling.await?.err().context("the operation ignored a member")?;
    ensure!(error.is("MembershipChanged"), "{error}");
    cluster.remove(&[leader], new_node).await?;
    cluster.kill(&[new_node])?;
    Ok(())
}

/// A node without encryption passes the admission check while the cluster has no keys. Then encryption is enabled
/// before the node becomes a member. The leader must check the node again and reject it.
async fn encrypt_after_admission_check(cluster: &mut Cluster, leader: NodeIndex) -> Result<()> {
    let new_node = start_node_without_encryption(cluster).await?;
    let (leader, node) = (cluster.node(leader), cluster.node(new_node));
    leader.fault_points.pause_at("member-admitted", 1)?;
    tokio::try_join!(check_join_rejected(leader, node), async {
        leader.fault_points.wait_for_pause("member-admitted", 1, TIMEOUT).await?;
        leader.client().enable_storage().await?;
        leader.fault_points.release("member-admitted")
    })?;
    let members = leader.client().configuration().await?.members;
    ensure!(members.iter().all(|member| member.id != node.name), "the node is a member");
    cluster.kill(&[new_node])?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn a_new_node_needs_the_kek_and_encrypts_even_its_first_row() -> Result<()> {
    let mut cluster =
        ClusterConfig::on_tmpfs("join-encrypted").encrypted().with_fault_points().start().await?;
    let founders = cluster.node_indexes();
    let leader = cluster.leader(TIMEOUT).await?;
    join_after_preflight_checks(&mut cluster, leader).await?;
    encrypt_after_admission_check(&mut cluster, leader).await?;
    cluster.node(leader).client().enable_raft().await?;
    put(&cluster, "early", CANARY).await?;

    let new_node = cluster.add_joining_node().await?;
    let other_kek = cluster.scratch().join("other-kek.bin");
    kek::create(&other_kek)?;
    // The cluster invites a node before it tests the node's KEK. The node needs the cluster id from the invitation to
    // unwrap keys.
    for (flags, is_invited) in [(Vec::new(), false), (kek::arguments(&other_kek), true)] {
        start_with_flags(&cluster, new_node, flags).await?;
        let leader = cluster.leader_among(&founders, TIMEOUT).await?;
        check_join_rejected(cluster.node(leader), cluster.node(new_node)).await?;
        let cluster_id = cluster.wait_for_answer(new_node, TIMEOUT).await?.cluster_id;
        ensure!(is_invited || cluster_id.is_empty(), "a node without encryption was invited");
        cluster.kill(&[new_node])?;
    }
    start_with_flags(&cluster, new_node, kek::arguments(&cluster.kek_file())).await?;
    cluster.add_learner(&founders, new_node).await?;
    put(&cluster, "late", CANARY).await?;
    for key in ["early", "late"] {
        wait_for_value_on(cluster.node(new_node), key, CANARY).await?;
    }
    stop(&cluster, new_node).await?;
    ensure!(!is_in_files(&cluster.node(new_node).data_dir, CANARY)?, "the new member stored plaintext");
    cluster.finish().await
}
