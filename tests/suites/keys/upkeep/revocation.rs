//! A revoked KEK locks the data. An outage of the KMS does not.

use std::os::unix::fs::PermissionsExt;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use bytes::Bytes;
use elastickv_kek::kms::KmsService::Vault;
use elastickv_tests::cluster::{Cluster, ClusterConfig, Node};
use elastickv_tests::operator::admin_on_cluster;
use elastickv_tests::test_slots;
use elastickv_tests::transcripts::Operator;
use elastickv_tests::wait::{self, TIMEOUT};
use serde_json::json;

use crate::backups::run_on;
use crate::keys::kms::servers::KmsServers;

const LOCK_WITHIN: Duration = Duration::from_secs(3);

async fn use_all_protocols(node: &Node) -> [Result<()>; 5] {
    let redis = async {
        ensure!(node.redis().await?.run("GET colour").await?.text()? == "blue");
        Ok(())
    };
    [
        node.client().put("key".into(), "value".into(), Bytes::new()).await.map(drop).map_err(Into::into),
        redis.await,
        node.dynamodb().run("ListTables", json!({})).await.map(drop),
        node.sqs().send("jobs", "work").await,
        node.s3().run("GET /", "").await.map(drop),
    ]
}

async fn check_serves(cluster: &Cluster) -> Result<()> {
    for node in cluster.nodes() {
        use_all_protocols(node).await.into_iter().collect::<Result<()>>()?;
    }
    Ok(())
}

async fn check_serves_for(cluster: &Cluster, time: Duration) -> Result<()> {
    let end = Instant::now() + time;
    let mut pace = tokio::time::interval(Duration::from_millis(200));
    while pace.tick().await < end.into() {
        check_serves(cluster).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: measures time"]
async fn a_disabled_key_locks_all_protocols_but_an_outage_does_not() -> Result<()> {
    let servers = KmsServers::start(&[Vault]).await?;
    let _slot = test_slots::acquire_all().await?;
    let config = ClusterConfig::for_ranges("revocation").with_redis().with_dynamodb().with_sqs().with_s3();
    let cluster = servers.start_cluster(config, Vault).await?;
    cluster.encrypt().await?;
    cluster.ranges().pause().await?;
    cluster.ranges().spread(&["m".into()], &[["n1", "n2", "n3"]]).await?;
    cluster.nodes()[0].redis().await?.run("SET colour blue").await?;
    cluster.nodes()[0].sqs().create("jobs", json!({})).await?;

    // Without the policy, running nodes do not ask the KMS.
    servers.control::<()>("disable-vault-key").await?;
    check_serves_for(&cluster, LOCK_WITHIN).await?;
    servers.control::<()>("enable-vault-key").await?;

    run_on(&cluster, &format!("encryption policy --lock-within {LOCK_WITHIN:?}")).await?;
    for (fault, times) in [("cut-off", 10), ("throttle", 1), ("garbage", 1)] {
        servers.set_fault(Vault, fault, 0).await?;
        check_serves_for(&cluster, LOCK_WITHIN * times).await?;
        ensure!(servers.calls(Vault).await?.1 > 0, "no node has asked the KMS");
    }
    servers.set_fault(Vault, "pass", 0).await?;

    servers.control::<()>("disable-vault-key").await?;
    let disabled = Instant::now();
    for node in cluster.nodes() {
        wait::until("the refusals", TIMEOUT, || async {
            let results = use_all_protocols(node).await;
            ensure!(
                results.iter().all(|result| format!("{result:?}").contains("KEK is revoked")),
                "{results:?}"
            );
            Ok(())
        })
        .await?;
    }
    println!("locked after {:?}", disabled.elapsed());
    ensure!(disabled.elapsed() < LOCK_WITHIN);
    let error = admin_on_cluster(&cluster, "cluster status").await?.document["error"].to_string();
    println!("{error}");
    ensure!(error.contains("locked") && error.contains("the key is disabled"), "{error}");

    servers.control::<()>("enable-vault-key").await?;
    wait::until("all protocols", TIMEOUT, || check_serves(&cluster)).await?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn a_locked_node_tells_its_users_why() -> Result<()> {
    let servers = KmsServers::start(&[Vault]).await?;
    let cluster = servers.start_cluster(ClusterConfig::on_tmpfs("locked").nodes(1).with_tls(), Vault).await?;
    cluster.encrypt().await?;
    let operator = Operator::of(&cluster)?;
    let user = operator.run_json("user add shop read=*")?;
    let token = operator.home().join("shop.token");
    std::fs::write(&token, user["data"]["token"].as_str().unwrap_or_default())?;
    std::fs::set_permissions(&token, std::fs::Permissions::from_mode(0o600))?;
    operator.run_successfully(&format!("encryption policy --lock-within {LOCK_WITHIN:?}"))?;

    servers.control::<()>("disable-vault-key").await?;
    wait::until("the refusal", TIMEOUT, async || {
        let error =
            operator.run_json("kv get colour --token-file shop.token --deadline 1s")?["error"].to_string();
        ensure!(error.contains("KEK is revoked") && !error.contains("the key is disabled"), "{error}");
        Ok(())
    })
    .await?;
    cluster.abandon();
    Ok(())
}
