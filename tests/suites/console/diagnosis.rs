//! The console names the cause of five problems. `tests/node/console/diagnosis.js` plants them one at a time.

use std::time::Duration;

use anyhow::{Result, ensure};
use bytes::Bytes;
use elastickv_tests::client::NodeClient;
use elastickv_tests::links::LinkState;
use elastickv_tests::test_slots;
use elastickv_tests::transcripts::Operator;
use tokio::task::JoinSet;

use super::browser::{BrowserScript, plant};
use super::{Console, config, fill, slow_down_disk};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: slow, and needs Chromium and strace"]
async fn the_overview_shows_each_planted_problem_and_its_cause() -> Result<()> {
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
                let mut strace = slow_down_disk(cluster.named("n2")?, delay)?;
                problem.spawn(async move { Ok(strace.wait().await.map(drop)?) });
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
