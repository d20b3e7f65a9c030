//! Stops and starts nodes on behalf of runbooks.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use elastickv_tests::cluster::kek;
use elastickv_tests::cluster::{Cluster, Node};
use elastickv_tests::links::NodeIndex;
use elastickv_tests::process::Process;
use elastickv_tests::runbooks::Runbooks;
use elastickv_tests::wait::{self, TIMEOUT};
use elastickv_tests::workspace;

use crate::keys::admin::endpoints;
use crate::keys::common::replace_flags;

pub const LONG_TIMEOUT: &str = "120s";
/// The timeout for waits that are expected to fail.
pub const SHORT_TIMEOUT: &str = "6s";

pub struct NodeControl<'a> {
    cluster: &'a Cluster,
    /// A node of another cluster.
    pub other: Option<Process>,
    /// The nodes to which runbooks connect.
    pub endpoints: String,
    pub runbooks: Runbooks,
    /// All requests, in order.
    pub requests: RefCell<Vec<String>>,
    /// Runbooks that have succeeded.
    succeeded: RefCell<BTreeSet<String>>,
    /// This node is suspended after the next restart of another node.
    pub suspend_next: Cell<Option<NodeIndex>>,
    /// How long runbooks wait.
    pub timeout: Cell<&'static str>,
}

impl<'a> NodeControl<'a> {
    pub fn on(cluster: &'a Cluster) -> Result<Self> {
        Ok(Self {
            cluster,
            other: None,
            endpoints: endpoints(cluster),
            runbooks: Runbooks::new(cluster.scratch().join("requests"))?,
            requests: RefCell::default(),
            succeeded: RefCell::default(),
            suspend_next: Cell::new(None),
            timeout: Cell::new(LONG_TIMEOUT),
        })
    }

    /// Run a runbook, which must end with this status. Returns its output.
    pub async fn run(&self, name: &str, arguments: &[&str], expected: i32) -> Result<String> {
        self.run_with_statuses(name, arguments, &[expected]).await
    }

    /// Run a runbook, which must refuse with this message.
    pub async fn check_refused(&self, name: &str, arguments: &[&str], message: &str) -> Result<()> {
        let output = self.run(name, arguments, 3).await?;
        ensure!(output.contains(message), "{name} does not say {message:?}:\n{output}");
        Ok(())
    }

    /// Run a runbook, which must end with one of these statuses.
    pub async fn run_with_statuses(
        &self,
        name: &str,
        arguments: &[&str],
        expected: &[i32],
    ) -> Result<String> {
        let mut command = self.runbooks.command(name)?;
        command
            .args(arguments)
            .env("ELASTICKV_ENDPOINT", &self.endpoints)
            .env("EK_PATIENCE", self.timeout.get());
        let finished = self.runbooks.run(command, async |line| self.perform(line).await).await;
        let (status, output) = finished.with_context(|| name.to_owned())?;
        if status == 0 && !arguments.is_empty() && !arguments.contains(&"--help") {
            self.succeeded.borrow_mut().insert(name.to_owned());
        }
        ensure!(expected.contains(&status), "{name} ended with {status}, expected {expected:?}:\n{output}");
        Ok(output)
    }

    async fn perform(&self, line: &str) -> Result<()> {
        self.requests.borrow_mut().push(line.to_owned());
        let words: Vec<&str> = line.split(' ').collect();
        let [name, action, settings @ ..] = words.as_slice() else {
            bail!("the request has no node or no action")
        };
        let process = match (&self.other, self.cluster.named(name)) {
            (_, Ok(node)) => &node.process,
            (Some(other), Err(_)) if other.config().name == *name => other,
            (_, Err(error)) => return Err(error),
        };
        if matches!(*action, "stop" | "restart") && process.id().is_some() && process.ended().is_none() {
            ensure!(process.terminate(TIMEOUT).await?.success(), "{name} did not stop cleanly");
        }
        if *action == "configure" {
            self.write_settings(name, settings)?;
        }
        if matches!(*action, "start" | "restart") && (process.id().is_none() || process.ended().is_some()) {
            process.start()?;
        }
        if let Some(index) = self.suspend_next.take().filter(|_| *action == "restart") {
            // The restarted node must be ready before another one fails.
            wait_until_ready(self.cluster.named(name)?).await?;
            self.cluster.node(index).process.suspend()?;
        }
        Ok(())
    }

    /// Moves the KEK of the nodes from a flag to a configuration file. This takes effect at their next start.
    pub fn use_configuration_files(&self) -> Result<()> {
        for node in self.cluster.nodes() {
            let file = self.write_settings(&node.name, &["--kek", &kek::uri(&self.cluster.kek_file())])?;
            replace_flags(&node.process, &["--kek"], vec![format!("--config={}", file.display()).into()]);
        }
        Ok(())
    }

    /// `settings` contains pairs of a flag and its value.
    fn write_settings(&self, node: &str, settings: &[&str]) -> Result<PathBuf> {
        let lines = settings
            .as_chunks::<2>()
            .0
            .iter()
            .map(|[flag, value]| format!("{}: {value:?}\n", flag.trim_start_matches('-')));
        let file = self.cluster.scratch().join(format!("{node}.yaml"));
        fs::write(&file, String::from_iter(lines))?;
        Ok(file)
    }

    pub fn check_all_succeeded(&self) -> Result<()> {
        let succeeded = self.succeeded.borrow();
        for entry in fs::read_dir(workspace::root().join("docs/runbooks"))? {
            let name = entry?.file_name().to_string_lossy().into_owned();
            let is_runbook = name.ends_with(".sh") && name != "common.sh";
            ensure!(!is_runbook || succeeded.contains(&name), "{name} has never succeeded");
        }
        Ok(())
    }

    pub fn restarts(&self) -> usize {
        self.requests.borrow().iter().filter(|line| line.contains(" restart")).count()
    }
}

pub async fn wait_until_ready(node: &Node) -> Result<()> {
    wait::until(&format!("{} to be ready", node.name), TIMEOUT, || async {
        let page = node.http("/readyz").await?;
        ensure!(page.status == 200, "{}", page.body);
        Ok(())
    })
    .await
}

pub fn text(path: &Path) -> &str {
    path.to_str().unwrap_or_default()
}
