//! The command line. Only this module and [`crate::config`] know the names of flags.

use std::ffi::OsString;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use clap::{Args, Parser, Subcommand};

use crate::config::dev::{DevDirectory, reachable};
use crate::config::settings::SettingFlags;
use crate::config::{Config, ConfigError, PortConfig, ServerSettings, SettingName};
use crate::exit::{ServerExitCode, StopReason};
use crate::testing::TestingSettings;

const DEFAULT_REDIS_PORT: u16 = 6379;
const DEFAULT_REDIS_CLUSTER_PORT: u16 = 7379;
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
    mkdir -m 700 d1
    elastickv --node-name n1 --data-dir d1 --cluster-name demo --bootstrap
  The first of three nodes (use the same list on each):
    elastickv --node-name n1 --data-dir d1 --cluster-name demo --listen 127.0.0.1:50051 \\
      --bootstrap-members n1=127.0.0.1:50051,n2=127.0.0.1:50052,n3=127.0.0.1:50053
  A node that joins later, invited by `elastickv-admin cluster add n4=127.0.0.1:50054`:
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
    command: Option<ServerSubcommand>,
    #[command(flatten)]
    flags: Flags,
}

#[derive(Debug, Subcommand)]
enum ServerSubcommand {
    /// Run the node (default).
    Run(Box<Flags>),
    /// Run a single node for development. It has its own KEK, and listens on loopback by default.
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
    /// Address to listen on, such as 0.0.0.0 inside a container. Everyone who reaches it has full access.
    #[arg(long, value_name = "IP", default_value = "127.0.0.1")]
    host: IpAddr,
    /// Create this S3 bucket if it is missing; can be repeated.
    #[arg(long, value_name = "NAME", value_delimiter = ',', value_parser = resource_name)]
    bucket: Vec<String>,
    /// Create this SQS queue if it is missing; can be repeated. NAME.fifo is a FIFO queue.
    #[arg(long, value_name = "NAME", value_delimiter = ',', value_parser = resource_name)]
    queue: Vec<String>,
    /// Port for clients.
    #[arg(long, default_value_t = 50051)]
    port: u16,
    /// Port for /metrics, /healthz and /readyz.
    #[arg(long, value_name = "PORT", default_value_t = 50080)]
    http_port: u16,
    /// Port for Redis clients [default: 6379, or any free port if 6379 is in use].
    #[arg(long, value_name = "PORT")]
    redis_port: Option<u16>,
    /// Port for Redis Cluster clients [default: 7379, or any free port if 7379 is in use].
    #[arg(long, value_name = "PORT")]
    redis_cluster_port: Option<u16>,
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

/// Such a name needs no escapes in a request. The protocol checks its other rules.
fn resource_name(text: &str) -> Result<String, &'static str> {
    let is_plain = !text.is_empty()
        && text.chars().all(|letter| letter.is_ascii_alphanumeric() || "-_.".contains(letter));
    is_plain.then(|| text.to_owned()).ok_or("expected letters, digits, '-', '_' or '.'")
}

impl DevFlags {
    /// Ignores environment variables, because they may belong to a real node.
    fn config(&self) -> Result<Config, StopReason> {
        let files = DevDirectory::prepare(&self.dir)?;
        let [listen, http_listen] = [self.port, self.http_port].map(|port| SocketAddr::new(self.host, port));
        let settings = ServerSettings::of(&[
            (SettingName::NodeName, "dev"),
            (SettingName::ClusterName, "dev"),
            (SettingName::DataDir, &files.data_dir),
            (SettingName::Listen, &listen.to_string()),
            (SettingName::Advertise, &reachable(listen).to_string()),
            (SettingName::AllowInsecure, "true"),
            (SettingName::HttpListen, &http_listen.to_string()),
            (SettingName::Bootstrap, "true"),
            (SettingName::EncryptionEnabled, "true"),
            (SettingName::RequireEncryption, if self.encrypted { "true" } else { "false" }),
            (SettingName::Kek, &files.kek.to_string()),
            (SettingName::AcceptKekBesideData, "true"),
            (SettingName::LogLevel, "warn"),
            // The default would cause a warning if the limit for open files is low.
            (SettingName::MaxConnections, "1000"),
        ]);
        let config = Config::new(&settings, TestingSettings::default());
        let config = config.map_err(|error| StopReason::usage(error.to_string()))?;
        let port = |given: Option<u16>, default| PortConfig {
            listen: (self.host, given.unwrap_or(default)).into(),
            may_change_port: given.is_none(),
        };
        Ok(Config {
            redis: Some(port(self.redis_port, DEFAULT_REDIS_PORT)),
            redis_cluster: Some(port(self.redis_cluster_port, DEFAULT_REDIS_CLUSTER_PORT)),
            dynamodb: Some(port(self.dynamodb_port, DEFAULT_DYNAMODB_PORT)),
            sqs: Some(port(self.sqs_port, DEFAULT_SQS_PORT)),
            s3: Some(port(self.s3_port, DEFAULT_S3_PORT)),
            dev_dir: Some(self.dir.clone()),
            dev_buckets: self.bucket.clone(),
            dev_queues: self.queue.clone(),
            ..config
        })
    }
}

#[derive(Debug, Args)]
struct Flags {
    #[command(flatten)]
    settings: SettingFlags,
    #[command(flatten)]
    testing: TestingSettings,
}

/// The result of parsing the command line.
#[derive(Debug)]
pub enum ServerCommand {
    Run(Box<Config>),
    Check(Box<Config>),
}

pub fn parse(args: impl Iterator<Item: Into<OsString> + Clone>) -> Result<ServerCommand, StopReason> {
    let cli = Cli::parse_from(args);
    let (flags, check) = match cli.command {
        Some(ServerSubcommand::Dev(flags)) => return Ok(ServerCommand::Run(Box::new(flags.config()?))),
        Some(ServerSubcommand::Run(flags)) => (*flags, false),
        Some(ServerSubcommand::Config(ConfigCommand::Check(flags))) => (*flags, true),
        None => (cli.flags, false),
    };
    let settings = ServerSettings::gather(&flags.settings)?;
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

    use clap::CommandFactory;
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
        let command = command.mut_subcommands(|verb| verb.hide(true)).disable_help_subcommand(true);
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
            let cli = Cli::try_parse_from(["elastickv", flag]).unwrap();
            let settings = ServerSettings::gather(&cli.flags.settings).unwrap();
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
