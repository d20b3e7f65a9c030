//! A standard error that is closed, full or not read.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use elastickv_proto::v1;
use elastickv_tests::cluster::{Cluster, ClusterConfig, Node};
use elastickv_tests::dynamodb::simple_table;
use elastickv_tests::operator::admin_on_cluster;
use elastickv_tests::process;
use elastickv_tests::wait::TIMEOUT;
use serde_json::json;
use tokio::time::timeout;

/// Their audit lines are much larger than the pipe and the buffer of the node together.
const MAX_CALLS: usize = 50_000;
const CALL_TIMEOUT: Duration = Duration::from_secs(20);

/// Starts the node through a shell, which first runs `redirections`.
pub fn redirect(node: &Node, redirections: &str) {
    node.process.change(|config| {
        let script = format!("{redirections}; exec \"$0\" \"$@\"");
        let server = std::mem::replace(&mut config.binary, "sh".into());
        config.arguments.splice(..0, ["-c".into(), script.into(), server.into()]);
    });
}

async fn lose_lines(config: ClusterConfig, redirections: impl Fn(&Path) -> String) -> Result<Cluster> {
    let cluster = config.nodes(1).with_dynamodb().prepare().await?;
    let node = &cluster.nodes()[0];
    let pipe = cluster.scratch().join("pipe");
    process::run(Command::new("mkfifo").arg(&pipe))?;
    redirect(node, &redirections(&pipe));
    cluster.start_all()?;
    cluster.settle(TIMEOUT).await?;

    let client = node.client();
    let has_lost_lines = async || {
        client.cluster().set_log_level(v1::SetLogLevelRequest::default()).await?;
        anyhow::Ok(client.describe().await?.lost_log_lines > 0)
    };
    let mut calls = 0;
    while !timeout(CALL_TIMEOUT, has_lost_lines()).await.context("a call is blocked")?? {
        calls += 1;
        ensure!(calls < MAX_CALLS, "no line was lost");
    }
    node.dynamodb().create_table(simple_table("audited")).await?;
    node.dynamodb().run("DeleteTable", json!({"TableName": "audited"})).await?;
    let report = admin_on_cluster(&cluster, "doctor").await?.expect_status(0)?;
    ensure!(report.to_string().contains("EK-2025"), "{report}");
    ensure!(cluster.terminate(node.index).await?.success(), "the node does not stop cleanly");
    Ok(cluster)
}

fn unread(pipe: &Path) -> String {
    format!("exec 2<>{}", pipe.display())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: real processes"]
async fn a_log_that_is_closed_full_or_not_read_only_loses_lines() -> Result<()> {
    let closed = |pipe: &Path| format!("exec 3<>{0} 2>{0} 3<&-", pipe.display());
    lose_lines(ClusterConfig::on_tmpfs("closed-log"), closed).await?.abandon();
    lose_lines(ClusterConfig::on_tmpfs("full-log"), |_| "exec 2>/dev/full".to_owned()).await?.abandon();
    lose_lines(ClusterConfig::on_tmpfs("unread-log"), unread).await?.abandon();
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow control"]
async fn control_without_the_buffer_a_log_that_is_not_read_blocks_requests() -> Result<()> {
    let config = ClusterConfig::on_tmpfs("blocking-log").setting("testing-without", "buffered-log");
    let error = format!("{:?}", lose_lines(config, unread).await.map(Cluster::abandon));
    ensure!(error.contains("a call is blocked"), "{error}");
    Ok(())
}
