//! The nodes of a simulated cluster, and the loop that runs them.
//!
//! Each node has a Tokio runtime with paused time, and so have the clients. In each step, the packets that are due
//! arrive, and every runtime runs for one millisecond.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicI64, AtomicU64};
use std::time::Duration;
use std::{io, mem};

use anyhow::{Context, Result, anyhow, ensure};
use elastickv::simulation::{self, Channel, ClientConnection, Environment, Machine};
use elastickv_kek::{Kek, KekUri};
use elastickv_proto as pb;
use elastickv_repository::{BackupError, Location, Repository};
use elastickv_sys::clock::{Clock, MonotonicTime};
use elastickv_test_support::failing_files::{FailingFiles, FailureRules};
use elastickv_test_support::random::SeededRandom;
use elastickv_tests::client::{CallError, CallResult, NodeClient, RangeAdmin};
use elastickv_tests::endpoint::Endpoint;
use elastickv_tests::wait::{self, TIMEOUT};
use elastickv_tls::NodeDialer;
use elastickv_types::PeerAddress;
use futures_util::FutureExt;
use parking_lot::{Mutex, MutexGuard};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tempfile::TempDir;
use tokio::io::{DuplexStream, copy_bidirectional, duplex};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::mpsc;
use tokio::task::{JoinHandle, JoinSet};

use crate::disk::Disk;
use crate::network::{Host, Link, Network, Quality};
use crate::process;
use crate::target::Target;

/// The first nodes are the voters of the control group. The others are learners.
pub const VOTERS: usize = 3;
const SOCKET_BYTES: usize = 64 << 10;
const STEP: Duration = Duration::from_millis(1);
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// In a step without time, a runtime gets this many turns to run its tasks.
const TURNS_WITHOUT_TIME: usize = 4;

#[derive(Debug)]
pub struct Cluster {
    pub network: Network,
    pub nodes: Vec<Node>,
    pub target: Target,
    settings: Vec<String>,
    random: Mutex<StdRng>,
    /// The KEK is the only real file.
    kek_dir: TempDir,
}

#[derive(Debug)]
pub struct Node {
    pub host: Host,
    wall_offset_ms: Arc<AtomicI64>,
    state: Mutex<NodeState>,
}

#[derive(Debug)]
pub struct NodeState {
    pub disk: Disk,
    /// Errors of file calls that change nothing on the disk. A crash does not end them.
    pub failures: FailureRules,
    /// Whether a fault has ever damaged a file.
    pub was_damaged: bool,
    process: Option<Process>,
    is_destroyed: bool,
    /// While this is above zero, the node runs no code. Its clocks continue.
    pub pauses: u32,
    /// Like a pause, but the monotonic clock stands still.
    pub is_suspended: bool,
    /// The monotonic clock advances only in every n-th step.
    pub slowdown: u64,
}

#[derive(Debug)]
struct Process {
    runtime: Runtime,
    clock: Arc<NodeClock>,
    failure: JoinHandle<Result<()>>,
    /// Why the process has ended after a failed file call.
    fault: Option<String>,
    /// The failed file calls of earlier processes.
    earlier_failed_calls: u64,
    paused_ms: u64,
    listener: mpsc::UnboundedSender<ClientConnection>,
    /// These tasks run on the runtime of the clients, so a crash can end them.
    connections: JoinSet<()>,
}

impl Cluster {
    /// `settings` are further flags for all nodes.
    pub fn new(seed: u64, nodes: usize, quality: Quality, settings: Vec<String>) -> Result<Arc<Self>> {
        let mut random = StdRng::seed_from_u64(seed);
        let kek_dir =
            tempfile::Builder::new().prefix(&format!("simulate-{}-", std::process::id())).tempdir()?;
        elastickv_kek::file::generate(&kek_dir.path().join("kek"), &*SeededRandom::shared(seed))?;
        Ok(Arc::new(Self {
            network: Network::new(StdRng::from_rng(&mut random), quality),
            nodes: (1..=nodes).map(|number| Node::new(Host(number))).collect(),
            target: Target::new(seed),
            settings,
            random: Mutex::new(random),
            kek_dir,
        }))
    }

    /// Runs the cluster until `clients` returns, or until a node fails.
    pub fn run<T: Send + 'static>(
        &self,
        clients: impl Future<Output = Result<T>> + Send + 'static,
    ) -> Result<T> {
        let runtime = new_runtime()?;
        let clients = runtime.spawn(clients);
        while !clients.is_finished() {
            self.network.deliver_due_packets();
            for node in &self.nodes {
                node.step()?;
            }
            process::set_running_host(Host::CLIENTS);
            runtime.block_on(async { tokio::time::sleep(STEP).await });
            process::advance_one_ms();
        }
        runtime.block_on(clients)?
    }

    /// Starts all nodes, and makes them members of one cluster.
    pub async fn form(&self) -> Result<()> {
        self.nodes.iter().try_for_each(|node| self.start(node))?;
        for node in self.nodes.iter().skip(VOTERS) {
            let request = &pb::RaftAdminAddLearnerRequest {
                id: node.host.to_string(),
                address: address(node.host),
                previous_index: 0,
            };
            let add = |client: NodeClient| async move {
                client.raft_admin().add_learner(request.clone()).await.map_err(CallError::from)
            };
            self.call_leader("a new learner", add).await?;
        }
        Ok(())
    }

    pub fn start(&self, node: &Node) -> Result<()> {
        let mut state = node.state();
        if state.is_destroyed {
            return Ok(());
        }
        let clock =
            Arc::new(NodeClock { uptime_ms: AtomicU64::new(0), wall_offset_ms: node.wall_offset_ms.clone() });
        let environment = Environment {
            files: FailingFiles::with_rules(Arc::new(state.disk.clone()), state.failures.clone()),
            clock: clock.clone(),
            random: SeededRandom::shared(self.random.lock().random()),
            machine: Arc::new(SimulatedMachine {
                host: node.host,
                network: self.network.clone(),
                target: self.target.clone(),
            }),
        };
        let runtime = new_runtime()?;
        let (listener, accepted) = mpsc::unbounded_channel();
        let (gateway, failure) = {
            let _entered = runtime.enter();
            simulation::start(&self.command_line(node.host), environment, accepted)?
        };
        self.network.listen(node.host, runtime.handle().clone(), gateway);
        state.process = Some(Process {
            runtime,
            clock,
            failure,
            fault: None,
            earlier_failed_calls: state.failures.failed_calls(),
            paused_ms: 0,
            listener,
            connections: JoinSet::new(),
        });
        Ok(())
    }

    /// Returns false if the node was not running.
    pub fn crash(&self, node: &Node) -> Result<bool> {
        let mut state = node.state();
        let Some(mut process) = state.process.take() else { return Ok(false) };
        process.connections.abort_all();
        // A crash runs no destructors.
        mem::forget(process);
        self.network.close(node.host);
        state.disk = state.disk.after_crash(&mut self.random.lock());
        Ok(true)
    }

    /// The node never starts again.
    pub fn destroy(&self, node: &Node) -> Result<()> {
        node.state().is_destroyed = true;
        self.crash(node).map(drop)
    }

    pub fn remaining_nodes(&self) -> Vec<&Node> {
        self.nodes.iter().filter(|node| !node.state().is_destroyed).collect()
    }

    pub fn kek(&self) -> Result<Kek> {
        Ok(Kek::open(&KekUri::File(self.kek_dir.path().join("kek")), SeededRandom::shared(0))?)
    }

    /// Ends all nodes without running their destructors, which could wait for simulated time.
    pub fn abandon(&self) -> io::Result<()> {
        self.nodes.iter().for_each(|node| mem::forget(node.state().process.take()));
        std::fs::remove_dir_all(self.kek_dir.path())
    }

    pub fn named(&self, name: &str) -> Option<&Node> {
        self.nodes.iter().find(|node| node.host.to_string() == name)
    }

    pub fn client(&self, host: Host) -> NodeClient {
        NodeClient::over(self.network.channel(Link { from: Host::CLIENTS, to: host }))
    }

    pub fn clients(&self) -> Vec<NodeClient> {
        self.remaining_nodes().iter().map(|node| self.client(node.host)).collect()
    }

    /// The port of one protocol on each node. These connections have no faults, except that a crash closes them.
    pub fn endpoints(self: &Arc<Self>, protocol: fn(DuplexStream) -> ClientConnection) -> Vec<Endpoint> {
        let endpoint = |index: usize| {
            let cluster = self.clone();
            let connect = move || cluster.nodes.get(index).context("no such node")?.connect(protocol);
            Endpoint::in_memory(([127, 0, 0, 1], index as u16 + 1).into(), connect)
        };
        (0..self.nodes.len()).map(endpoint).collect()
    }

    pub fn ranges(&self) -> RangeAdmin {
        RangeAdmin::new(self.clients())
    }

    /// Calls one voter after the other, until a call succeeds.
    pub async fn call_leader<T, F>(&self, what: &str, call: impl Fn(NodeClient) -> F) -> Result<T>
    where
        F: Future<Output = CallResult<T>>,
    {
        wait::until(what, TIMEOUT * 2, || async {
            let mut errors = Vec::new();
            let clients = self.clients();
            // A recovery can make any node a voter.
            let voters = if clients.len() < self.nodes.len() { clients.len() } else { VOTERS };
            for client in clients.into_iter().take(voters) {
                match call(client).await {
                    Ok(response) => return Ok(response),
                    Err(error) => errors.push(error.to_string()),
                }
            }
            tracing::debug!("waiting for {what}: {errors:?}");
            tokio::time::sleep(RETRY_DELAY).await;
            Err(anyhow!("{errors:?}"))
        })
        .await
    }

    fn command_line(&self, host: Host) -> Vec<String> {
        let voters: Vec<_> = (1..=VOTERS.min(self.nodes.len()))
            .map(Host)
            .map(|voter| format!("{voter}={}", address(voter)))
            .collect();
        let flags = [
            "elastickv".to_owned(),
            format!("--node-name={host}"),
            format!("--listen={}", address(host)),
            "--data-dir=/data".to_owned(),
            "--cluster-name=simulation".to_owned(),
            if host.0 <= VOTERS {
                format!("--bootstrap-members={}", voters.join(","))
            } else {
                "--join".to_owned()
            },
            "--storage-reserve=16MiB".to_owned(),
            "--encryption-enabled".to_owned(),
            format!("--kek=file:{}", self.kek_dir.path().join("kek").display()),
        ];
        [&flags, self.settings.as_slice()].concat()
    }
}

impl Node {
    fn new(host: Host) -> Self {
        let state = NodeState {
            disk: Disk::with_directory("/data".as_ref()),
            failures: FailureRules::default(),
            was_damaged: false,
            is_suspended: false,
            process: None,
            is_destroyed: false,
            pauses: 0,
            slowdown: 1,
        };
        Self { host, wall_offset_ms: Arc::default(), state: Mutex::new(state) }
    }

    pub fn state(&self) -> MutexGuard<'_, NodeState> {
        self.state.lock()
    }

    fn connect(&self, protocol: fn(DuplexStream) -> ClientConnection) -> Result<DuplexStream> {
        let mut state = self.state();
        let process = state.process.as_mut().context("connection refused")?;
        let ((client, mut near), (mut far, server)) = (duplex(SOCKET_BYTES), duplex(SOCKET_BYTES));
        process.listener.send(protocol(server)).ok().context("connection refused")?;
        process.connections.spawn(async move { drop(copy_bidirectional(&mut near, &mut far).await) });
        Ok(client)
    }

    pub fn set_wall_offset(&self, ms: i64) {
        self.wall_offset_ms.store(ms, Relaxed);
    }

    fn step(&self) -> Result<()> {
        let mut state = self.state();
        let NodeState {
            process: Some(process), pauses, slowdown, disk, failures, is_suspended: false, ..
        } = &mut *state
        else {
            return Ok(());
        };
        // A node may stop because its disk has failed.
        if *pauses > 0 || process.failure.is_finished() {
            process.paused_ms += 1;
            return Ok(());
        }
        process::set_running_host(self.host);
        process.step(process::now_ms().is_multiple_of(*slowdown));
        if process.failure.is_finished() && !disk.has_failed() {
            let result = (&mut process.failure).now_or_never().context("the node has no result")??;
            let error = result.err().context("the node has no error")?;
            let is_excused =
                failures.failed_calls() > process.earlier_failed_calls && simulation::is_restarted(&error);
            ensure!(is_excused, "{} has stopped: {error:#}", self.host);
            process.fault = Some(format!("{error:#}"));
        }
        Ok(())
    }

    /// Set if the process has ended in a way after which a service manager starts it again.
    pub fn fault(&self) -> Option<String> {
        self.state().process.as_ref()?.fault.clone()
    }
}

impl Process {
    fn step(&mut self, time_passes: bool) {
        let paused_ms = mem::take(&mut self.paused_ms);
        self.clock.uptime_ms.fetch_add(paused_ms, Relaxed);
        self.runtime.block_on(async {
            if paused_ms > 0 {
                tokio::time::advance(Duration::from_millis(paused_ms)).await;
            }
            if time_passes {
                return tokio::time::sleep(STEP).await;
            }
            for _ in 0..TURNS_WITHOUT_TIME {
                tokio::task::yield_now().await;
            }
        });
        self.clock.uptime_ms.fetch_add(time_passes.into(), Relaxed);
    }
}

fn new_runtime() -> io::Result<Runtime> {
    Builder::new_current_thread().enable_time().start_paused(true).build()
}

fn address(host: Host) -> String {
    format!("127.0.0.1:{}", host.0)
}

#[derive(Debug)]
struct NodeClock {
    uptime_ms: AtomicU64,
    wall_offset_ms: Arc<AtomicI64>,
}

impl Clock for NodeClock {
    fn now(&self) -> MonotonicTime {
        MonotonicTime::default().after(Duration::from_millis(self.uptime_ms.load(Relaxed)))
    }

    fn unix_ms(&self) -> u64 {
        process::unix_ms().saturating_add_signed(self.wall_offset_ms.load(Relaxed))
    }
}

#[derive(Debug)]
struct SimulatedMachine {
    host: Host,
    network: Network,
    target: Target,
}

impl Machine for SimulatedMachine {
    fn open_backups(&self, _: &Location) -> Result<Repository, BackupError> {
        Ok(self.target.repository())
    }

    fn connect(&self, address: &PeerAddress, _: Option<NodeDialer>) -> Result<Channel, String> {
        let port = address.to_string().rsplit(':').next().and_then(|port| port.parse().ok());
        Ok(self.network.channel(Link { from: self.host, to: Host(port.ok_or("the address has no port")?) }))
    }
}
