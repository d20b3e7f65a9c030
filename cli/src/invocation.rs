//! The settings of one invocation, from the command line, the environment and the context file.

use std::time::Duration;

use crate::backup::args::BackupCommand;
use crate::client::contexts::{ContextSettings, Environment, MembersFile, SettingSource};
use crate::client::{ClientCredentials, ClusterAccess, ClusterPin, Deadlines, Session};
use crate::cluster::args::ClusterCommand;
use crate::command_list::{AdminCommand, Cli};
use crate::context::args::ContextCommand;
use crate::data::kv::args::KvCommand;
use crate::data::redis::args::RedisCommand;
use crate::error::{CliError, Code};

const DEFAULT_DEADLINE: Duration = Duration::from_secs(10);
/// For each step. The test of a new backup target can take half a minute.
const APPLY_DEADLINE: Duration = Duration::from_mins(1);
const LONG_DEADLINE: Duration = Duration::from_mins(5);
/// A member may need hours to build a snapshot of all data. It sends no response during this time.
const SNAPSHOT_DEADLINE: Duration = Duration::from_hours(24);
/// Effectively no limit.
const NO_DEADLINE: Duration = Duration::from_hours(30 * 24);

pub fn prepare(cli: &Cli, environment: &Environment) -> Result<(ContextSettings, Session), CliError> {
    let command = &cli.command;
    let settings = settings(cli, environment)?;
    let access = if command.reaches_a_cluster() {
        let members_file = environment.file.as_deref().map_or_default(MembersFile::beside);
        let expects_cluster = command.expected_cluster().is_some();
        ClusterAccess { members_file, expects_cluster, ..cluster_access(&settings)? }
    } else {
        ClusterAccess::default()
    };
    Ok((settings, session(cli, access)))
}

pub fn session(Cli { global, command, consent, .. }: &Cli, access: ClusterAccess) -> Session {
    let deadlines = Deadlines {
        call: global.timeout,
        command: global.deadline.unwrap_or_else(|| default_deadline(command)),
        all_data: global.deadline.unwrap_or(SNAPSHOT_DEADLINE),
    };
    let op_id = command.safety().and_then(|safety| safety.op_id);
    Session::new(access, deadlines, op_id).with_consent(*consent).with_reason(command.reason().to_owned())
}

/// Resolves the settings. Commands that need no cluster do not read the context file, so an invalid file cannot break
/// them. Among the `context` commands, only `context test` uses the settings of a context.
fn settings(cli: &Cli, environment: &Environment) -> Result<ContextSettings, CliError> {
    let Cli { global, command, path, .. } = cli;
    if let AdminCommand::Context(command) = command
        && let Some(contradiction) = command.contradiction(global.context.as_ref())
    {
        let text = format!("`{path}` {contradiction}");
        return Err(CliError::new(Code::Usage, text).hint("leave out --context"));
    }
    match command {
        AdminCommand::Context(ContextCommand::Test(shown)) => {
            ContextSettings::resolve(global, environment, shown.name.as_ref())
        }
        AdminCommand::Context(_) => ContextSettings::without_context(global, environment),
        command if command.reaches_a_cluster() => ContextSettings::resolve(global, environment, None),
        _ => ContextSettings::without_context(global, &Environment::default()),
    }
}

pub fn cluster_access(settings: &ContextSettings) -> Result<ClusterAccess, CliError> {
    let pin = settings.cluster_id.value.zip(settings.context.value.as_ref());
    Ok(ClusterAccess {
        endpoints: settings.endpoints.value.clone(),
        endpoint_source: match &settings.endpoints.source {
            SettingSource::CommandLine => "--endpoint".to_owned(),
            source => source.to_string(),
        },
        context: settings.context.value.clone(),
        has_saved_endpoints: matches!(settings.endpoints.source, SettingSource::Context(_)),
        credentials: ClientCredentials::load(&settings.credential_args())?,
        pin: pin.map(|(cluster_id, context)| ClusterPin { cluster_id, source: format!("context {context}") }),
        ..ClusterAccess::default()
    })
}

fn default_deadline(command: &AdminCommand) -> Duration {
    match command {
        AdminCommand::Cluster(ClusterCommand::Status(args)) if args.watching.watch => NO_DEADLINE,
        AdminCommand::Cluster(ClusterCommand::Activity(args)) if args.watching.watch => NO_DEADLINE,
        AdminCommand::Cluster(ClusterCommand::HotKeys(args)) if args.watching.watch => NO_DEADLINE,
        AdminCommand::Cluster(
            ClusterCommand::Wait(_)
            | ClusterCommand::Snapshot(_)
            | ClusterCommand::Digest(_)
            | ClusterCommand::Add(_)
            | ClusterCommand::Recover(_),
        ) => LONG_DEADLINE,
        AdminCommand::Cluster(ClusterCommand::Export(args)) if args.from_backup.is_some() => LONG_DEADLINE,
        AdminCommand::Cluster(ClusterCommand::Apply(_)) => APPLY_DEADLINE,
        AdminCommand::Kv(
            KvCommand::List(_) | KvCommand::Show(_) | KvCommand::Watch(_) | KvCommand::Lock(_),
        ) => LONG_DEADLINE,
        AdminCommand::Encryption(command) if command.is_unbounded() => NO_DEADLINE,
        AdminCommand::Encryption(command) if command.takes_long() => LONG_DEADLINE,
        // This only asks the leader, so it must not wait for minutes in an outage.
        AdminCommand::Backup(BackupCommand::List(args)) if args.target.is_none() => DEFAULT_DEADLINE,
        AdminCommand::Backup(_)
        | AdminCommand::Doctor(_)
        | AdminCommand::Redis(RedisCommand::Import(_))
        | AdminCommand::SupportBundle(_) => LONG_DEADLINE,
        _ => DEFAULT_DEADLINE,
    }
}

#[cfg(test)]
mod tests {
    use std::ffi::OsString;

    use super::*;

    #[test]
    fn only_a_list_that_reads_a_target_has_the_long_deadline() {
        let deadline = |line: &str| {
            let words = Vec::from_iter(line.split(' ').map(OsString::from));
            default_deadline(&Cli::of_line(&words).unwrap().command)
        };
        assert_eq!(deadline("elastickv-admin backup list"), DEFAULT_DEADLINE);
        assert_eq!(deadline("elastickv-admin backup list s3://backups/prod"), LONG_DEADLINE);
    }
}
