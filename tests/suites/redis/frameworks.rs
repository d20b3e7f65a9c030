//! Unchanged job queues and caches keep working while the leader of an encrypted cluster is killed.
//!
//! The Python frameworks connect to a follower. BullMQ finds the leader through the Sentinel commands, so it loses its
//! connections. `tests/python/redis_frameworks.py` describes what the processes do.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use elastickv_tests::cluster::Cluster;
use elastickv_tests::node_js::NodeJs;
use elastickv_tests::process::{Process, ProcessConfig, describe_exit};
use elastickv_tests::wait::{self, PermanentError, TIMEOUT};
use elastickv_tests::{python, scale, test_slots, workspace};

use crate::redis::common::patient_config;

/// The fastest come first. Each framework is stopped after its check, which leaves more CPU time for the others.
const PYTHON_FRAMEWORKS: [&str; 5] = ["django", "dramatiq", "huey", "celery", "rq"];

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: needs Python and Node.js"]
async fn no_job_is_lost_when_the_leader_is_killed() -> Result<()> {
    let python = python::redis_environment()?;
    let node = NodeJs::install("node")?;
    // The start of these programs takes all cores, which could cause elections in other tests.
    let _slots = test_slots::acquire_all().await?;
    let cluster = patient_config("frameworks").encrypted().start().await?;
    cluster.encrypt().await?;
    cluster.divide_adapters().await?;
    let [victim, follower, _] = cluster.leader_and_followers().await?;
    let (jobs, port) = (scale::pick(20, 1_000), follower.redis_address.port().to_string());

    // BullMQ must connect before the start of the other programs can cause an election.
    let bullmq = start_bullmq(&node, &cluster)?;
    bullmq.wait_for_more_jobs(0, 1).await?;
    let script = workspace::root().join("tests/python/redis_frameworks.py");
    let mut frameworks = Vec::new();
    for name in PYTHON_FRAMEWORKS {
        let arguments = vec![script.clone().into(), name.into(), port.clone().into()];
        frameworks.push(Framework::start(&cluster, name, &python, arguments, Vec::new())?);
    }
    for framework in frameworks.iter().chain([&bullmq]) {
        framework.wait_for_more_jobs(0, jobs).await?;
    }

    let victim_port = u64::from(victim.redis_address.port());
    ensure!(bullmq.events("connected")?.contains(&victim_port), "BullMQ has not connected to the leader");
    cluster.transfer_leadership(victim.index, TIMEOUT).await?;
    cluster.kill(&[victim.index])?;
    frameworks.insert(0, bullmq);
    let before: Vec<_> =
        frameworks.iter().map(|it| Ok(it.events("acknowledged")?.len())).collect::<Result<_>>()?;
    for (framework, before) in frameworks.into_iter().zip(before) {
        let all = framework.wait_for_more_jobs(before, jobs).await?;
        println!(
            "{}: all {all} acknowledged jobs have run, {before} were from before the kill",
            framework.name
        );
    }
    cluster.finish().await
}

/// A process that submits and runs jobs.
#[derive(Debug)]
pub struct Framework {
    name: &'static str,
    process: Process,
    event_file: PathBuf,
}

impl Framework {
    pub fn start(
        cluster: &Cluster,
        name: &'static str,
        binary: &Path,
        mut arguments: Vec<OsString>,
        environment: Vec<(String, OsString)>,
    ) -> Result<Self> {
        let event_file = cluster.scratch().join(format!("{name}.events"));
        fs::write(&event_file, "")?;
        arguments.push(event_file.clone().into());
        let (binary, log) = (binary.to_owned(), event_file.with_extension("log"));
        let process =
            Process::new(ProcessConfig { name: name.to_owned(), binary, arguments, environment, log });
        process.start()?;
        Ok(Self { name, process, event_file })
    }

    /// The numbers of all events of one kind.
    pub fn events(&self, kind: &str) -> Result<BTreeSet<u64>> {
        if let Some(status) = self.process.ended() {
            let ended = format!("{} ended with {}", self.name, describe_exit(status));
            return Err(PermanentError(format!("{ended}\n{}", self.process.log_tail())).into());
        }
        let text = fs::read_to_string(&self.event_file)?;
        let number = |line: &str| line.strip_circumfix(kind, '\n')?.trim().parse().ok();
        Ok(text.split_inclusive('\n').filter_map(number).collect())
    }

    /// Wait until `before + more` jobs are acknowledged, and until all of them have run. Returns their number.
    pub async fn wait_for_more_jobs(&self, before: usize, more: usize) -> Result<usize> {
        let limit = scale::pick(TIMEOUT, TIMEOUT * 5);
        let acknowledged = wait::until("acknowledged jobs", limit, || async {
            let acknowledged = self.events("acknowledged")?;
            ensure!(acknowledged.len() >= before + more, "{} of {}", acknowledged.len(), before + more);
            Ok(acknowledged)
        });
        let acknowledged = acknowledged.await.with_context(|| self.process.log_tail())?;
        let done = wait::until("all acknowledged jobs to run", TIMEOUT, || async {
            let lost = &acknowledged - &self.events("done")?;
            ensure!(lost.is_empty(), "these jobs are lost: {lost:?}");
            Ok(acknowledged.len())
        });
        done.await.with_context(|| self.process.log_tail())
    }
}

fn start_bullmq(node: &NodeJs, cluster: &Cluster) -> Result<Framework> {
    let ports: Vec<_> = cluster.nodes().iter().map(|node| node.redis_address.port().to_string()).collect();
    let script = workspace::root().join("tests/node/bullmq_jobs.js");
    let arguments = vec![script.into(), "test".into(), ports.join(",").into()];
    Framework::start(cluster, "bullmq", &node.program, arguments, node.environment())
}
