//! Unchanged SDKs keep working while the leader of an encrypted cluster is killed.
//!
//! Each application repeats a round of requests, and checks the responses. It runs twice at the same time. One instance
//! connects to a follower, and is at a random step when the leader dies. The other instance connects to a load balancer
//! in front of the leader. The leader dies after it has committed a write of that instance, and the response is lost.

mod balancer;
pub mod terraform;

use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use elastickv_tests::cluster::{Cluster, Node};
use elastickv_tests::links::NodeIndex;
use elastickv_tests::node_js::NodeJs;
use elastickv_tests::process::{Process, ProcessConfig, describe_exit};
use elastickv_tests::wait::{self, PermanentError, TIMEOUT};
use elastickv_tests::{python, scale, test_slots, workspace};

use crate::dynamodb::common::steady_config;
use balancer::LoadBalancer;

const PYTHON_APPLICATIONS: &[&str] = &["resource", "client", "pynamodb", "provider"];
const NODE_APPLICATIONS: &[&str] = &["javascript"];
const ROUTES: [&str; 2] = ["follower", "balancer"];

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: needs Python and Node.js"]
async fn applications_continue_when_the_leader_is_killed() -> Result<()> {
    let python = python::environment()?;
    let node = NodeJs::install("node/dynamodb")?;
    let _slot = test_slots::acquire_all().await?;
    let test = FailoverTest::start("dynamodb-clients").await?;
    let programs = [
        test.run(&python, "python/dynamodb_applications.py", Vec::new(), PYTHON_APPLICATIONS)?,
        test.run(&node.program, "node/dynamodb/application.js", node.environment(), NODE_APPLICATIONS)?,
    ];
    let rounds = scale::pick(1, 20);
    for program in &programs {
        program.wait_for_rounds(|_| rounds).await?;
    }

    let killed = test.kill_leader_during_writes(PYTHON_APPLICATIONS.len() + NODE_APPLICATIONS.len()).await;
    killed.with_context(|| programs.each_ref().map(|program| program.process.log_tail()).concat())?;
    let logs_at_kill = programs.each_ref().map(|program| program.process.log());
    for (program, log) in programs.into_iter().zip(logs_at_kill) {
        // The first of these rounds was interrupted.
        program.wait_for_rounds(|instance| count_rounds(&log, instance) + 1 + rounds).await?;
        for instance in &program.instances {
            let (before, all) =
                (count_rounds(&log, instance), count_rounds(&program.process.log(), instance));
            println!("{instance}: {before} rounds before the kill, {} after it", all - before);
        }
    }
    test.cluster.finish().await
}

#[derive(Debug)]
pub struct FailoverTest {
    pub cluster: Cluster,
    pub balancer: LoadBalancer,
    pub victim: NodeIndex,
    pub follower: NodeIndex,
    port: fn(&Node) -> SocketAddr,
}

impl FailoverTest {
    async fn start(label: &str) -> Result<Self> {
        let cluster = steady_config(label).encrypted().start().await?;
        cluster.encrypt().await?;
        cluster.divide_adapters().await?;
        Self::on(cluster, |node| node.dynamodb_address).await
    }

    pub async fn on(cluster: Cluster, port: fn(&Node) -> SocketAddr) -> Result<Self> {
        let [victim, follower, _] = cluster.leader_and_followers().await?.map(|node| node.index);
        let balancer = LoadBalancer::start(port(cluster.node(victim))).await?;
        Ok(Self { cluster, balancer, victim, follower, port })
    }

    fn run(
        &self,
        interpreter: &Path,
        script: &str,
        mut environment: Vec<(String, OsString)>,
        applications: &[&str],
    ) -> Result<Program> {
        let name = applications.join("-");
        let log = self.cluster.scratch().join(format!("{name}.log"));
        let addresses = [self.cluster.node(self.follower).dynamodb_address, self.balancer.address];
        let mut arguments = vec![workspace::root().join("tests").join(script).into()];
        arguments
            .extend(ROUTES.iter().zip(addresses).map(|(route, to)| format!("{route}=http://{to}").into()));
        environment.extend(aws_environment());
        let process =
            Process::new(ProcessConfig { name, binary: interpreter.to_owned(), arguments, environment, log });
        process.start()?;
        let instances = applications.iter().flat_map(|name| ROUTES.map(|route| format!("{name}-{route}")));
        Ok(Program { process, instances: instances.collect() })
    }

    /// Kill the leader when each client of the load balancer waits for the response to a committed write.
    pub async fn kill_leader_during_writes(&self, clients: usize) -> Result<()> {
        self.balancer.interrupt_writes(clients).await?;
        // A stall of the machine may have caused an election.
        self.cluster.transfer_leadership(self.victim, TIMEOUT).await?;
        ensure!(self.cluster.kill(&[self.victim])? == 1, "the leader was not running");
        self.balancer.fail_over((self.port)(self.cluster.node(self.follower)));
        Ok(())
    }
}

pub fn aws_environment() -> [(String, OsString); 3] {
    [("AWS_ACCESS_KEY_ID", "test"), ("AWS_SECRET_ACCESS_KEY", "test"), ("AWS_REGION", "us-east-1")]
        .map(|(name, value)| (name.to_owned(), value.into()))
}

/// A process that runs applications. It prints a line after each round, and exits after the first error.
#[derive(Debug)]
struct Program {
    process: Process,
    instances: Vec<String>,
}

impl Program {
    async fn wait_for_rounds(&self, rounds_of: impl Fn(&str) -> usize) -> Result<()> {
        let waiting = wait::until("more rounds", scale::pick(TIMEOUT, TIMEOUT * 5), || async {
            if let Some(status) = self.process.ended() {
                return Err(
                    PermanentError(format!("the program ended with {}", describe_exit(status))).into()
                );
            }
            let log = self.process.log();
            let slow =
                self.instances.iter().find(|instance| count_rounds(&log, instance) < rounds_of(instance));
            ensure!(slow.is_none(), "{slow:?} has too few rounds");
            Ok(())
        });
        waiting.await.with_context(|| self.process.log_tail())
    }
}

fn count_rounds(log: &str, instance: &str) -> usize {
    log.matches(&format!("{instance} has finished a round")).count()
}
