//! The command line. Only this module and [`crate::config`] know the names of flags.

use std::ffi::OsString;
use std::net::Ipv4Addr;
use std::path::PathBuf;

use clap::{Args, CommandFactory, FromArgMatches, Parser, Subcommand};

use crate::config::dev::DevDirectory;
use crate::config::{Config, ConfigError, PortConfig, ServerSettings, SettingName};
use crate::exit::{ServerExitCode, StopReason};
use crate::testing::TestingSettings;

const DEFAULT_REDIS_PORT: u16 = 6379;
const DEFAULT_DYNAMODB_PORT: u16 = 8000;
const DEFAULT_SQS_PORT: u16 = 9324;
const DEFAULT_S3_PORT: u16 = 9000;

const EXAMPLES: &str = "\
Examples:
  A node for development, with its files in ./elastickv-dev:
    elastickv dev

  A node of a cluster that `elastickv-admin cluster init` has prepared:
    elastickv --config /etc/elastickv/elastickv.yaml
  A single node:
    elastickv --node-name n1 --data-dir d1 --cluster-name demo --bootstrap
  The first of three nodes (use the same list on each):
    elastickv --node-name n1 --data-dir d1 --cluster-name demo --listen 127.0.0.1:50051 \\
      --bootstrap-members n1=127.0.0.1:50051,n2=127.0.0.1:50052,n3=127.0.0.1:50053
  A node that joins later, invited by `elastickv-admin cluster add-learner n4 127.0.0.1:50054`:
    elastickv --node-name n4 --data-dir d4 --cluster-name demo --listen 127.0.0.1:50054 --join

Flags override environment variables (such as ELASTICKV_NODE_NAME), and environment variables override the
file given with --config. `elastickv config check` shows each value and its source.

Exit codes: 0 stopped as requested · 2 invalid usage · 3 refused to start: correct the cause in the message ·
4 fault: restart the node · 5 the cluster does not allow this node to encrypt data";

#[derive(Debug, Parser)]
#[command(
    name = "elastickv",
    version = concat!(env!("CARGO_PKG_VERSION"), " (", env!("ELASTICKV_BUILD_SHA"), ")"),
    about = "One node of an encrypted, replicated key-value store",
    after_help = EXAMPLES,
    args_conflicts_with_subcommands = true
)]
struct Cli {
    #[command(subcommand)]
    command: Option<Command>,
    #[command(flatten)]
    settings: Flags,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run the node (default).
    Run(Box<Flags>),
    /// Run a single node for development. It listens on loopback and has its own KEK.
    Dev(DevFlags),
    /// Inspect the settings without starting the node.
    #[command(subcommand)]
    Config(ConfigCommand),
}

#[derive(Debug, Subcommand)]
enum ConfigCommand {
    /// Show all settings and the source of each value, and open each file that they name.
    Check(Box<Flags>),
}

#[derive(Debug, Args)]
struct DevFlags {
    /// Directory for the data and the KEK.
    #[arg(long, value_name = "DIR", default_value = "elastickv-dev")]
    dir: PathBuf,
    /// Port for clients.
    #[arg(long, default_value_t = 50051)]
    port: u16,
    /// Port for /metrics, /healthz and /readyz.
    #[arg(long, value_name = "PORT", default_value_t = 50080)]
    http_port: u16,
    /// Port for Redis clients [default: 6379, or any free port if 6379 is in use].
    #[arg(long, value_name = "PORT")]
    redis_port: Option<u16>,
    /// Port for DynamoDB clients [default: 8000, or any free port if 8000 is in use].
    #[arg(long, value_name = "PORT")]
    dynamodb_port: Option<u16>,
    /// Port for SQS clients [default: 9324, or any free port if 9324 is in use].
    #[arg(long, value_name = "PORT")]
    sqs_port: Option<u16>,
    /// Port for S3 clients [default: 9000, or any free port if 9000 is in use].
    #[arg(long, value_name = "PORT")]
    s3_port: Option<u16>,
    /// Encrypt all data from the first write on. An existing directory is encrypted too.
    #[arg(long)]
    encrypted: bool,
}

impl DevFlags {
    /// Ignores environment variables, because they may belong to a real node.
    fn config(&self) -> Result<Config, StopReason> {
        let files = DevDirectory::prepare(&self.dir)?;
        let [listen, http_listen] = [self.port, self.http_port].map(|port| format!("127.0.0.1:{port}"));
        let settings = ServerSettings::of(&[
            (SettingName::NodeName, "dev"),
            (SettingName::ClusterName, "dev"),
            (SettingName::DataDir, &files.data_dir),
            (SettingName::Listen, &listen),
            (SettingName::HttpListen, &http_listen),
            (SettingName::Bootstrap, "true"),
            (SettingName::EncryptionEnabled, "true"),
            (SettingName::RequireEncryption, if self.encrypted { "true" } else { "false" }),
            (SettingName::Kek, &files.kek.to_string()),
            (SettingName::LogLevel, "warn"),
            // The default would cause a warning if the limit for open files is low.
            (SettingName::MaxConnections, "1000"),
        ]);
        let config = Config::new(&settings, TestingSettings::default());
        let config = config.map_err(|error| StopReason::usage(error.to_string()))?;
        let port = |given: Option<u16>, default| PortConfig {
            listen: (Ipv4Addr::LOCALHOST, given.unwrap_or(default)).into(),
            may_change_port: given.is_none(),
        };
        Ok(Config {
            redis: Some(port(self.redis_port, DEFAULT_REDIS_PORT)),
            dynamodb: Some(port(self.dynamodb_port, DEFAULT_DYNAMODB_PORT)),
            sqs: Some(port(self.sqs_port, DEFAULT_SQS_PORT)),
            s3: Some(port(self.s3_port, DEFAULT_S3_PORT)),
            dev_dir: Some(self.dir.clone()),
            ..config
        })
    }
}

/// The settings as flags. Settings can also come from environment variables or the configuration file.
#[derive(Debug, Default, Args)]
pub struct Flags {
    /// Name of this node; it cannot be changed later.
    #[arg(long, env = "ELASTICKV_NODE_NAME", value_name = "NAME")]
    pub node_name: Option<String>,
    /// Directory for all data of this node.
    #[arg(long, env = "ELASTICKV_DATA_DIR", value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// Name of the cluster; required to create or join one.
    #[arg(long, env = "ELASTICKV_CLUSTER_NAME", value_name = "NAME")]
    pub cluster_name: Option<String>,
    /// Address for clients and other nodes [default: 127.0.0.1:50051].
    #[arg(long, env = "ELASTICKV_LISTEN", value_name = "HOST:PORT")]
    pub listen: Option<String>,
    /// Address at which other nodes can reach this node [default: the address of --listen].
    #[arg(long, env = "ELASTICKV_ADVERTISE", value_name = "HOST:PORT")]
    pub advertise: Option<String>,
    /// Failure domain of this node, such as zone=a; the replicas of a range are kept in different domains.
    #[arg(long, env = "ELASTICKV_LOCALITY", value_name = "KEY=VALUE")]
    pub locality: Option<String>,
    /// Address for /metrics, /healthz and /readyz, or "off" [default: off].
    #[arg(long, env = "ELASTICKV_HTTP_LISTEN", value_name = "HOST:PORT")]
    pub http_listen: Option<String>,
    /// Address for Redis clients, or "off" [default: off].
    #[arg(long, env = "ELASTICKV_REDIS_LISTEN", value_name = "HOST:PORT")]
    pub redis_listen: Option<String>,
    /// Address that Redis Cluster and Sentinel clients get for this node [default: the host of --advertise and the port
    /// of --redis-listen].
    #[arg(long, env = "ELASTICKV_REDIS_ADVERTISE", value_name = "HOST:PORT")]
    pub redis_advertise: Option<String>,
    /// Address for Redis Cluster clients, or "off". On this port, a node redirects each command to the leader of its
    /// key [default: off].
    #[arg(long, env = "ELASTICKV_REDIS_CLUSTER_LISTEN", value_name = "HOST:PORT")]
    pub redis_cluster_listen: Option<String>,
    /// Address that clients get for that port [default: the host of --advertise and the port of
    /// --redis-cluster-listen].
    #[arg(long, env = "ELASTICKV_REDIS_CLUSTER_ADVERTISE", value_name = "HOST:PORT")]
    pub redis_cluster_advertise: Option<String>,
    /// Whether this node runs Lua scripts and functions while it is the leader. Use the same value on all nodes
    /// [default: on].
    #[arg(long, env = "ELASTICKV_REDIS_SCRIPTS", value_name = "on|off")]
    pub redis_scripts: Option<String>,
    /// Address for DynamoDB clients, or "off" [default: off].
    #[arg(long, env = "ELASTICKV_DYNAMODB_LISTEN", value_name = "HOST:PORT")]
    pub dynamodb_listen: Option<String>,
    /// Address for SQS clients, or "off" [default: off].
    #[arg(long, env = "ELASTICKV_SQS_LISTEN", value_name = "HOST:PORT")]
    pub sqs_listen: Option<String>,
    /// Address for S3 clients, or "off" [default: off].
    #[arg(long, env = "ELASTICKV_S3_LISTEN", value_name = "HOST:PORT")]
    pub s3_listen: Option<String>,
    /// Host name of the S3 port; clients can then also reach a bucket as BUCKET.NAME.
    #[arg(long, env = "ELASTICKV_S3_DOMAIN", value_name = "NAME")]
    pub s3_domain: Option<String>,
    /// Certificate of this node (PEM); TLS also requires --tls-key, --tls-ca and --access-file.
    #[arg(long, env = "ELASTICKV_TLS_CERT", value_name = "FILE")]
    pub tls_cert: Option<String>,
    /// Private key of the certificate; only its owner may have access to the file.
    #[arg(long, env = "ELASTICKV_TLS_KEY", value_name = "FILE")]
    pub tls_key: Option<String>,
    /// Certificates of the CAs that sign the certificates of nodes and clients (PEM).
    #[arg(long, env = "ELASTICKV_TLS_CA", value_name = "FILE")]
    pub tls_ca: Option<String>,
    /// File with the permitted certificates, tokens and access keys, and their roles (YAML).
    #[arg(long, env = "ELASTICKV_ACCESS_FILE", value_name = "FILE")]
    pub access_file: Option<String>,
    /// Create a cluster that contains only this node.
    #[arg(long, env = "ELASTICKV_BOOTSTRAP")]
    pub bootstrap: bool,
    /// Create a cluster of these nodes; use the same list on each of them.
    #[arg(long, env = "ELASTICKV_BOOTSTRAP_MEMBERS", value_name = "NAME=HOST:PORT,…")]
    pub bootstrap_members: Option<String>,
    /// Wait until a running cluster adds this node with `elastickv-admin cluster add-learner`.
    #[arg(long, env = "ELASTICKV_JOIN")]
    pub join: bool,
    /// Configuration file (YAML, with the same names as the flags). Relative paths in it start at its directory.
    #[arg(long, env = "ELASTICKV_CONFIG", value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// Allow other machines to connect without TLS and authentication.
    #[arg(long, env = "ELASTICKV_ALLOW_INSECURE")]
    pub allow_insecure: bool,
    /// Log format: text or json [default: text].
    #[arg(long, env = "ELASTICKV_LOG_FORMAT", value_name = "FORMAT")]
    pub log_format: Option<String>,
    /// Log level: error, warn, info, debug, trace, or a filter such as elastickv_log=debug [default: info].
    #[arg(long, env = "ELASTICKV_LOG_LEVEL", value_name = "LEVEL")]
    pub log_level: Option<String>,
    /// Log client requests that take longer than this; "off" logs none [default: 1s].
    #[arg(long, env = "ELASTICKV_SLOW_REQUEST", value_name = "DURATION")]
    pub slow_request: Option<String>,
    /// Interval between heartbeats of the leader [default: 150ms].
    #[arg(long, env = "ELASTICKV_HEARTBEAT_INTERVAL", value_name = "DURATION")]
    pub heartbeat_interval: Option<String>,
    /// Election timeout; a failed leader is replaced within twice this time [default: 1s].
    #[arg(long, env = "ELASTICKV_ELECTION_TIMEOUT", value_name = "DURATION")]
    pub election_timeout: Option<String>,
    /// How long the leader serves reads without contacting the other members; "off" makes it contact them for every
    /// read. The limit is a fifth of the election timeout [default: 200ms].
    #[arg(long, env = "ELASTICKV_READ_LEASE", value_name = "DURATION")]
    pub read_lease: Option<String>,
    /// Take a snapshot and purge the Raft log after this many entries; 0 disables it [default: 500000].
    #[arg(long, env = "ELASTICKV_SNAPSHOT_ENTRIES", value_name = "N")]
    pub snapshot_entries: Option<String>,
    /// Also take a snapshot when the new log entries are larger than both this size and a tenth of the store [default:
    /// 256MiB].
    #[arg(long, env = "ELASTICKV_SNAPSHOT_LOG_SIZE", value_name = "SIZE")]
    pub snapshot_log_size: Option<String>,
    /// The snapshots of a smaller store contain a copy of its data. If a larger store is damaged, the node gets the data
    /// from another member [default: 64MiB].
    #[arg(long, env = "ELASTICKV_SNAPSHOT_COPY_LIMIT", value_name = "SIZE")]
    pub snapshot_copy_limit: Option<String>,
    /// Raft log entries to keep after a snapshot, up to the size that causes a snapshot [default: 50000].
    #[arg(long, env = "ELASTICKV_KEEP_LOG_ENTRIES", value_name = "N")]
    pub keep_log_entries: Option<String>,
    /// Free disk space below which writes are rejected [default: 256MiB].
    #[arg(long, env = "ELASTICKV_STORAGE_RESERVE", value_name = "SIZE")]
    pub storage_reserve: Option<String>,
    /// How long old versions stay readable before garbage collection removes them [default: 10m].
    #[arg(long, env = "ELASTICKV_GC_RETENTION", value_name = "DURATION")]
    pub gc_retention: Option<String>,
    /// Rows per second that garbage collection examines; 0 disables it [default: 50000].
    #[arg(long, env = "ELASTICKV_GC_RATE", value_name = "N")]
    pub gc_rate: Option<String>,
    /// Time limit for a request [default: 5s].
    #[arg(long, env = "ELASTICKV_REQUEST_TIMEOUT", value_name = "DURATION")]
    pub request_timeout: Option<String>,
    /// Maximum number of connections; clients without a certificate can use at most half. The ports for Redis,
    /// DynamoDB, SQS and S3 each have a separate limit of the same size [default: 10000].
    #[arg(long, env = "ELASTICKV_MAX_CONNECTIONS", value_name = "N")]
    pub max_connections: Option<String>,
    /// Memory for caches, requests and responses: at least 512MiB, or a share of the memory of the machine or the
    /// container [default: 50%].
    #[arg(long, env = "ELASTICKV_MEMORY", value_name = "SIZE|PERCENT")]
    pub memory: Option<String>,
    /// Number of threads that handle connections and replication [default: the number of cores].
    #[arg(long, env = "ELASTICKV_WORKER_THREADS", value_name = "N")]
    pub worker_threads: Option<String>,
    /// Allow this node to encrypt data; requires --kek. `elastickv-admin encryption` starts the encryption.
    #[arg(long, env = "ELASTICKV_ENCRYPTION_ENABLED")]
    pub encryption_enabled: bool,
    /// Accept no write until the cluster encrypts it, and enable encryption when this node leads. This cannot be undone.
    #[arg(long, env = "ELASTICKV_REQUIRE_ENCRYPTION")]
    pub require_encryption: bool,
    /// Key encryption key (KEK), which encrypts the data encryption keys (DEKs). Use file:/path, env:NAME (for tests),
    /// or a KMS URI (aws-kms://, gcp-kms://, vault-transit://, azure-kv://, pkcs11:).
    #[arg(long, alias = "kekUri", env = "ELASTICKV_KEK", value_name = "URI")]
    pub kek: Option<String>,
    /// The same as --kek file:PATH.
    #[arg(long = "kekFile", value_name = "PATH", conflicts_with = "kek", hide = true)]
    pub kek_file: Option<String>,
    /// Old KEK during a KEK replacement; required until all DEKs are wrapped with the new KEK.
    #[arg(long, env = "ELASTICKV_KEK_PREVIOUS", value_name = "URI")]
    pub kek_previous: Option<String>,
    /// Do not compress values before they are encrypted, so that their stored size reveals only their length.
    #[arg(long, env = "ELASTICKV_NO_COMPRESSION")]
    pub no_compression: bool,
    /// When this node becomes the leader, rotate all DEKs that were created before this node started.
    #[arg(long, env = "ELASTICKV_ROTATE_ON_STARTUP")]
    pub rotate_on_startup: bool,
    /// Start even if this node has reached the maximum number of restarts for a DEK. You must then rotate the DEK.
    #[arg(long, env = "ELASTICKV_ACCEPT_EXHAUSTED_EPOCH")]
    pub accept_exhausted_epoch: bool,
    #[command(flatten)]
    pub testing: TestingSettings,
}

/// The result of parsing the command line.
#[derive(Debug)]
pub enum ServerCommand {
    Run(Box<Config>),
    Check(Box<Config>),
}

pub fn parse(args: impl Iterator<Item: Into<OsString> + Clone>) -> Result<ServerCommand, StopReason> {
    let matches = Cli::command().try_get_matches_from(args).unwrap_or_else(|error| error.exit());
    let cli = Cli::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
    let (flags, given, check) = match (cli.command, matches.subcommand()) {
        (Some(Command::Dev(flags)), _) => return Ok(ServerCommand::Run(Box::new(flags.config()?))),
        (Some(Command::Run(flags)), Some((_, given))) => (*flags, given, false),
        (Some(Command::Config(ConfigCommand::Check(flags))), Some((_, config))) => {
            let given = config.subcommand().map_or(config, |(_, given)| given);
            (*flags, given, true)
        }
        _ => (cli.settings, &matches, false),
    };
    let settings = ServerSettings::gather(flags.config.as_deref(), given)?;
    let config = Config::new(&settings, flags.testing).map_err(|error| StopReason {
        exit: ServerExitCode::Usage,
        name: "Settings",
        what: error.to_string(),
        remedy: match error {
            ConfigError::Missing(SettingName::NodeName) => {
                "try `elastickv dev`, or create the files of a cluster with `elastickv-admin cluster init`"
            }
            _ => "run `elastickv config check` to see each setting and its source",
        }
        .to_owned(),
    })?;
    Ok(if check { ServerCommand::Check } else { ServerCommand::Run }(Box::new(config)))
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use clap_complete::{Generator, Shell};

    use super::*;

    fn is_hidden(arg: &clap::Arg) -> bool {
        arg.is_hide_set() || arg.get_long().is_some_and(|flag| flag.starts_with("testing"))
    }

    /// The generators of completion scripts would also list hidden flags.
    fn without_hidden(command: &clap::Command) -> clap::Command {
        let bare = |arg: &clap::Arg| {
            let help = arg.get_help().cloned().unwrap_or_default();
            let flag = clap::Arg::new(arg.get_id()).long(arg.get_long().unwrap().to_owned()).help(help);
            flag.action(arg.get_action().clone()).value_hint(arg.get_value_hint())
        };
        clap::Command::new(command.get_name().to_owned())
            .about(command.get_about().cloned().unwrap_or_default())
            .args(command.get_arguments().filter(|arg| !is_hidden(arg)).map(bare))
            .subcommands(command.get_subcommands().map(without_hidden))
    }

    /// Renders the manual page. The page omits the subcommands and the flags for tests.
    fn manual() -> Vec<u8> {
        let shown = |arg: clap::Arg| {
            let hidden = is_hidden(&arg);
            arg.hide(hidden)
        };
        let command = Cli::command().version(env!("CARGO_PKG_VERSION")).mut_args(shown);
        let command = command.mut_subcommands(|verb| verb.hide(true));
        let man = clap_mangen::Man::new(command).manual("elastickv");
        let mut page = Vec::new();
        man.render(&mut page).expect("writing to a vector succeeds");
        let page = String::from_utf8(page).expect("the page is UTF-8");
        // Keep the line breaks of the examples.
        let page = page.replacen(".SH EXTRA\n", ".SH NOTES AND EXAMPLES\n.nf\n", 1);
        page.replacen(".SH VERSION\n", ".fi\n.SH VERSION\n", 1).into_bytes()
    }

    #[test]
    fn the_kek_flag_has_other_spellings() {
        for flag in ["--kek=file:/kek", "--kekUri=file:/kek", "--kekFile=/kek"] {
            let given = Cli::command().try_get_matches_from(["elastickv", flag]).unwrap();
            let settings = ServerSettings::gather(None, &given).unwrap();
            assert_eq!(settings.get(SettingName::Kek), Some("file:/kek"), "{flag}");
        }
    }

    #[test]
    #[expect(clippy::disallowed_methods, reason = "a test reads the files of the source tree")]
    fn the_manual_page_and_the_completions_are_up_to_date() {
        let script = |shell: Shell| {
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut without_hidden(&Cli::command()), "elastickv", &mut script);
            (format!("completions/{}", shell.file_name("elastickv")), script)
        };
        let scripts = [Shell::Bash, Shell::Fish, Shell::Zsh].map(script);
        for (name, bytes) in scripts.into_iter().chain([("man/elastickv.1".to_owned(), manual())]) {
            let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(&name);
            if std::env::var_os("UPDATE_GOLDEN").is_some() {
                std::fs::write(&path, &bytes).unwrap();
            }
            let found = std::fs::read(&path).unwrap_or_default();
            assert!(found == bytes, "{name} is stale; run this test with UPDATE_GOLDEN=1");
        }
    }
}
