//! Unchanged clients process jobs while the leader of an encrypted cluster is killed, and while their queues move.
//!
//! Each application prints `NAME sent JOB` after a send, and `NAME finished JOB` before a delete. It sends jobs until a
//! file exists.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use elastickv_proto::v1;
use elastickv_tests::node_js::NodeJs;
use elastickv_tests::process::{Process, ProcessConfig};
use elastickv_tests::wait::{self, PermanentError, TIMEOUT};
use elastickv_tests::{python, scale, test_slots, workspace};
use serde_json::json;

use super::divide_queues;
use crate::dynamodb::clients::terraform::OpenTofu;
use crate::dynamodb::clients::{FailoverTest, aws_environment};
use crate::dynamodb::common::steady_config;

struct Application {
    name: &'static str,
    process: Process,
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: needs Python and Node.js"]
async fn applications_lose_no_job_when_the_leader_is_killed_and_queues_move() -> Result<()> {
    let (python, old_python) = (python::redis_environment()?, python::query_environment()?);
    let node = NodeJs::install("node/sqs")?;
    let _slot = test_slots::acquire_all().await?;
    let cluster = steady_config("sqs-clients").with_sqs().encrypted().start().await?;
    cluster.encrypt().await?;
    let test = FailoverTest::on(cluster, |node| node.sqs_address).await?;
    let (cluster, stop_file) = (&test.cluster, test.cluster.scratch().join("stop"));
    let start = |name: &'static str, program: &Path, script: &str, environment: Vec<(String, OsString)>| {
        let url = format!("http://{}", test.balancer.address);
        let process = Process::new(ProcessConfig {
            name: name.to_owned(),
            binary: program.to_owned(),
            arguments: vec![
                workspace::root().join("tests").join(script).into(),
                name.into(),
                url.into(),
                stop_file.clone().into(),
            ],
            environment: environment.into_iter().chain(aws_environment()).collect(),
            log: cluster.scratch().join(format!("{name}.log")),
        });
        process.start().map(|()| Application { name, process })
    };
    let applications = [
        start("json", &python, "python/sqs_applications.py", Vec::new())?,
        start("query", &old_python, "python/sqs_applications.py", Vec::new())?,
        start("celery", &python, "python/sqs_applications.py", Vec::new())?,
        start("sqs-consumer", &node.program, "node/sqs/application.js", node.environment())?,
    ];
    let wait_for_jobs = async |phase: &str| {
        let goal_of = |application: &Application| application.jobs("finished").len() + scale::pick(20, 500);
        let goals = applications.each_ref().map(goal_of);
        for (application, goal) in applications.iter().zip(goals) {
            application.wait(phase, || application.jobs("finished").len() >= goal).await?;
        }
        anyhow::Ok(())
    };
    wait_for_jobs("jobs in one group").await?;
    divide_queues(cluster).await?;
    wait_for_jobs("jobs in two groups").await?;
    test.kill_leader_during_writes(0).await?;
    wait_for_jobs("jobs after the kill").await?;
    cluster.start(test.victim)?;
    cluster.settle(TIMEOUT).await?;
    cluster
        .ranges()
        .configure(v1::ConfigurePlacementRequest { paused: Some(false), ..Default::default() })
        .await?;
    cluster.ranges().wait_until_balanced(TIMEOUT * 2).await?;
    let ranges = cluster.ranges().list().await?;
    println!("after the rebalance, the cluster has {} ranges", ranges.len());
    wait_for_jobs("jobs after the rebalance").await?;

    fs::write(&stop_file, "")?;
    for application in &applications {
        let has_stopped = || application.process.log().contains("has stopped sending");
        let is_complete =
            || has_stopped() && application.jobs("sent").is_subset(&application.jobs("finished"));
        application.wait("all jobs", is_complete).await?;
        println!("{}: all {} jobs are finished", application.name, application.jobs("sent").len());
    }
    drop(applications);
    test.cluster.finish().await
}

impl Application {
    fn jobs(&self, event: &str) -> BTreeSet<u64> {
        let (log, prefix) = (self.process.log(), format!("{} {event} ", self.name));
        log.lines().filter_map(|line| line.split_once(&prefix)?.1.parse().ok()).collect()
    }

    async fn wait(&self, what: &str, condition: impl Fn() -> bool) -> Result<()> {
        let waiting = wait::until(what, scale::pick(TIMEOUT, TIMEOUT * 5), || async {
            if self.process.ended().is_some() {
                return Err(PermanentError("the program has ended".to_owned()).into());
            }
            ensure!(condition(), "{} has finished {} jobs", self.name, self.jobs("finished").len());
            Ok(())
        });
        waiting.await.with_context(|| self.process.log_tail())
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: downloads 300 MB"]
async fn opentofu_manages_a_queue_with_a_redrive_policy() -> Result<()> {
    let cluster = steady_config("sqs-terraform").with_sqs().encrypted().start().await?;
    cluster.encrypt().await?;
    let test = FailoverTest::on(cluster, |node| node.sqs_address).await?;
    OpenTofu::install(&test, "tests/suites/sqs/main.tf")?.create_change_and_destroy(&test).await?;
    let queues = test.cluster.node(test.follower).sqs().run("ListQueues", "", json!({})).await?;
    ensure!(queues == json!({}), "these queues are left: {queues}");
    test.cluster.finish().await
}
