//! The options of a test cluster.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Result;
use rustix::fs::{StatVfsMountFlags, statvfs};

use super::Cluster;
use crate::wait::TIMEOUT;
use crate::workspace;

const SYSTEM_TMPFS: &str = "/dev/shm";
const MIN_TMPFS_BYTES: u64 = 4 << 30;

/// Controls what happens to written data when a server is killed. Without a file layer, all written data survives.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FileLayer {
    /// Data that was not synced is lost, as after a power failure.
    Losing,
    /// Like `Losing`, but syncing has no effect. This layer proves that a test can detect lost data.
    LosingIgnoringSync,
}

/// The options of a test cluster, with defaults for most tests.
#[derive(Clone, Debug)]
pub struct ClusterConfig {
    pub(super) label: String,
    pub(super) nodes: usize,
    pub(super) links: bool,
    pub(super) adjustable_clocks: bool,
    /// A server binary that runs with its default settings. `None` selects the server with the feature `testing`.
    pub(super) binary: Option<PathBuf>,
    pub(super) election_timeout: Duration,
    pub(super) data_parent: PathBuf,
    pub(super) encrypted: bool,
    /// The KEK of another cluster. By default, the cluster gets a new one.
    pub(super) shared_kek: Option<PathBuf>,
    pub(super) environment: Vec<(String, OsString)>,
    pub(super) fault_points: bool,
    pub(super) failing_files: bool,
    pub(super) tls: bool,
    pub(super) redis: bool,
    pub(super) dynamodb: bool,
    pub(super) sqs: bool,
    pub(super) s3: bool,
    traceable: bool,
    settings: Vec<(String, String)>,
    storage_reserve: String,
}

impl ClusterConfig {
    /// Configure three nodes. The label becomes part of directory names.
    pub fn new(label: &str) -> Self {
        Self {
            label: label.to_owned(),
            nodes: 3,
            links: false,
            adjustable_clocks: false,
            binary: None,
            election_timeout: Duration::from_millis(1250),
            data_parent: std::env::temp_dir(),
            encrypted: false,
            shared_kek: None,
            environment: vec![("ELASTICKV_ACCEPT_KEK_BESIDE_DATA".to_owned(), "true".into())],
            fault_points: false,
            failing_files: false,
            tls: false,
            redis: false,
            dynamodb: false,
            sqs: false,
            s3: false,
            traceable: false,
            settings: Vec::new(),
            storage_reserve: "16MiB".to_owned(),
        }
    }

    /// Like [`Self::new`], but the directories are on a tmpfs if possible, so that the test does not wait for the disk.
    pub fn on_tmpfs(label: &str) -> Self {
        #[cfg(target_os = "linux")]
        const NO_PROGRAMS: StatVfsMountFlags = StatVfsMountFlags::NOEXEC;
        #[cfg(not(target_os = "linux"))]
        const NO_PROGRAMS: StatVfsMountFlags = StatVfsMountFlags::empty();
        // In containers, this file system is often too small, or programs cannot be run from it.
        let is_usable = statvfs(SYSTEM_TMPFS).is_ok_and(|tmpfs| {
            let free_bytes = tmpfs.f_bavail * tmpfs.f_frsize;
            free_bytes > MIN_TMPFS_BYTES && !tmpfs.f_flag.intersects(NO_PROGRAMS)
        });
        if is_usable { Self::new(label).below(SYSTEM_TMPFS.into()) } else { Self::new(label) }
    }

    /// Configure three nodes that run `binary` with the server's default timing and storage reserve.
    pub fn with_server_defaults(label: &str, binary: PathBuf) -> Self {
        Self { binary: Some(binary), ..Self::new(label) }
    }

    pub fn nodes(self, nodes: usize) -> Self {
        Self { nodes, ..self }
    }

    /// Put a relay in front of every node, so that tests can cut links.
    pub fn with_links(self) -> Self {
        // The relay finds the sender of a connection in `/proc`.
        Self { links: true, ..self }.traceable()
    }

    /// Let the test read the memory and the open files of servers that have keys. Root may always do that.
    pub fn traceable(self) -> Self {
        Self { traceable: !rustix::process::getuid().is_root(), ..self }
    }

    /// Let tests change the wall clock of each node.
    pub fn with_adjustable_clocks(self) -> Self {
        Self { adjustable_clocks: true, ..self }
    }

    pub fn election_timeout(self, election_timeout: Duration) -> Self {
        Self { election_timeout, ..self }
    }

    pub fn storage_reserve(self, size: &str) -> Self {
        Self { storage_reserve: size.to_owned(), ..self }
    }

    pub fn file_layer(self, file_layer: FileLayer) -> Self {
        match file_layer {
            FileLayer::Losing => self.setting("testing-file-layer", "losing"),
            FileLayer::LosingIgnoringSync => self.setting("testing-file-layer", "losing-ignoring-sync"),
        }
    }

    /// Create all directories below `parent`, for example on a tmpfs.
    pub fn below(self, parent: PathBuf) -> Self {
        Self { data_parent: parent, ..self }
    }

    /// Enable encryption, with one KEK file for all nodes.
    pub fn encrypted(self) -> Self {
        Self { encrypted: true, ..self }
    }

    /// The cluster encrypts its values and its log entries, but not the files around them.
    pub fn with_plain_files(self) -> Self {
        self.setting("testing-without", "file-encryption")
    }

    /// Encrypt from the first write on, with the KEK of another cluster. This cluster can restore its backups.
    pub fn with_kek_of(self, other: &Cluster) -> Self {
        Self { shared_kek: Some(other.kek_file()), ..self.encrypted() }
    }

    /// Add environment variables to every server.
    pub fn environment(mut self, variables: impl IntoIterator<Item = (String, OsString)>) -> Self {
        self.environment.extend(variables);
        self
    }

    /// Use TLS and access control.
    pub fn with_tls(self) -> Self {
        Self { tls: true, ..self }
    }

    /// Serve the Redis protocol at [`Node::redis_address`](super::Node::redis_address).
    pub fn with_redis(self) -> Self {
        Self { redis: true, ..self }
    }

    /// Serve the DynamoDB protocol at [`Node::dynamodb_address`](super::Node::dynamodb_address).
    pub fn with_dynamodb(self) -> Self {
        Self { dynamodb: true, ..self }
    }

    /// Serve the SQS protocol at [`Node::sqs_address`](super::Node::sqs_address).
    pub fn with_sqs(self) -> Self {
        Self { sqs: true, ..self }
    }

    /// Serve the S3 protocol at [`Node::s3_address`](super::Node::s3_address).
    pub fn with_s3(self) -> Self {
        Self { s3: true, ..self }
    }

    /// Let tests kill or pause nodes at fault injection points.
    pub fn with_fault_points(self) -> Self {
        Self { fault_points: true, ..self }
    }

    /// Let tests make the file calls of nodes fail.
    pub fn with_failing_files(self) -> Self {
        Self { failing_files: true, ..self }
    }

    /// Set a flag of every server. Give its name without the leading dashes. If this type has a method for the flag,
    /// use that method instead.
    pub fn setting(mut self, name: &str, value: impl ToString) -> Self {
        self.settings.retain(|(other, _)| other != name || name == "testing-without");
        self.settings.push((name.to_owned(), value.to_string()));
        self
    }

    /// Start the cluster and wait until all nodes are ready and follow one leader.
    pub async fn start(self) -> Result<Cluster> {
        let cluster = self.prepare().await?;
        cluster.start_all()?;
        cluster.settle(TIMEOUT).await?;
        Ok(cluster)
    }

    /// Prepare directories and addresses without starting the servers.
    pub async fn prepare(self) -> Result<Cluster> {
        let server = self.binary.clone().map_or_else(workspace::testing_server, Ok)?;
        Cluster::prepare(self, server).await
    }

    pub(super) fn common_arguments(&self) -> Vec<OsString> {
        let mut arguments = vec![argument("cluster-name", "test")];
        if self.binary.is_none() {
            let (heartbeat, election) = (self.election_timeout / 10, self.election_timeout);
            arguments.push(argument("heartbeat-interval", format!("{}ms", heartbeat.as_millis())));
            arguments.push(argument("election-timeout", format!("{}ms", election.as_millis())));
            arguments.push(argument("storage-reserve", &self.storage_reserve));
            // The limits of a node must not depend on the machine. A test that reads /readyz is no load balancer.
            for (name, value) in [("memory", "4GiB"), ("shutdown-delay", "0s")] {
                arguments.extend(
                    self.settings.iter().all(|(given, _)| given != name).then(|| argument(name, value)),
                );
            }
            arguments.extend(self.traceable.then(|| "--testing-traceable".into()));
        }
        arguments.extend(self.shared_kek.is_some().then(|| "--require-encryption".into()));
        arguments.extend(self.settings.iter().map(|(name, value)| argument(name, value)));
        arguments
    }
}

pub(super) fn argument(name: &str, value: impl AsRef<str>) -> OsString {
    format!("--{name}={}", value.as_ref()).into()
}
