//! Log levels, and log lines for slow requests.

use anyhow::{Result, ensure};
use elastickv_tests::cluster::Cluster;
use elastickv_tests::wait::{self, TIMEOUT};

use crate::cluster::admin::{expect, list, succeed};
use crate::cluster::common::{put, wait_for_log};

const KEY: &str = "a-key-that-no-log-shows";
const VALUE: &str = "a-value-that-no-log-shows";

pub async fn log_levels_are_reset_after_their_duration(cluster: &Cluster) -> Result<()> {
    let set = succeed(cluster, "cluster log-level debug --node n2 --for 400ms").await?;
    let row = &set["data"]["members"][0];
    ensure!(set["changed"] == true && row["before"] == "info" && row["log"]["level"] == "debug", "{set}");
    ensure!(row["name"] == "n2" && row["log"]["until"].is_string(), "{set}");
    wait_for_log(&cluster.named("n2")?.process, "the log level was reset").await?;
    let levels = succeed(cluster, "cluster log-level").await?;
    let members = list(&levels["data"]["members"]);
    ensure!(members.len() == 3 && members.iter().all(|row| row["log"]["level"] == "info"), "{levels}");

    succeed(cluster, "cluster log-level elastickv_log=trace --until-restart").await?;
    let reset = succeed(cluster, "cluster log-level --reset").await?;
    ensure!(reset["data"]["members"][0]["before"] == "elastickv_log=trace", "{reset}");
    for invalid in ["chatty", "h2=trace", "debug --for 25h"] {
        expect(cluster, &format!("cluster log-level {invalid}"), 2, "EK-0020").await?;
    }
    let audited = |node: &elastickv_tests::cluster::Node| {
        let log = node.process.log();
        log.lines().any(|line| line.contains(" audit ") && line.contains("/elastickv.v1.Cluster/SetLogLevel"))
    };
    ensure!(cluster.nodes().iter().all(audited), "not every audit log contains the change of the log level");
    Ok(())
}

pub async fn slow_requests_are_logged(cluster: &Cluster) -> Result<()> {
    let leader = cluster.node(cluster.leader(TIMEOUT).await?);
    for level in ["info", "trace"] {
        succeed(cluster, &format!("cluster log-level {level} --until-restart")).await?;
        put(&leader.client(), KEY, VALUE).await?;
    }
    succeed(cluster, "cluster log-level --reset").await?;
    let fields = ["call=\"/RawKV/RawPut\"", "duration_ms=", "stages_ms=", "result=\"Ok\"", "request_id="];
    let is_slow_request_line =
        |line: &str| line.contains("slow request") && fields.iter().all(|field| line.contains(field));
    wait::until_true("the log line of a slow request", TIMEOUT, || async {
        leader.process.log().lines().any(is_slow_request_line)
    })
    .await?;
    let metrics = leader.http("/metrics").await?.body;
    ensure!(metrics.contains("elastickv_slow_requests_total{path=\"/RawKV/RawPut\"}"), "{metrics}");
    for node in cluster.nodes() {
        let log = node.process.log();
        ensure!(!log.contains(KEY) && !log.contains(VALUE), "the log of {} contains user data", node.name);
    }
    Ok(())
}

pub async fn long_streams_are_not_slow_requests(cluster: &Cluster) -> Result<()> {
    // The server may omit log lines if there are many in a second.
    let watch_lines = wait::until("a log line about the watched rewrite", TIMEOUT, || async {
        succeed(cluster, "encryption rewrite").await?;
        let logs: String = cluster.nodes().iter().map(|node| node.process.log()).collect();
        let watched = |line: &&str| line.contains("call=\"/elastickv.v1.Jobs/Watch\"");
        let watch_lines: Vec<String> = logs.lines().filter(watched).map(str::to_owned).collect();
        ensure!(!watch_lines.is_empty(), "no log line");
        Ok(watch_lines)
    })
    .await?;
    let is_slow_start = |line: &String| line.contains("slow start of a response stream");
    ensure!(watch_lines.iter().all(is_slow_start), "{watch_lines:#?}");
    Ok(())
}
