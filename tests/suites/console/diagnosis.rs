//! The console names the cause of five problems. `tests/node/console/diagnosis.js` plants them one at a time.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use elastickv_tests::client::NodeClient;
use elastickv_tests::links::LinkState;
use elastickv_tests::transcripts::Operator;
use elastickv_tests::{debian, test_slots};
use tokio::process::Command;
use tokio::task::JoinSet;

use super::browser::{BrowserScript, plant};
use super::{Console, config, fill};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow, and needs Chromium and strace"]
async fn the_overview_shows_each_planted_problem_and_its_cause() -> Result<()> {
    debian::require("strace", "strace")?;
    let _slot = test_slots::acquire_all().await?;
    let cluster = config("diagnosis").with_links().traceable().start().await?;
    cluster.divide_adapters().await?;
    fill(&cluster).await?;
    let mut writer = JoinSet::new();
    writer.spawn(write_steadily(cluster.nodes()[0].client()));
    let operator = Operator::of(&cluster)?;
    let mut console = Console::start(&operator, "ui")?;
    let mut script = BrowserScript::start("diagnosis.js", &mut console)?;
    let mut problem = JoinSet::new();
    let nodes = cluster.node_indexes();
    while let Some(task) = script.next_task().await? {
        let task = task.replace("DIR", &cluster.scratch().display().to_string());
        match task.split_once(' ').unwrap_or((&task, "")) {
            ("hot-key", _) => plant(&cluster, &mut problem).await?,
            ("slow-disk", delay) => {
                let mut strace = Command::new("strace");
                strace.args([
                    "-f",
                    "-qq",
                    "-o/dev/null",
                    "-etrace=fdatasync",
                    &format!("-einject=fdatasync:delay_enter={delay}"),
                ]);
                strace
                    .arg(format!("-p{}", cluster.named("n2")?.process.id().context("n2 is down")?))
                    .kill_on_drop(true);
                problem.spawn(async move { Ok(strace.status().await.map(drop)?) });
            }
            ("slow-link", rate) => {
                cluster.links()?.set_between(&nodes[..2], &nodes[2..], LinkState::Slow(rate.parse()?))
            }
            ("heal", _) => {
                problem.shutdown().await;
                cluster.links()?.heal();
            }
            ("elastickv-admin", line) => operator.run_successfully(line)?,
            _ => ensure!(operator.script(&task)?.status.success(), "{task}"),
        }
        script.confirm().await?;
    }
    cluster.abandon();
    Ok(())
}

/// Writes 80 KB per second. The planted problems make some writes fail.
async fn write_steadily(client: NodeClient) {
    let mut ticks = tokio::time::interval(Duration::from_millis(100));
    loop {
        ticks.tick().await;
        let value = Bytes::from_iter(rand::random_iter::<u8>().take(8000));
        client.put(format!("cart/{}", rand::random::<u8>()).into(), value, Bytes::new()).await.ok();
    }
}
