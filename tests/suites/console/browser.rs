//! An operator uses the console in Chromium. `tests/node/console/journey.js` describes the journey.
//!
//! The script prints `do: TASK` if it needs a change of the cluster, and waits for a line on its input. It saves
//! screenshots in `target/console-screenshots`. With `ELASTICKV_SCALE=full`, it also replaces the keys, inspects every
//! page in all four combinations of color and width, and compares the time of each page with that of its command.

use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use elastickv_tests::client::Consistency;
use elastickv_tests::cluster::Cluster;
use elastickv_tests::node_js::NodeJs;
use elastickv_tests::transcripts::Operator;
use elastickv_tests::verify::verify;
use elastickv_tests::wait::TIMEOUT;
use elastickv_tests::workload::{WorkloadWriters, WriterConfig};
use elastickv_tests::{debian, scale, test_slots, workspace};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::process::{Child, ChildStdout, Command};
use tokio::task::JoinSet;

use super::{Console, config, fill};

const HOT_KEY: &str = "flash-sale";
const READ_PAUSE: Duration = Duration::from_millis(50);

/// A script in `tests/node/console`.
pub(super) struct BrowserScript {
    process: Child,
    lines: Lines<BufReader<ChildStdout>>,
}

impl BrowserScript {
    pub fn start(file: &str, console: &mut Console) -> Result<Self> {
        debian::require("chromium", "chromium")?;
        let node = NodeJs::install("node/console")?;
        let mut process = Command::new(&node.program)
            .arg(workspace::root().join("tests/node/console").join(file))
            .args([console.next_link()?.as_str(), scale::pick("bounded", "full")])
            .arg(workspace::target_dir().join("console-screenshots"))
            .envs(node.environment())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()?;
        Ok(Self { lines: BufReader::new(process.stdout.take().context("no output")?).lines(), process })
    }

    /// `None` if the script has succeeded.
    pub async fn next_task(&mut self) -> Result<Option<String>> {
        while let Some(line) = self.lines.next_line().await? {
            println!("{line}");
            if let Some(task) = line.strip_prefix("do: ") {
                return Ok(Some(task.to_owned()));
            }
        }
        ensure!(self.process.wait().await?.success(), "the script has failed");
        Ok(None)
    }

    pub async fn confirm(&mut self) -> Result<()> {
        Ok(self.process.stdin.as_mut().context("no input")?.write_all(b"done\n").await?)
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "gate: needs Chromium and Node.js"]
async fn an_operator_encrypts_and_watches_a_cluster_in_a_browser() -> Result<()> {
    let _slot = test_slots::acquire_all().await?;
    let cluster = config("browser").start().await?;
    let operator = Operator::of(&cluster)?;
    let mut console = Console::start(&operator, "ui --allow-changes")?;
    let mut script = BrowserScript::start("journey.js", &mut console)?;
    let (mut writers, mut readers, mut killed) = (None, JoinSet::new(), Vec::new());
    while let Some(task) = script.next_task().await? {
        match task.as_str() {
            "start the load" => {
                cluster.divide_adapters().await?;
                fill(&cluster).await?;
                let clients = Vec::from_iter(cluster.nodes().iter().map(|node| node.client()));
                let load = WriterConfig { writers: 2, ..WriterConfig::default() };
                let started = writers.insert(WorkloadWriters::start(&clients, load));
                started.progress().wait_for_acknowledged(200, TIMEOUT).await?;
            }
            "check the writes" => {
                let history = writers.take().context("no writers")?.finish().await;
                let content = cluster.nodes()[0].client().scan_all(Consistency::Linearizable).await?;
                let findings = verify(&history, &content);
                ensure!(findings.is_clean(), "{findings}");
                println!("{} writes were acknowledged meanwhile; {findings}", history.acknowledged());
            }
            "plant a hot key" => plant(&cluster, &mut readers).await?,
            "find the hot key" => {
                let report = operator.run_json("cluster hot-keys")?;
                ensure!(report["data"]["keys"][0]["key"]["text"] == HOT_KEY, "{report}");
            }
            "split" => {
                let keys = Vec::from_iter((0..range_count()).map(|number| format!("user/{number:05}")));
                for part in keys.chunks(1000) {
                    cluster.ranges().split(part).await?;
                }
            }
            "stop the load" => readers.shutdown().await,
            "kill the leader" => {
                let running =
                    Vec::from_iter(cluster.node_indexes().into_iter().filter(|it| !killed.contains(it)));
                killed.push(cluster.leader_among(&running, TIMEOUT).await?);
                cluster.kill(&killed)?;
            }
            "stop the console" => ensure!(console.stop()?.status.success()),
            _ => {
                let (prefix, line) = task.split_once("elastickv-admin ").context("unknown task")?;
                let output =
                    operator.run(&line.replace("DIR", &cluster.scratch().display().to_string()), "", &[])?;
                ensure!(output.status.success() || prefix == "time ", "{output:?}");
            }
        }
        script.confirm().await?;
    }
    cluster.abandon();
    Ok(())
}

fn range_count() -> usize {
    scale::pick(1_000, 10_000)
}

/// One Redis key gets most of the reads. The others go to many ranges.
pub(super) async fn plant(cluster: &Cluster, readers: &mut JoinSet<Result<()>>) -> Result<()> {
    let (mut redis, client) = (cluster.nodes()[0].redis().await?, cluster.nodes()[1].client());
    redis.run(&format!("SET {HOT_KEY} 1")).await?;
    readers.spawn(async move {
        let mut ticks = tokio::time::interval(READ_PAUSE);
        loop {
            ticks.tick().await;
            redis.pipeline(&[["GET", HOT_KEY]; 40]).await?;
            for _ in 0..10 {
                let number = rand::random_range(0.0..1.0_f64).powi(4) * range_count() as f64;
                client.get(format!("user/{:05}", number as usize).into(), Consistency::Linearizable).await?;
            }
        }
    });
    Ok(())
}
