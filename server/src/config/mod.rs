//! The validated settings of a node.

pub mod args;
mod declarations;
pub mod dev;
mod encryption;
mod memory;
mod settings;

use std::net::SocketAddr;
use std::num::{NonZeroU32, NonZeroU64, NonZeroUsize};
use std::path::PathBuf;
use std::time::Duration;

use clap::ValueEnum;
use elastickv_tls::CertificatePaths;
use elastickv_types::{ClusterName, NodeName, PeerAddress, size};

use crate::testing::TestingSettings;

pub use declarations::SettingName;
pub use encryption::{EncryptionConfig, MissingRequiredSetting};
pub use memory::MemoryShares;
pub use settings::ServerSettings;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ConfigError {
    #[error("{0} is required")]
    Missing(SettingName),
    #[error("invalid {name} {value:?}: {reason}")]
    Invalid { name: SettingName, value: String, reason: String },
    /// The value is not shown, because it may be a secret.
    #[error("invalid {name}: {reason}")]
    InvalidSecret { name: SettingName, reason: String },
    #[error("{first} and {second} are mutually exclusive")]
    Exclusive { first: SettingName, second: SettingName },
    #[error(
        "{name} is {address}, which other machines can reach without encryption or authentication; set \
         {cert} and the other TLS settings, or accept this with {allow}"
    )]
    Exposed { name: SettingName, address: SocketAddr, cert: SettingName, allow: SettingName },
    #[error(
        "{given} is set, but {missing} is not: set all TLS settings and the access file, or none of them"
    )]
    Incomplete { given: SettingName, missing: SettingName },
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TlsSettings {
    pub certificates: CertificatePaths,
    pub access: PathBuf,
    /// The ports of these protocols use no TLS.
    pub behind_proxy: Vec<ClientProtocol>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub enum ClientProtocol {
    Redis,
    Dynamodb,
    Sqs,
    S3,
}

/// The port for the clients of another protocol.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PortConfig {
    pub listen: SocketAddr,
    /// If the port is in use, the node listens on any free port instead.
    pub may_change_port: bool,
}

/// How a new node gets its cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ClusterSetup {
    /// The node creates a cluster with one member.
    Bootstrap,
    /// The node creates a cluster together with these nodes. The list contains the node itself.
    BootstrapMembers(Vec<(NodeName, PeerAddress)>),
    /// The node waits for an invitation.
    Join,
    /// The node must already belong to a cluster.
    None,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub enum LogFormat {
    Text,
    Json,
}

#[derive(Clone, Debug)]
pub struct Config {
    pub node_name: NodeName,
    pub data_dir: PathBuf,
    pub cluster_name: Option<ClusterName>,
    pub listen: SocketAddr,
    pub advertise: PeerAddress,
    /// The failure domain, such as `zone=a`.
    pub locality: Option<String>,
    pub http_listen: Option<SocketAddr>,
    pub redis: Option<PortConfig>,
    /// `None` means the host at which members reach this node, with the port of the Redis listener.
    pub redis_advertise: Option<PeerAddress>,
    pub redis_cluster: Option<PortConfig>,
    pub redis_cluster_advertise: Option<PeerAddress>,
    pub redis_scripts: bool,
    pub dynamodb: Option<PortConfig>,
    pub sqs: Option<PortConfig>,
    pub s3: Option<PortConfig>,
    /// In lower case.
    pub s3_domain: Option<String>,
    /// `None` if TLS and authentication are disabled.
    pub tls: Option<TlsSettings>,
    pub cluster_setup: ClusterSetup,
    pub log_format: LogFormat,
    pub log_level: String,
    /// Client calls that take longer than this are logged. If `None`, no calls are logged as slow.
    pub slow_request: Option<Duration>,
    pub heartbeat_interval: Duration,
    pub election_timeout: Duration,
    pub read_lease: Option<Duration>,
    pub snapshot_entries: Option<u64>,
    pub snapshot_log_size: u64,
    pub snapshot_copy_limit: u64,
    pub keep_log_entries: u64,
    pub storage_reserve: u64,
    pub gc_retention: Duration,
    /// How many rows garbage collection examines per second. `None` disables garbage collection on this node.
    pub gc_rate: Option<NonZeroU32>,
    pub scrub_rate: Option<NonZeroU64>,
    pub scrub_interval: Duration,
    pub shutdown_delay: Duration,
    pub shutdown_timeout: Duration,
    pub request_timeout: Duration,
    pub max_connections: usize,
    pub memory: MemoryShares,
    /// `None` means one worker per core.
    pub worker_threads: Option<NonZeroUsize>,
    pub encryption: EncryptionConfig,
    /// The directory of a node that `elastickv dev` has started. Such a node prints a banner when it is ready.
    pub dev_dir: Option<PathBuf>,
    /// Such a node creates these before it is ready.
    pub dev_buckets: Vec<String>,
    pub dev_queues: Vec<String>,
    pub settings: ServerSettings,
    pub testing: TestingSettings,
}

const MIN_HEARTBEAT: Duration = Duration::from_millis(10);
const MAX_LOCALITY_WORD: usize = 63;
const MIN_RETENTION: Duration = Duration::from_secs(1);

struct DomainName(String);

impl std::str::FromStr for DomainName {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let is_label = |label: &str| {
            !label.is_empty() && label.bytes().all(|it| it.is_ascii_alphanumeric() || it == b'-')
        };
        if text.split('.').all(is_label) {
            Ok(Self(text.to_ascii_lowercase()))
        } else {
            Err("expected a host name without a port, such as s3.example.com")
        }
    }
}

impl Config {
    /// Whether public data is allowed until an operator decides.
    pub fn is_public_by_default(&self) -> bool {
        self.dev_dir.is_some()
    }

    pub fn new(settings: &ServerSettings, testing: TestingSettings) -> Result<Self, ConfigError> {
        let listen = settings.parse_as(SettingName::Listen, listen_address)?;
        let advertise = match settings.get(SettingName::Advertise) {
            Some(_) => settings.parse(SettingName::Advertise)?,
            None => settings.parse_as(SettingName::Listen, |text| text.parse::<PeerAddress>())?,
        };
        let http_listen = settings.unless_off(SettingName::HttpListen, listen_address)?;
        let duration = |name| settings.parse_as(name, humantime::parse_duration);
        let config = Self {
            node_name: settings.required(SettingName::NodeName)?,
            data_dir: settings.required(SettingName::DataDir)?,
            cluster_name: settings.optional(SettingName::ClusterName)?,
            listen,
            advertise,
            locality: settings.get(SettingName::Locality).map(|_| locality(settings)).transpose()?,
            http_listen,
            redis: port(settings, SettingName::RedisListen)?,
            redis_advertise: settings.optional(SettingName::RedisAdvertise)?,
            redis_cluster: port(settings, SettingName::RedisClusterListen)?,
            redis_cluster_advertise: settings.optional(SettingName::RedisClusterAdvertise)?,
            redis_scripts: settings.parse_as(SettingName::RedisScripts, |text| match text {
                "on" => Ok(true),
                "off" => Ok(false),
                _ => Err("expected on or off"),
            })?,
            dynamodb: port(settings, SettingName::DynamodbListen)?,
            sqs: port(settings, SettingName::SqsListen)?,
            s3: port(settings, SettingName::S3Listen)?,
            s3_domain: settings.optional::<DomainName>(SettingName::S3Domain)?.map(|name| name.0),
            tls: tls(settings)?,
            cluster_setup: cluster_setup(settings)?,
            log_format: settings.parse_as(SettingName::LogFormat, |text| {
                LogFormat::from_str(text, false).map_err(|_| "expected text or json")
            })?,
            log_level: settings.text(SettingName::LogLevel).to_owned(),
            slow_request: settings.unless_off(SettingName::SlowRequest, humantime::parse_duration)?,
            heartbeat_interval: duration(SettingName::HeartbeatInterval)?,
            election_timeout: duration(SettingName::ElectionTimeout)?,
            read_lease: settings.unless_off(SettingName::ReadLease, humantime::parse_duration)?,
            snapshot_entries: Some(settings.parse(SettingName::SnapshotEntries)?)
                .filter(|entries| *entries > 0),
            snapshot_log_size: settings.parse_as(SettingName::SnapshotLogSize, size::parse)?,
            snapshot_copy_limit: settings.parse_as(SettingName::SnapshotCopyLimit, size::parse)?,
            keep_log_entries: settings.parse(SettingName::KeepLogEntries)?,
            storage_reserve: settings.parse_as(SettingName::StorageReserve, size::parse)?,
            gc_retention: duration(SettingName::GcRetention)?,
            gc_rate: NonZeroU32::new(settings.parse(SettingName::GcRate)?),
            scrub_rate: NonZeroU64::new(settings.parse_as(SettingName::ScrubRate, size::parse)?),
            scrub_interval: duration(SettingName::ScrubInterval)?,
            shutdown_delay: duration(SettingName::ShutdownDelay)?,
            shutdown_timeout: duration(SettingName::ShutdownTimeout)?,
            request_timeout: duration(SettingName::RequestTimeout)?,
            max_connections: settings.parse::<NonZeroUsize>(SettingName::MaxConnections)?.get(),
            memory: settings.parse_as(SettingName::Memory, |text| {
                MemoryShares::parse(text, memory::available_memory())
            })?,
            worker_threads: settings.optional(SettingName::WorkerThreads)?,
            encryption: EncryptionConfig::new(settings)?,
            dev_dir: None,
            dev_buckets: Vec::new(),
            dev_queues: Vec::new(),
            settings: settings.clone(),
            testing,
        };
        config.check()?;
        Ok(config)
    }

    fn check(&self) -> Result<(), ConfigError> {
        let invalid = |name, reason: &str| self.settings.invalid(name, reason);
        if self.heartbeat_interval < MIN_HEARTBEAT {
            return Err(invalid(SettingName::HeartbeatInterval, "the minimum is 10ms"));
        }
        if self.election_timeout < self.heartbeat_interval * 3 {
            return Err(invalid(SettingName::ElectionTimeout, "must be at least three heartbeat intervals"));
        }
        if self.gc_retention < MIN_RETENTION {
            return Err(invalid(SettingName::GcRetention, "the minimum is 1s"));
        }
        if self.cluster_setup != ClusterSetup::None && self.cluster_name.is_none() {
            return Err(ConfigError::Missing(SettingName::ClusterName));
        }
        if let ClusterSetup::BootstrapMembers(members) = &self.cluster_setup {
            let Some((_, address)) = members.iter().find(|(name, _)| *name == self.node_name) else {
                return Err(invalid(SettingName::BootstrapMembers, "this node is not in the list"));
            };
            if *address != self.advertise {
                let reason =
                    format!("it lists this node as {address}, but this node advertises {}", self.advertise);
                return Err(invalid(SettingName::BootstrapMembers, &reason));
            }
        }
        self.check_exposure()
    }

    fn check_exposure(&self) -> Result<(), ConfigError> {
        if self.settings.is_on(SettingName::AllowInsecure) || self.tls.is_some() {
            return Ok(());
        }
        let (cert, allow) = (SettingName::TlsCert, SettingName::AllowInsecure);
        let http = self.http_listen.map(|address| (SettingName::HttpListen, address));
        let redis = self.redis.as_ref().map(|redis| (SettingName::RedisListen, redis.listen));
        let cluster = self.redis_cluster.as_ref().map(|port| (SettingName::RedisClusterListen, port.listen));
        let dynamodb = self.dynamodb.as_ref().map(|port| (SettingName::DynamodbListen, port.listen));
        let sqs = self.sqs.as_ref().map(|port| (SettingName::SqsListen, port.listen));
        let s3 = self.s3.as_ref().map(|port| (SettingName::S3Listen, port.listen));
        let mut listeners =
            [Some((SettingName::Listen, self.listen)), http, redis, cluster, dynamodb, sqs, s3]
                .into_iter()
                .flatten();
        let exposed = listeners.find(|(_, address)| !address.ip().is_loopback());
        exposed.map_or(Ok(()), |(name, address)| Err(ConfigError::Exposed { name, address, cert, allow }))
    }
}

/// `localhost` means 127.0.0.1. Other names are not accepted, because they can have several addresses.
fn listen_address(text: &str) -> Result<SocketAddr, &'static str> {
    let local = text.strip_prefix("localhost:").map(|port| format!("127.0.0.1:{port}"));
    let address = local.as_deref().unwrap_or(text).parse();
    address.map_err(|_| "expected an IP address or localhost, and a port, such as 127.0.0.1:50051")
}

fn locality(settings: &ServerSettings) -> Result<String, ConfigError> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    let is_word = |word: &str| (1..=MAX_LOCALITY_WORD).contains(&word.len()) && word.bytes().all(is_allowed);
    settings.parse_as(SettingName::Locality, |text| match text.split_once('=') {
        Some((key, value)) if is_word(key) && is_word(value) => Ok(text.to_owned()),
        _ => Err("expected KEY=VALUE with letters, digits, '-', '_' and '.', such as zone=a"),
    })
}

fn port(settings: &ServerSettings, name: SettingName) -> Result<Option<PortConfig>, ConfigError> {
    let listen = settings.unless_off(name, listen_address)?;
    Ok(listen.map(|listen| PortConfig { listen, may_change_port: false }))
}

fn tls(settings: &ServerSettings) -> Result<Option<TlsSettings>, ConfigError> {
    let names = [
        SettingName::TlsCert,
        SettingName::TlsKey,
        SettingName::TlsCa,
        SettingName::AccessFile,
        SettingName::ClientTlsCert,
        SettingName::ClientTlsKey,
        SettingName::BehindTlsProxy,
    ];
    let Some(given) = names.into_iter().find(|name| settings.get(*name).is_some()) else { return Ok(None) };
    let file = |name| settings.optional(name)?.ok_or(ConfigError::Incomplete { given, missing: name });
    let certificates = CertificatePaths {
        certificate: file(SettingName::TlsCert)?,
        key: file(SettingName::TlsKey)?,
        authority: file(SettingName::TlsCa)?,
        client_ports: match settings
            .get(SettingName::ClientTlsCert)
            .or(settings.get(SettingName::ClientTlsKey))
        {
            Some(_) => Some((
                settings.required(SettingName::ClientTlsCert)?,
                settings.required(SettingName::ClientTlsKey)?,
            )),
            None => None,
        },
    };
    let behind_proxy = settings.parse_as(SettingName::BehindTlsProxy, |text| {
        let protocols = text.split_terminator(',').map(|name| ClientProtocol::from_str(name.trim(), false));
        protocols
            .collect::<Result<_, _>>()
            .map_err(|_| "expected a list of redis, dynamodb, sqs and s3, such as sqs,s3")
    })?;
    Ok(Some(TlsSettings { certificates, behind_proxy, access: file(SettingName::AccessFile)? }))
}

fn cluster_setup(settings: &ServerSettings) -> Result<ClusterSetup, ConfigError> {
    let modes = [
        (SettingName::Bootstrap, settings.is_on(SettingName::Bootstrap)),
        (SettingName::BootstrapMembers, settings.get(SettingName::BootstrapMembers).is_some()),
        (SettingName::Join, settings.is_on(SettingName::Join)),
    ];
    let mut chosen = modes.into_iter().filter(|(_, on)| *on).map(|(name, _)| name);
    match (chosen.next(), chosen.next()) {
        (Some(first), Some(second)) => Err(ConfigError::Exclusive { first, second }),
        (Some(SettingName::Bootstrap), None) => Ok(ClusterSetup::Bootstrap),
        (Some(SettingName::Join), None) => Ok(ClusterSetup::Join),
        (Some(_), None) => {
            settings.parse_as(SettingName::BootstrapMembers, members).map(ClusterSetup::BootstrapMembers)
        }
        (None, _) => Ok(ClusterSetup::None),
    }
}

fn members(text: &str) -> Result<Vec<(NodeName, PeerAddress)>, String> {
    let mut members: Vec<(NodeName, PeerAddress)> = Vec::new();
    for part in text.split(',').map(str::trim).filter(|part| !part.is_empty()) {
        let (name, address) =
            part.split_once('=').ok_or_else(|| format!("expected NAME=HOST:PORT, found {part:?}"))?;
        let name: NodeName = name.parse().map_err(|error| format!("{error}"))?;
        let address: PeerAddress = address.parse().map_err(|error| format!("{error}"))?;
        if members.iter().any(|(known, at)| *known == name || *at == address) {
            return Err(format!("{part:?} repeats a name or an address"));
        }
        if members.iter().any(|(known, _)| known.full_id().short() == name.full_id().short()) {
            return Err(format!(
                "{name} has the same short id as another name in the list; choose another name"
            ));
        }
        members.push((name, address));
    }
    if members.is_empty() {
        return Err("the list is empty".to_owned());
    }
    Ok(members)
}

#[cfg(test)]
mod tests {
    use super::SettingName::*;
    use super::*;

    const TLS: [(SettingName, &str); 4] = [(TlsCert, "c"), (TlsKey, "k"), (TlsCa, "a"), (AccessFile, "f")];

    fn config(pairs: &[(SettingName, &str)]) -> Result<Config, ConfigError> {
        let basic =
            [(SettingName::NodeName, "n1"), (SettingName::DataDir, "d1"), (SettingName::ClusterName, "demo")];
        Config::new(&ServerSettings::of(&[&basic[..], pairs].concat()), TestingSettings::default())
    }

    #[test]
    fn the_defaults_are_valid() {
        let config = config(&[(Bootstrap, "true")]).unwrap();
        assert_eq!(config.cluster_setup, ClusterSetup::Bootstrap);
        assert_eq!(config.advertise.as_str(), "127.0.0.1:50051");
        assert_eq!(config.storage_reserve, 256 << 20);
        assert_eq!((config.gc_retention.as_secs(), config.gc_rate.map(NonZeroU32::get)), (600, Some(50_000)));
    }

    #[test]
    fn a_node_can_listen_on_localhost() {
        let config = config(&[(Listen, "localhost:7")]).unwrap();
        assert_eq!(config.listen.to_string(), "127.0.0.1:7");
        assert_eq!(config.advertise.as_str(), "localhost:7");
        let error = self::config(&[(Listen, "n1.example:7")]).unwrap_err().to_string();
        assert!(error.contains("expected an IP address or localhost"), "{error}");
    }

    #[test]
    fn a_gc_rate_of_zero_disables_garbage_collection() {
        assert_eq!(config(&[(GcRate, "0")]).unwrap().gc_rate, None);
    }

    #[test]
    fn a_non_loopback_listener_requires_tls_or_allow_insecure() {
        let open = [(Listen, "0.0.0.0:1"), (Advertise, "h:1")];
        assert!(matches!(config(&open), Err(ConfigError::Exposed { name: Listen, .. })));
        let http = [(HttpListen, "[::]:1")];
        assert!(matches!(config(&http), Err(ConfigError::Exposed { name: HttpListen, .. })));
        let redis = [(RedisListen, "0.0.0.0:1")];
        assert!(matches!(config(&redis), Err(ConfigError::Exposed { name: RedisListen, .. })));
        let dynamodb = [(DynamodbListen, "0.0.0.0:1")];
        assert!(matches!(config(&dynamodb), Err(ConfigError::Exposed { name: DynamodbListen, .. })));
        assert!(config(&[&open[..], &[(AllowInsecure, "true")]].concat()).is_ok());
        assert!(config(&[&open[..], &http, &TLS].concat()).unwrap().tls.is_some());
    }

    #[test]
    fn tls_settings_are_required_together() {
        for omitted in 0..TLS.len() {
            let mut rest = TLS.to_vec();
            let (name, _) = rest.remove(omitted);
            let error = config(&rest).unwrap_err();
            assert!(matches!(error, ConfigError::Incomplete { missing, .. } if missing == name), "{error}");
        }
    }

    #[test]
    fn errors_name_the_invalid_setting() {
        let bad = |pairs: &[(SettingName, &str)]| config(pairs).unwrap_err().to_string();
        assert!(bad(&[(StorageReserve, "lots")]).starts_with("invalid storage-reserve \"lots\""));
        assert!(bad(&[(BootstrapMembers, "n2=h:1")]).contains("not in the list"));
        assert!(bad(&[(BootstrapMembers, "n1=h:1,n1=h:2")]).contains("repeats"));
        assert!(bad(&[(Join, "true"), (Bootstrap, "true")]).contains("mutually exclusive"));
        assert!(bad(&[(ElectionTimeout, "200ms")]).contains("three heartbeat"));
        assert!(bad(&[(GcRetention, "999ms")]).contains("the minimum is 1s"));
        assert!(bad(&[(Locality, "a")]).contains("such as zone=a"));
        assert!(bad(&[(Locality, "zone=a,rack=1")]).contains("such as zone=a"));
        assert!(bad(&[(GcRate, "-1")]).starts_with("invalid gc-rate"));
    }
}
