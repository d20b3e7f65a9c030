//! The list of all commands.
//!
//! Each group defines its commands and help texts in its own module `args`. Completions and manual pages are generated
//! from these modules. They only parse, and do no I/O.

use std::ffi::OsString;
use std::iter::successors;

use clap::{Command, CommandFactory, FromArgMatches, Parser, Subcommand};

use crate::args::{ConsentArgs, GlobalArgs, PROGRAM, SafetyOptions};
use crate::audit::args::AuditCommand;
use crate::backup::args::BackupCommand;
use crate::certs::args::CertsCommand;
use crate::cluster::args::ClusterCommand;
use crate::cluster::range::args::RangeCommand;
use crate::console::args::ConsoleArgs;
use crate::context::args::ContextCommand;
use crate::data::dynamodb::args::DynamodbCommand;
use crate::data::kv::args::KvCommand;
use crate::data::redis::args::RedisCommand;
use crate::data::s3::args::S3Command;
use crate::data::sqs::args::SqsCommand;
use crate::demo::args::DemoArgs;
use crate::doctor::args::DoctorArgs;
use crate::encryption::args::EncryptionCommand;
use crate::kms::args::KmsCommand;
use crate::sharing::args::QuotaCommand;
use crate::support_bundle::args::SupportArgs;
use crate::tools::args::{CompletionsArgs, ExplainArgs, ManArgs, SchemaArgs};
use crate::users::args::UserCommand;

const ABOUT: &str = "Manage an elastickv cluster";

/// The sections of the help.
const TASKS: [(&str, &str); 6] = [
    ("Encrypt", "encryption kms"),
    ("Operate", "cluster backup range"),
    ("Control access", "user quota certs audit"),
    ("Work with data", "kv redis dynamodb sqs s3"),
    ("Diagnose", "doctor ui explain support-bundle"),
    ("Get started", "demo context completions"),
];

const EXAMPLES: &str = "\
Changes:
  --dry-run previews a change, and --yes confirms it in a script.
  To continue an interrupted command, run it again.

Examples:
  elastickv-admin encryption enable --dry-run
  elastickv-admin cluster status
  elastickv-admin --endpoint 10.0.0.11:50051,10.0.0.12:50051 cluster status -o wide
  elastickv-admin cluster wait --for ready --deadline 60s && echo up
  elastickv-admin kv put greeting hello && elastickv-admin kv get greeting
  elastickv-admin cluster status -o json | jq -r '.data.leader'

Output formats:
  table               columns that fit the terminal
  wide                all columns
  short               the essential values, without headings
  json, yaml, ndjson  a document for programs; errors are printed in the same format
  --query PATH        selected values of the JSON document, as plain text

Exit status:
  0 success   1 unexpected error   2 invalid arguments   3 refused   4 warnings (--fail-on warn)
  5 not connected   6 not permitted   7 partial result   8 timeout, or the work continues
  9 problem found   10 nothing to do (--detailed-exit-code)   11 conflict   12 KEK unavailable
  13 outcome unknown   14 declined   15 key not found   130, 143 interrupted
  Every error has a code, which `elastickv-admin explain CODE` describes.";

/// In the help of each command, this line replaces the list of global options.
const GLOBAL_OPTIONS: &str = "Global options (--endpoint, --context, --output ...): elastickv-admin --help";

#[derive(Parser, Debug, Clone)]
#[command(name = PROGRAM, bin_name = PROGRAM, version, about = ABOUT, after_help = EXAMPLES)]
#[command(propagate_version = true, disable_help_subcommand = true, subcommand_required = true)]
#[command(arg_required_else_help = true, max_term_width = 100)]
pub struct Cli {
    #[command(flatten)]
    pub global: GlobalArgs,
    #[command(subcommand)]
    pub command: AdminCommand,
    /// The command as it was typed, such as `cluster status`.
    #[arg(skip)]
    pub path: String,

    /// A copy of these options of the command.
    #[arg(skip)]
    pub consent: ConsentArgs,
}

impl Cli {
    pub fn of_line(line: &[OsString]) -> Result<Self, clap::Error> {
        let matches = Self::command().try_get_matches_from(line);
        // clap returns the help text as an error. Parse again in that case, so that the help omits the global options.
        let matches = matches.or_else(|_| documented(Self::command()).try_get_matches_from(line))?;
        let subcommands = successors(matches.subcommand(), |(_, matches)| matches.subcommand());
        let consent = subcommands.clone().last().map_or_default(|(_, last)| ConsentArgs::of(last));
        let path = subcommands.map(|(name, _)| name).collect::<Vec<_>>().join(" ");
        let cli = Self::from_arg_matches(&matches).map_err(|error| error.format(&mut Self::command()))?;
        Ok(Self { path, consent, ..cli })
    }
}

/// Hides the global options from the help, the manual page and the completion of each command.
pub fn documented(mut command: Command) -> Command {
    command.build();
    let template = format!(
        "{{about}}\n\n{{usage-heading}} {{usage}}\n{}\nOptions:\n{{options}}{{after-help}}",
        by_task(&command)
    );
    command.help_template(template).mut_subcommands(without_global_options)
}

/// Clap has only one heading for all commands.
fn by_task(program: &Command) -> String {
    let line = |command: &Command| {
        format!("  {:<16}{}\n", command.get_name(), command.get_about().unwrap_or_default())
    };
    let section = |(task, names): (&str, &str)| {
        let lines: String =
            names.split(' ').filter_map(|name| program.find_subcommand(name)).map(line).collect();
        format!("\n{task}:\n{lines}")
    };
    TASKS.map(section).concat()
}

fn without_global_options(command: Command) -> Command {
    let notes = command.get_after_help().map_or_default(ToString::to_string);
    command
        .mut_args(|arg| if arg.is_global_set() { arg.hide(true) } else { arg })
        .after_help(format!("{GLOBAL_OPTIONS}\n\n{notes}"))
        .mut_subcommands(without_global_options)
}

#[derive(Subcommand, Debug, Clone)]
pub enum AdminCommand {
    /// Encrypt a running cluster, replace its keys, and verify the result
    #[command(subcommand)]
    Encryption(EncryptionCommand),
    /// Create and test key encryption keys (KEKs)
    #[command(subcommand)]
    Kms(KmsCommand),
    /// Create, watch, resize, upgrade and recover a cluster
    #[command(subcommand)]
    Cluster(ClusterCommand),
    /// Schedule, create, test and restore backups
    #[command(subcommand)]
    Backup(BackupCommand),
    /// List, split, merge and move ranges of keys
    #[command(subcommand)]
    Range(RangeCommand),
    /// Manage users and what they may do
    #[command(subcommand)]
    User(UserCommand),
    /// Limit the storage of buckets, tables, queues and keys
    #[command(subcommand)]
    Quota(QuotaCommand),
    /// Create and renew certificates and tokens
    #[command(subcommand)]
    Certs(CertsCommand),
    /// Show who did what, and verify the journal
    #[command(subcommand)]
    Audit(AuditCommand),
    /// Read and write the keys of gRPC clients
    #[command(subcommand)]
    Kv(KvCommand),
    /// Inspect Redis keys, and migrate from Redis
    #[command(subcommand)]
    Redis(RedisCommand),
    /// Inspect tables and items
    #[command(subcommand)]
    Dynamodb(DynamodbCommand),
    /// Inspect, purge and redrive queues
    #[command(subcommand)]
    Sqs(SqsCommand),
    /// Inspect buckets and objects
    #[command(subcommand)]
    S3(S3Command),
    /// Diagnose a cluster or a stopped node; exits with 9 on a fault
    Doctor(DoctorArgs),
    /// Serve a web console on this machine
    Ui(ConsoleArgs),
    /// Explain an error code
    Explain(ExplainArgs),
    /// Collect diagnostics into one file, without secrets
    SupportBundle(SupportArgs),
    /// Run a demo with real nodes on this machine
    Demo(DemoArgs),
    /// Save the connection settings of clusters
    #[command(subcommand)]
    Context(ContextCommand),
    /// Print a completion script for a shell
    Completions(CompletionsArgs),
    /// Print the version and build of this program, and the formats that it supports
    #[command(hide = true)]
    Version,
    /// Print the JSON Schema for the output of -o json
    #[command(hide = true)]
    Schema(SchemaArgs),
    /// Write the man pages to a directory
    #[command(hide = true)]
    Man(ManArgs),
}

impl AdminCommand {
    /// The safety options, if the command changes something in a cluster.
    pub fn safety(&self) -> Option<SafetyOptions<'_>> {
        self.options_of_change().filter(|safety| !safety.expect.consent.dry_run)
    }

    fn options_of_change(&self) -> Option<SafetyOptions<'_>> {
        match self {
            AdminCommand::Cluster(command) => command.safety(),
            AdminCommand::User(command) => command.safety(),
            AdminCommand::Quota(command) => command.safety(),
            AdminCommand::Audit(command) => command.safety(),
            AdminCommand::S3(S3Command::PublicData { expect, .. }) => Some(SafetyOptions::of_many(expect)),
            AdminCommand::Range(command) => command.safety(),
            AdminCommand::Kv(command) => command.safety(),
            AdminCommand::Redis(RedisCommand::Import(args)) => Some(SafetyOptions::of_many(&args.expect)),
            AdminCommand::Sqs(command) => command.safety(),
            AdminCommand::Encryption(command) => command.safety(),
            AdminCommand::Backup(command) => command.safety(),
            AdminCommand::Certs(CertsCommand::Renew(args)) if !args.local => {
                Some(SafetyOptions::of_many(&args.expect))
            }
            _ => None,
        }
    }

    /// True if the command creates files that other users may read, such as certificates and manual pages.
    pub fn writes_public_files(&self) -> bool {
        // `kv lock` must not restrict the umask, because the user's command would inherit the restriction.
        matches!(self, AdminCommand::Certs(_) | AdminCommand::Man(_) | AdminCommand::Kv(KvCommand::Lock(_)))
    }

    pub fn reason(&self) -> &str {
        match self {
            AdminCommand::Backup(BackupCommand::Create(args)) => &args.reason,
            command => command.safety().map_or("", |safety| &safety.expect.reason),
        }
    }

    /// The name that the cluster must have, from `--expect-cluster`.
    pub fn expected_cluster(&self) -> Option<&str> {
        match self {
            AdminCommand::Backup(BackupCommand::Create(args)) => args.expect_cluster.as_deref(),
            command => command.options_of_change()?.expect.expect_cluster.as_deref(),
        }
    }

    pub fn reaches_a_cluster(&self) -> bool {
        match self {
            AdminCommand::Cluster(command) => !matches!(command, ClusterCommand::Init(_)),
            AdminCommand::User(_)
            | AdminCommand::Quota(_)
            | AdminCommand::Audit(_)
            | AdminCommand::Range(_)
            | AdminCommand::Ui(_)
            | AdminCommand::Kv(_)
            | AdminCommand::Redis(_)
            | AdminCommand::Dynamodb(_)
            | AdminCommand::Sqs(_)
            | AdminCommand::S3(_)
            | AdminCommand::SupportBundle(_) => true,
            AdminCommand::Encryption(command) => {
                !matches!(command, EncryptionCommand::Disable | EncryptionCommand::Scan(_))
            }
            AdminCommand::Backup(command) => command.reaches_a_cluster(),
            AdminCommand::Context(command) => command.reaches_a_cluster(),
            AdminCommand::Certs(CertsCommand::Renew(args)) => !args.local,
            AdminCommand::Doctor(args) => args.data_dir.is_none(),
            _ => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::encryption::operation::tests::STEPS;

    #[test]
    fn clap_accepts_the_definition() {
        Cli::command().debug_assert();
    }

    #[test]
    fn parses_endpoints() {
        let endpoints = |line: &str| {
            let cli = Cli::try_parse_from(format!("{PROGRAM} {line}").split(' ')).unwrap();
            cli.global.endpoint.iter().map(ToString::to_string).collect::<Vec<_>>()
        };
        assert_eq!(endpoints("--endpoint a:1,b:2 cluster status"), ["a:1", "b:2"]);
        assert_eq!(endpoints("cluster status --endpoint a:1 --endpoint http://b:2/"), ["a:1", "b:2"]);
        assert!(endpoints("version").is_empty());
    }

    #[test]
    fn every_visible_command_has_a_description_and_examples() {
        fn visit(command: &clap::Command, path: &str) {
            let path = format!("{path} {}", command.get_name());
            assert!(command.get_about().is_some(), "{path}");
            let help = command.get_after_help().map_or_default(ToString::to_string);
            assert!(help.contains("Examples:") && help.contains(path.trim()), "{path} has no examples");
            command.get_subcommands().filter(|sub| !sub.is_hide_set()).for_each(|sub| visit(sub, &path));
        }
        visit(&Cli::command(), "");
    }

    fn encryption_command(line: &str) -> Result<EncryptionCommand, clap::Error> {
        let words = format!("{PROGRAM} encryption {line}");
        match Cli::try_parse_from(words.split(' '))?.command {
            AdminCommand::Encryption(command) => Ok(command),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn encryption_commands_reject_missing_and_conflicting_options() {
        for line in ["rotate-dek", "rotate-dek --purpose wal", "bootstrap --wait --no-wait"] {
            assert!(encryption_command(line).is_err(), "{line}");
        }
        assert!(encryption_command("rotate-dek --purpose raft --dry-run").is_ok());
        assert!(encryption_command("enable-storage-envelope --dry-run").is_ok());
    }

    #[test]
    fn operations_have_safety_options_and_a_longer_time_limit() {
        for line in ["bootstrap", "enable-storage-envelope", "enable-raft-envelope", "rewrap-deks"] {
            let command = encryption_command(&format!("{line} --expect-cluster demo --reason why")).unwrap();
            let safety = command.safety().unwrap();
            assert_eq!(safety.expect.expect_cluster.as_deref(), Some("demo"));
            assert_eq!(safety.expect.reason, "why");
            assert!(command.takes_long());
        }
        for line in ["status", "rewrite status"] {
            assert!(encryption_command(line).unwrap().safety().is_none(), "{line}");
        }
    }

    #[test]
    fn the_rewrite_command_takes_either_options_or_a_subcommand() {
        let parsed = |line: &str| encryption_command(format!("rewrite {line}").trim_end());
        for line in ["", "--rate 5MiB/s --no-wait", "status --watch", "pause", "set-rate 5MiB/s", "cancel"] {
            assert!(parsed(line).is_ok(), "{line}");
        }
        for line in ["--rate 5MiB/s pause", "set-rate", "stop"] {
            assert!(parsed(line).is_err(), "{line}");
        }
    }

    #[test]
    fn suggested_encryption_commands_are_valid() {
        for step in STEPS {
            let line = format!("elastickv-admin {} --dry-run", step.command());
            let words: Vec<OsString> = line.split(' ').map(Into::into).collect();
            let cli = Cli::of_line(&words).unwrap();
            assert_eq!(cli.path, step.command().split(" --").next().unwrap(), "{step:?}");
        }
        let new = elastickv_proto::v1::EncryptionStage::default();
        let begun = elastickv_proto::v1::EncryptionStage { storage_index: Some(1), ..Default::default() };
        let stages = [None, Some(&new), Some(&begun)];
        for next in STEPS.iter().flat_map(|step| stages.map(|stage| step.next_command(stage))).flatten() {
            assert!(Cli::try_parse_from(next.split(' ')).is_ok(), "{next}");
        }
    }

    #[test]
    fn copyable_commands_repeat_the_connection_options() {
        for line in [
            "",
            " --endpoint a:1,b:2",
            " --tls-ca ca.crt",
            " --context prod --endpoint a:1 --token-file t",
            " --context none",
        ] {
            let whole = format!("{PROGRAM}{line}");
            let cli = Cli::try_parse_from(whole.split(' ').chain(["version"])).unwrap();
            assert_eq!(cli.global.pasteable(), whole);
        }
    }
}
