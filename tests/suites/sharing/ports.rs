//! The certificate of the client ports, and ports behind a proxy.

use std::fs;

use anyhow::{Result, ensure};
use elastickv_tests::certificates::{TestCa, replace_file};
use elastickv_tests::redis::Connection;
use elastickv_tests::s3::S3Client;
use elastickv_tests::test_slots;
use elastickv_tests::wait::{self, TIMEOUT};
use serde_json::json;

use super::{HOSTS, SharedCluster, address};

/// Afterwards, the clients of the old CA no longer work.
pub async fn check_certificate_replacement(cluster: &SharedCluster) -> Result<()> {
    let user = cluster.add_user("visitor", "read=*")?;
    let mut open = user.redis(0).await?;
    let next_ca = TestCa::new(&cluster.trial.operator.home().join("next"))?;
    let next = next_ca.issue_for_hosts("ports", &HOSTS)?;

    replace_file(&cluster.public_ca.dir().join("ports.crt"), &fs::read(next.certificate)?)?;
    wait::until_true("the report of the wrong key", TIMEOUT, async || {
        cluster.trial.nodes[0].log().contains("do not match")
    })
    .await?;
    user.s3(0).run("GET /", "").await?;

    replace_file(&cluster.public_ca.dir().join("ports.key"), &fs::read(next.key)?)?;
    // If the port asked for a client certificate, it would get this one, and refuse it.
    let tls = next_ca.http_client_config(Some(next_ca.owner()))?;
    wait::until("the new certificate", TIMEOUT, async || {
        user.s3(0).with_tls(tls.clone()).run("GET /", "").await
    })
    .await?;
    ensure!(user.redis(0).await.is_err(), "the Redis port still has the old certificate");
    open.run("GET key").await?;
    ensure!(user.http(0, "/readyz").await?.status == 200);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow"]
async fn ports_behind_a_proxy_use_no_tls_and_still_need_credentials() -> Result<()> {
    let _slot = test_slots::acquire().await?;
    let cluster = SharedCluster::start("proxy").await?;
    let user = cluster.add_user("shop", "all=*")?;
    let plain = || anyhow::Ok(S3Client::new(address(0, cluster.trial.s3_port)));
    ensure!(plain()?.call("GET /", &[], "").await.is_err(), "the port works without TLS by default");

    cluster.restart_with("--behind-tls-proxy=s3,redis").await?;
    plain()?.call("GET /", &[], "").await?.expect_error("InvalidAccessKeyId")?;
    plain()?.with_credentials(user.access_key.clone()).run("PUT /photos", "").await?;
    let mut redis = Connection::open(address(0, cluster.trial.redis_port)).await?;
    ensure!(redis.call(&["GET", "key"]).await?.is_error("NOAUTH"));
    redis.run(&format!("AUTH {}", user.token)).await?;
    user.dynamodb(0).run("ListTables", json!({})).await.map(drop)
}
