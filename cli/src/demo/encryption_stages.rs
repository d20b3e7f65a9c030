//! The demo stages that create the cluster and encrypt it.

use std::ffi::OsString;
use std::path::Path;
use std::time::Duration;

use serde_json::Value;

use super::demonstration::{CLUSTER, DemoRun, YES};
use super::node::DemoNode;
use super::sandbox::{AdminOutput, ensure, list, number, stage_error, text};
use crate::error::{CliError, ExitStatus};

const NAMES: [&str; 3] = ["n1", "n2", "n3"];
const LEARNER: &str = "n4";
const WRITES_BEFORE_LEAK_SCAN: usize = 40;
/// Exit statuses that are expected during a leader election.
const TRANSIENT: [ExitStatus; 3] =
    [ExitStatus::NotConnected, ExitStatus::Conflict, ExitStatus::OutcomeUnknown];

impl DemoRun<'_> {
    pub(crate) async fn create_cluster(&mut self) -> Result<String, CliError> {
        for name in NAMES {
            self.nodes.push(DemoNode::new(&self.sandbox, name)?);
        }
        let members = self.nodes.iter().map(|node| format!("{}={}", node.name, node.address));
        let members: Vec<String> = members.collect();
        let bootstrap = [OsString::from("--bootstrap-members"), members.join(",").into()];
        for node in &mut self.nodes {
            node.start(&self.sandbox, CLUSTER, &bootstrap)?;
        }
        self.wait("ready").await?;
        self.traffic.start_writing(self.endpoints());
        self.traffic.wait_for_writes(WRITES_BEFORE_LEAK_SCAN).await?;
        Ok(format!("{} are ready; Redis port: {}", NAMES.join(", "), self.node(0)?.redis_address))
    }

    pub(crate) async fn join(&mut self) -> Result<String, CliError> {
        let mut learner = DemoNode::new(&self.sandbox, LEARNER)?;
        learner.start(&self.sandbox, CLUSTER, &["--join".into()])?;
        self.done(&["cluster", "add", &format!("{LEARNER}={}", learner.address), "--learner"]).await?;
        self.nodes.push(learner);
        self.wait("ready").await?;
        Ok(format!("{LEARNER} is a learner and has caught up"))
    }

    /// Shows that the leak scan can find plaintext. At the end of the demo, the same scan must find nothing.
    pub(crate) async fn first_leak_scan(&mut self) -> Result<String, CliError> {
        let index = self.follower().await?;
        let node = self.node(index)?;
        node.stop().await?;
        let (name, data_dir) = (node.name.clone(), node.data_dir.clone());
        let found = self.search(&data_dir).await?.refused(9, "EK-2002")?;
        self.start(index)?;
        self.wait("ready").await?;
        let (canaries, all) = (number(&found, "/canaries_found"), number(&found, "/canaries"));
        ensure(canaries == all && all > 0, || format!("only {canaries} of {all} canaries were found"))?;
        Ok(format!("{canaries} of {all} canaries FOUND on {name}, {} times", text(&found, "/findings_total")))
    }

    pub(crate) async fn search(&self, dir: &Path) -> Result<AdminOutput, CliError> {
        let (dir, file) = (dir.to_string_lossy(), self.sandbox.path("canaries"));
        let file = file.to_string_lossy();
        let line = ["encryption", "scan", "--data-dir", &dir, "--canary-file", &file];
        self.sandbox.admin(&[], &line).await
    }

    pub(crate) async fn bootstrap(&self) -> Result<String, CliError> {
        let done = self.step("bootstrap").await?;
        Ok(format!("DEKs created at index {}; nothing is encrypted yet", text(&done, "/first_index")))
    }

    pub(crate) async fn encrypt_values(&self) -> Result<String, CliError> {
        let done = self.step("enable-storage-envelope").await?;
        let members = self.nodes.len();
        Ok(format!("{members} members encrypt values from index {} on", text(&done, "/first_index")))
    }

    async fn step(&self, step: &str) -> Result<Value, CliError> {
        self.done(&[&["encryption", step][..], &YES].concat()).await
    }

    /// Requests log encryption, and kills the leader as soon as it has accepted the request. The next leader may refuse
    /// the operation, because a member is down. In that case, this stage repeats the request.
    pub(crate) async fn encrypt_log_with_failover(&mut self) -> Result<String, CliError> {
        let leader = self.leader().await?;
        let index = self.nodes.iter().position(|node| node.name == leader);
        let index = index.ok_or_else(|| stage_error("the leader is not one of the nodes"))?;
        let step = [&["encryption", "enable-raft-envelope"][..], &YES].concat();
        let accepted = self.admin(&[&step[..], &["--no-wait"]].concat()).await?;
        ensure([0, 8].contains(&accepted.status), || accepted.unexpected().message().to_owned())?;
        self.node(index)?.kill()?;
        let id = text(&accepted.document, "/op_id");
        self.traffic.wait_for_writes(1).await?;
        let successor = self.leader().await?;
        self.start(index)?;
        self.wait("ready").await?;
        let retry = async |line: &[&str]| self.retry(line, &TRANSIENT, 10, Duration::from_millis(500)).await;
        let output = retry(&[&step[..], &["--op-id", &id]].concat()).await?;
        let refused = output.status == i32::from(ExitStatus::Refused.code());
        let done = if refused {
            output.refused(3, "EK-1201")?;
            retry(&step).await?.data()?
        } else {
            output.data()?
        };
        self.check_sidecars_in_sync().await?;
        let how = if refused { "the request was rejected and repeated; " } else { "" };
        Ok(format!("{leader} killed, {successor} leads; {how}encrypted {}", since(&done)))
    }
}

fn since(done: &Value) -> String {
    let first = list(done, "/cutovers").first().map(|cutover| text(cutover, "/index"));
    format!("from index {}", first.unwrap_or_else(|| text(done, "/first_index")))
}
