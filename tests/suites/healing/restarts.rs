//! A planned restart must not stop the writes, and must not cut a transfer.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::process::Stdio;

use anyhow::{Context, Result, ensure};
use elastickv_tests::cluster::{Cluster, ClusterConfig, Node};
use elastickv_tests::dynamodb::DynamoClient;
use elastickv_tests::operator::admin_on_cluster;
use elastickv_tests::s3::S3Client;
use elastickv_tests::sqs::SqsClient;
use elastickv_tests::test_slots;
use elastickv_tests::wait::{self, TIMEOUT};
use serde_json::json;

use super::{Layout, prepare, run_on, under_load, value, wait_until_healthy, write};

async fn wait_for_readyz(node: &Node, text: &str) -> Result<()> {
    wait::until(text, TIMEOUT, || async {
        let page = node.http("/readyz").await?.body;
        ensure!(page.contains(text), "{page}");
        Ok(())
    })
    .await
}

/// Restarts n3, which then waits for a copy. The other nodes cannot begin one until the test lets them.
async fn start_with_lagging_node(config: ClusterConfig, layout: Layout) -> Result<Cluster> {
    let cluster = config
        .encrypted()
        .with_fault_points()
        .setting("snapshot-copy-limit", 0)
        .setting("worker-threads", 4)
        .start()
        .await?;
    prepare(&cluster, layout).await?;
    let lagging = cluster.named("n3")?.index;
    cluster.terminate(lagging).await?;
    write(&cluster.nodes()[0], 0..9, |_| 100).await?;
    let group = cluster.ranges().range_of("2").await?.group_id;
    run_on(&cluster, &format!("cluster snapshot --purge --group {group} --member n1 --member n2")).await?;
    for node in &cluster.nodes()[..2] {
        node.fault_points.pause_at("snapshot-begun", 1)?;
    }
    cluster.start(lagging)?;
    Ok(cluster)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn a_lagging_node_is_not_ready_and_no_other_node_is_drained() -> Result<()> {
    for layout in [Layout::OneGroup, Layout::DataGroups] {
        let cluster = start_with_lagging_node(ClusterConfig::for_ranges("lagging"), layout).await?;
        let lagging = cluster.named("n3")?;
        wait::until("doctor to report the lag", TIMEOUT, || async {
            let report = run_on(&cluster, "doctor").await?.to_string();
            ensure!(report.contains("MemberLagging") && report.contains("n3 is not current"), "{report}");
            Ok(())
        })
        .await?;
        admin_on_cluster(&cluster, "cluster drain n2 --leaders-only --deadline 3s")
            .await?
            .expect_error(3, "QuorumLoss")?;
        ensure!(run_on(&cluster, "cluster status").await?["tolerated_failures"] == 0);
        ensure!(lagging.http("/readyz").await?.status == 503);
        for node in &cluster.nodes()[..2] {
            node.fault_points.release("snapshot-begun")?;
        }
        wait_until_healthy(&cluster).await?;
        ensure!(run_on(&cluster, "cluster status").await?["tolerated_failures"] == 1);
        cluster.finish().await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow control"]
async fn control_a_node_that_does_not_ask_its_leaders_is_ready_without_its_data() -> Result<()> {
    let config =
        ClusterConfig::for_ranges("ready-too-early").setting("testing-without", "catch-up-before-ready");
    let cluster = start_with_lagging_node(config, Layout::DataGroups).await?;
    wait_for_readyz(cluster.named("n3")?, "ready").await?;
    cluster.abandon();
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: real processes"]
async fn a_stopping_node_says_so_first_and_lets_an_upload_finish() -> Result<()> {
    let cluster = ClusterConfig::on_tmpfs("stopping")
        .encrypted()
        .with_s3()
        .setting("shutdown-delay", "4s")
        .start()
        .await?;
    prepare(&cluster, Layout::OneGroup).await?;
    let node = &cluster.nodes()[0];
    node.s3().run("PUT /data", "").await?;
    wait_for_readyz(node, "ready").await?;
    let upload = async {
        wait_for_readyz(node, "Stopping").await?;
        let mut upload = node.s3().begin("PUT /data/object", &[], 2).await?;
        upload.write(b"a").await?;
        wait::until_true("the port to close", TIMEOUT, || async { node.s3().connect().await.is_err() })
            .await?;
        upload.write(b"b").await?;
        ensure!(upload.read_response().await?.success()?.header("connection") == "close");
        Ok(())
    };
    tokio::try_join!(cluster.terminate(node.index), upload)?;
    cluster.nodes()[1].s3().run("HEAD /data/object", "").await?;
    cluster.finish().await
}

/// The shipped configuration, with the addresses of the test and without TLS.
fn haproxy_config(cluster: &Cluster, host: Ipv4Addr) -> Result<String> {
    let mut config =
        include_str!("../../../packaging/haproxy.cfg").replace("bind :", &format!("bind {host}:"));
    for (number, node) in (1..).zip(cluster.nodes()) {
        for (port, name) in
            [(50080, "http"), (8000, "dynamodb"), (9324, "sqs"), (9000, "s3"), (6379, "redis")]
        {
            let arguments = node.process.config().arguments;
            let address = arguments
                .iter()
                .find_map(|flag| flag.to_str()?.strip_prefix(&format!("--{name}-listen=")))
                .context("no port")?;
            config = config.replace(&format!("10.0.0.1{number}:{port}"), address);
        }
    }
    Ok(config.replace("check-ssl", "#"))
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: needs HAProxy"]
async fn clients_without_retries_see_no_error_during_a_rolling_restart_behind_haproxy() -> Result<()> {
    for (layout, host) in
        [(Layout::OneGroup, Ipv4Addr::new(127, 0, 59, 1)), (Layout::DataGroups, Ipv4Addr::new(127, 0, 59, 2))]
    {
        let _slot = test_slots::acquire_all().await?;
        let config = ClusterConfig::for_ranges("haproxy").encrypted().setting("shutdown-delay", "5s");
        let cluster = config.with_redis().with_dynamodb().with_sqs().with_s3().start().await?;
        prepare(&cluster, layout).await?;
        let file = cluster.scratch().join("haproxy.cfg");
        fs::write(&file, haproxy_config(&cluster, host)?)?;
        let _haproxy = tokio::process::Command::new("haproxy")
            .args(["-n", "100", "-f"])
            .arg(file)
            .stdin(Stdio::null())
            .kill_on_drop(true)
            .spawn()?;
        let s3 = || S3Client::new(SocketAddr::from((host, 9000)));
        let sqs = || SqsClient::new(SocketAddr::from((host, 9324)));
        wait::until("HAProxy", TIMEOUT, || async { s3().run("PUT /data", "").await }).await?;
        sqs().create("data", json!({})).await?;

        let restarts = async {
            for node in cluster.nodes() {
                run_on(&cluster, &format!("cluster drain {} --leaders-only", node.name)).await?;
                cluster.terminate(node.index).await?;
                cluster.start(node.index)?;
                wait_until_healthy(&cluster).await?;
            }
            Ok(())
        };
        let transfers = async |number| {
            s3().run("PUT /data/object", value(number, 1 << 20)).await?;
            s3().run("GET /data/object", "").await.map(drop)
        };
        let requests = async |_| {
            sqs().send("data", "message").await?;
            DynamoClient::new(SocketAddr::from((host, 8000))).run("ListTables", json!({})).await.map(drop)
        };
        under_load(requests, under_load(transfers, restarts)).await?;
        cluster.finish().await?;
    }
    Ok(())
}
