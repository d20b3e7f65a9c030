//! A cluster of real server processes on the loopback interface.

mod agreement;
mod config;
pub mod kek;
mod node;
mod ranges;

use std::ffi::OsString;
use std::path::PathBuf;
use std::process::ExitStatus;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use elastickv_client::{Client, Config, Credentials};
use elastickv_proto::v1::ChangeSharingRequest;
use elastickv_proto::v1::change_sharing_request::Change;
use elastickv_proto::v1::sharing_client::SharingClient;
use futures_util::future::join_all;

pub use agreement::control_group;
pub use config::{ClusterConfig, FileLayer};
pub use elastickv_proto::v1::DigestResponse as ReplicaDigest;
pub use node::{Node, remove_copies};

use crate::certificates::{CertificateSpec, TestCa, replace_file};
use crate::client::NodeClient;
use crate::fault_points::FaultPoints;
use crate::links::{Links, NodeIndex};
use crate::nonces::{self, NonceReport};
use crate::ports;
use crate::process::{Process, ProcessConfig, describe_exit};
use crate::scratch::Scratch;
use crate::wait::TIMEOUT;
use config::argument;
use elastickv_test_support::failing_files::RuleFile;

/// Time limit for a graceful shutdown.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(30);

/// The nodes of a cluster, the links between them, and their scratch directory. If a test drops the cluster without
/// calling [`Cluster::finish`], the end of every node's log is printed.
#[derive(Debug)]
pub struct Cluster {
    nodes: Vec<Node>,
    links: Option<Links>,
    authority: Option<Box<TestCa>>,
    config: ClusterConfig,
    server: PathBuf,
    finished: bool,
    scratch: Scratch,
}

impl Cluster {
    async fn prepare(config: ClusterConfig, server: PathBuf) -> Result<Self> {
        let scratch = Scratch::under(&config.data_parent, &config.label)?;
        if let Some(shared) = &config.shared_kek {
            std::fs::copy(shared, scratch.path().join(kek::FILE))?;
        } else if config.encrypted {
            kek::create(&scratch.path().join(kek::FILE))?;
        }
        let links = config.links.then(Links::default);
        let authority =
            config.tls.then(|| TestCa::new(&scratch.path().join("certs")).map(Box::new)).transpose()?;
        let mut cluster =
            Self { nodes: Vec::new(), links, authority, config, server, finished: false, scratch };
        for _ in 0..cluster.config.nodes {
            cluster.add_node(cluster.next_name()).await?;
        }
        for node in &cluster.nodes {
            node.process.change(|config| config.arguments.push(cluster.bootstrap_argument()));
        }
        Ok(cluster)
    }

    fn bootstrap_argument(&self) -> OsString {
        if self.nodes.len() == 1 {
            return "--bootstrap".into();
        }
        let members: Vec<_> =
            self.nodes.iter().map(|node| format!("{}={}", node.name, node.advertised)).collect();
        argument("bootstrap-members", members.join(","))
    }

    /// Prepare a node with the flag `--join`, but do not start it. Once started, the node waits for an invitation.
    pub async fn add_joining_node(&mut self) -> Result<NodeIndex> {
        self.add_joining_node_named(self.next_name()).await
    }

    /// Like [`Self::add_joining_node`], with a given name.
    pub async fn add_joining_node_named(&mut self, name: String) -> Result<NodeIndex> {
        let index = self.add_node(name).await?;
        self.node(index).process.change(|config| config.arguments.push("--join".into()));
        Ok(index)
    }

    fn next_name(&self) -> String {
        format!("n{}", self.nodes.len() + 1)
    }

    async fn add_node(&mut self, name: String) -> Result<NodeIndex> {
        let index = NodeIndex(self.nodes.len());
        let address = ports::free()?;
        let mut advertised = address;
        if let Some(links) = &self.links {
            advertised = ports::free()?;
            links.start_relay(index, advertised, address).await?;
        }
        let (http_address, redis_address) = (ports::free()?, ports::free()?);
        let (dynamodb_address, sqs_address) = (ports::free()?, ports::free()?);
        let s3_address = ports::free()?;
        let data_dir = self.scratch.path().join(&name);
        let mut arguments = vec![
            argument("node-name", &name),
            argument("data-dir", data_dir.to_string_lossy()),
            argument("listen", address.to_string()),
            argument("advertise", advertised.to_string()),
            argument("http-listen", http_address.to_string()),
        ];
        let file_argument =
            |flag, extension| argument(flag, self.node_file(&name, extension).to_string_lossy());
        if self.config.redis {
            arguments.push(argument("redis-listen", redis_address.to_string()));
        }
        if self.config.dynamodb {
            arguments.push(argument("dynamodb-listen", dynamodb_address.to_string()));
        }
        if self.config.sqs {
            arguments.push(argument("sqs-listen", sqs_address.to_string()));
        }
        if self.config.s3 {
            arguments.push(argument("s3-listen", s3_address.to_string()));
        }
        if self.config.adjustable_clocks {
            arguments.push(file_argument("testing-wall-offset-file", "clock"));
        }
        if self.config.fault_points {
            arguments.push(file_argument("testing-points-dir", "points"));
        }
        if self.config.failing_files {
            arguments.push(file_argument("testing-failures-file", "failures"));
        }
        arguments.extend(self.config.common_arguments());
        if self.config.encrypted {
            arguments.extend(kek::arguments(&self.kek_file()));
        }
        if self.records_nonces() {
            arguments.push(file_argument("testing-nonces-file", nonces::SUFFIX));
            arguments.push(file_argument("testing-kek-fault-file", "kek-faults"));
        }
        let mut client = NodeClient::new(&address.to_string())?;
        if let Some(authority) = &self.authority {
            let identity = authority.issue(&name, &CertificateSpec::node(&name))?;
            arguments.extend(authority.arguments(&identity));
            client = NodeClient::with_tls(&address.to_string(), &authority.dialer(Some(authority.owner()))?)?;
        }
        let process = Process::new(ProcessConfig {
            name: name.clone(),
            binary: self.server.clone(),
            arguments,
            environment: self.config.environment.clone(),
            log: self.node_file(&name, "log"),
        });
        let fault_points = FaultPoints::below(self.node_file(&name, "points"))?;
        let failures = RuleFile(self.node_file(&name, "failures"));
        self.nodes.push(Node {
            index,
            name,
            address,
            advertised,
            http_address,
            redis_address,
            dynamodb_address,
            sqs_address,
            s3_address,
            data_dir,
            process,
            fault_points,
            failures,
            client,
        });
        Ok(index)
    }

    /// Whether the cluster has the option [`ClusterConfig::encrypted`].
    pub fn has_kek(&self) -> bool {
        self.config.encrypted
    }

    /// The KEK file of an encrypted cluster.
    pub fn kek_file(&self) -> PathBuf {
        self.scratch.path().join(kek::FILE)
    }

    /// Whether the servers record their nonces. Released servers cannot do that.
    fn records_nonces(&self) -> bool {
        self.config.encrypted && self.config.binary.is_none()
    }

    /// The nonces that all nodes have used so far.
    pub fn nonces(&self) -> Result<NonceReport> {
        nonces::check(self.scratch.path())
    }

    fn node_file(&self, name: &str, extension: &str) -> PathBuf {
        self.scratch.path().join(format!("{name}.{extension}"))
    }

    /// Make a node's KEK unavailable. `fault` has the format of the server's `--testing-kek-fault-file`. `None` makes
    /// the KEK available again.
    pub fn set_kek_fault(&self, index: NodeIndex, fault: Option<&str>) -> Result<()> {
        let file = self.node_file(&self.node(index).name, "kek-faults");
        replace_file(&file, fault.unwrap_or_default().as_bytes())
    }

    /// The calls to a node's KEK that have failed because of an injected fault.
    pub fn failed_kek_calls(&self, index: NodeIndex) -> Vec<String> {
        let hits = self.node_file(&self.node(index).name, "hits");
        let text = std::fs::read_to_string(hits).unwrap_or_default();
        text.lines().map(str::to_owned).collect()
    }

    /// Shift a node's wall clock by an offset. The offset also applies after restarts.
    pub fn set_clock_offset(&self, index: NodeIndex, offset_ms: i64) -> Result<()> {
        ensure!(self.config.adjustable_clocks, "this cluster has no adjustable clocks");
        replace_file(&self.node_file(&self.node(index).name, "clock"), offset_ms.to_string().as_bytes())
    }

    /// A client of the library, with the current nodes as its endpoints. It bypasses the relays.
    pub fn client(&self) -> Result<Client> {
        let mut config = Config::new(self.nodes.iter().map(|node| node.address.to_string()))?;
        config.timeout = TIMEOUT;
        if let Some(authority) = &self.authority {
            config.credentials = Credentials::new(authority.dialer(Some(authority.owner()))?, None)?;
        }
        Ok(Client::unconnected(config))
    }

    pub fn nodes(&self) -> &[Node] {
        &self.nodes
    }

    pub fn node(&self, index: NodeIndex) -> &Node {
        self.nodes.get(index.0).expect("every index has a node")
    }

    pub fn node_indexes(&self) -> Vec<NodeIndex> {
        self.nodes.iter().map(|node| node.index).collect()
    }

    pub fn others(&self, index: NodeIndex) -> Vec<NodeIndex> {
        self.node_indexes().into_iter().filter(|&other| other != index).collect()
    }

    pub fn named(&self, name: &str) -> Result<&Node> {
        self.nodes.iter().find(|node| node.name == name).with_context(|| format!("there is no node {name:?}"))
    }

    /// The links, if the cluster has the option [`ClusterConfig::with_links`].
    pub fn links(&self) -> Result<&Links> {
        self.links.as_ref().context("this cluster has no links")
    }

    /// The certificate authority, if the cluster has the option [`ClusterConfig::with_tls`].
    pub fn authority(&self) -> Result<&TestCa> {
        self.authority.as_deref().context("this cluster does not use TLS")
    }

    pub fn election_timeout(&self) -> Duration {
        self.config.election_timeout
    }

    pub fn scratch(&self) -> &std::path::Path {
        self.scratch.path()
    }

    pub fn start_all(&self) -> Result<()> {
        self.nodes.iter().try_for_each(|node| self.start(node.index))
    }

    pub fn start(&self, index: NodeIndex) -> Result<()> {
        let node = self.node(index);
        node.process.start()?;
        self.update_links(node);
        Ok(())
    }

    /// Kill nodes at the same time. Returns how many of them were running.
    pub fn kill(&self, indexes: &[NodeIndex]) -> Result<usize> {
        let mut killed = 0;
        for &index in indexes {
            killed += usize::from(self.node(index).process.send_kill()?);
        }
        for &index in indexes {
            self.node(index).process.reap()?;
            self.update_links(self.node(index));
        }
        Ok(killed)
    }

    /// Terminate a node (SIGTERM) and wait for its end.
    pub async fn terminate(&self, index: NodeIndex) -> Result<ExitStatus> {
        let node = self.node(index);
        let status = node.process.terminate(SHUTDOWN_TIMEOUT).await?;
        self.update_links(node);
        Ok(status)
    }

    fn update_links(&self, node: &Node) {
        if let Some(links) = &self.links {
            links.set_process(node.index, node.process.id());
        }
    }

    /// Terminate all running nodes. Fails if a node exits with an error, if a node has panicked, or if a nonce was used
    /// twice.
    pub async fn finish(mut self) -> Result<()> {
        let running: Vec<_> = self.nodes.iter().filter(|node| node.is_running()).collect();
        let statuses = join_all(running.iter().map(|node| self.terminate(node.index))).await;
        for (node, status) in running.iter().zip(statuses) {
            let status = status?;
            ensure!(status.success(), "{} ended with {} after SIGTERM", node.name, describe_exit(status));
        }
        for node in &self.nodes {
            let log = node.process.log();
            let panic: Vec<_> =
                log.lines().skip_while(|line| !line.contains("panicked at")).take(40).collect();
            ensure!(panic.is_empty(), "{} panicked:\n{}", node.name, panic.join("\n"));
            // A rebuild would hide the difference from all other checks.
            ensure!(
                !log.contains("the rows of this replica differ"),
                "{} had other rows than a voter",
                node.name
            );
        }
        if self.records_nonces() {
            let report = self.nonces()?;
            println!("{}: {report}", self.config.label);
            ensure!(report.repeats == 0, "{}: {report}", self.config.label);
        }
        self.finished = true;
        Ok(())
    }

    /// End without the checks of [`Self::finish`]. Use this method if the test has broken the servers on purpose.
    pub fn abandon(mut self) {
        self.finished = true;
    }

    pub async fn allow_public_data(&self) -> Result<()> {
        let mut client = SharingClient::new(self.node(self.leader(TIMEOUT).await?).client().channel());
        client.change_sharing(ChangeSharingRequest { change: Some(Change::AllowPublicData(true)) }).await?;
        Ok(())
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if !self.finished {
            eprintln!("the test did not finish; the end of each node's log:");
            self.nodes.iter().for_each(|node| eprintln!("{}", node.process.log_tail()));
        }
    }
}
