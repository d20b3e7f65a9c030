//! In a protected context (a saved connection profile), every change requires a reason and the cluster's name.
//!
//! An irreversible command asks for the cluster's name itself, so this module does not ask a second time. This module
//! does not compare `--expect-cluster` with the real name. Each command does that before it sends a change.

use super::confirm::ask_for_name;
use super::leader::find_leader;
use crate::args::SafetyOptions;
use crate::client::Session;
use crate::client::contexts::ContextSettings;
use crate::error::{CliError, Code};
use crate::ui::Ui;

#[derive(Clone, Copy, Debug)]
pub struct ProtectionCheck<'a> {
    context: &'a str,
    safety: SafetyOptions<'a>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Requirement {
    Nothing,
    Ask,
    Reason,
    Name,
}

impl<'a> ProtectionCheck<'a> {
    /// Returns `None` if the command changes nothing or the context is not protected.
    pub fn of(settings: &'a ContextSettings, safety: Option<SafetyOptions<'a>>) -> Option<Self> {
        let context = settings.context.value.as_ref().filter(|_| settings.protected.value)?;
        Some(Self { context: context.as_str(), safety: safety? })
    }

    pub(crate) async fn enforce(&self, session: &Session, ui: &Ui) -> Result<(), CliError> {
        match self.missing_requirement(ui.can_ask()) {
            Requirement::Nothing => Ok(()),
            Requirement::Ask => {
                let survey = find_leader(session, None).await?;
                let lines = format!("  context {} is protected\n", self.context);
                ask_for_name(session, ui, &lines, &survey.cluster_name).await
            }
            Requirement::Reason => Err(self.refused("changes need --reason TEXT")),
            Requirement::Name => {
                Err(self.refused("changes need the name of the cluster: --expect-cluster NAME"))
            }
        }
    }

    fn missing_requirement(&self, can_ask: bool) -> Requirement {
        let SafetyOptions { expect, asks, .. } = self.safety;
        match (expect.reason.is_empty(), asks || expect.expect_cluster.is_some(), can_ask) {
            (true, _, _) => Requirement::Reason,
            (false, true, _) => Requirement::Nothing,
            (false, false, true) => Requirement::Ask,
            (false, false, false) => Requirement::Name,
        }
    }

    fn refused(&self, text: &str) -> CliError {
        CliError::new(Code::ProtectedContext, format!("context {} is protected: {text}", self.context))
    }
}

#[cfg(test)]
mod tests {
    use clap::{CommandFactory, Parser};

    use super::*;
    use crate::args::{Cli, ExpectArgs, PROGRAM};

    fn missing_requirement(reason: &str, named: bool, asks: bool, can_ask: bool) -> Requirement {
        let expect_cluster = named.then(|| "demo".to_owned());
        let expect = ExpectArgs { reason: reason.to_owned(), expect_cluster, ..ExpectArgs::default() };
        let safety = SafetyOptions { asks, ..SafetyOptions::of_many(&expect) };
        ProtectionCheck { context: "prod", safety }.missing_requirement(can_ask)
    }

    #[test]
    fn requires_a_reason_and_a_single_confirmation() {
        assert_eq!(missing_requirement("", true, true, true), Requirement::Reason);
        assert_eq!(missing_requirement("why", true, false, false), Requirement::Nothing);
        assert_eq!(missing_requirement("why", false, false, true), Requirement::Ask);
        assert_eq!(missing_requirement("why", false, false, false), Requirement::Name);
        // The command itself asks for the name, or fails if it cannot ask.
        assert_eq!(missing_requirement("why", false, true, false), Requirement::Nothing);
    }

    /// Commands that change nothing in a cluster. Some write local files.
    const READ_ONLY: &[&str] = &[
        "backup create",
        "backup drill",
        "backup list",
        "backup verify",
        "certs",
        "cluster digest",
        "cluster init",
        "cluster members",
        "cluster status",
        "cluster wait",
        "completions",
        "context",
        "demo",
        "doctor",
        "dynamodb items",
        "dynamodb show",
        "dynamodb tables",
        "encryption check",
        "encryption disable",
        "encryption forecast",
        "encryption history",
        "encryption keys",
        "encryption probe-node-id",
        "encryption report",
        "encryption resync-sidecar",
        "encryption rewrite status",
        "encryption status",
        "explain",
        "hot-keys",
        "kms",
        "kv export",
        "kv get",
        "kv history",
        "kv scan",
        "kv watch",
        "man",
        "range list",
        "range show",
        "redis keys",
        "redis show",
        "s3 buckets",
        "s3 objects",
        "s3 show",
        "scan",
        "schema",
        "sqs peek",
        "sqs queues",
        "support-bundle",
        // Each step that it runs is a command of its own.
        "ui",
        "audit resolve",
        "quota list",
        "user can",
        "user list",
        "user show",
        "version",
    ];

    /// All other commands, with arguments.
    const CHANGES: &[&str] = &[
        "backup delete ID",
        "backup restore",
        "backup schedule",
        "cluster add n4=a",
        "cluster add-learner n4 a:1",
        "cluster drain n1",
        "cluster finalize-upgrade",
        "cluster log-level debug",
        "cluster promote n4",
        "cluster rebalance",
        "cluster remove n4",
        "cluster snapshot",
        "cluster transfer-leader",
        "cluster undrain n1",
        "encryption bootstrap",
        "encryption enable",
        "encryption enable-raft-envelope",
        "encryption enable-storage-envelope",
        "encryption register-writer n4",
        "encryption replace-deks",
        "encryption replace-kek",
        "encryption policy --max-age 30d",
        "encryption retire-dek --key-id 7",
        "encryption rewrap-deks",
        "encryption rewrite",
        "encryption rewrite cancel",
        "encryption rewrite pause",
        "encryption rewrite resume",
        "encryption rewrite set-rate 1MiB/s",
        "encryption rotate-dek --purpose raft",
        "kv delete k",
        "kv delete-range --prefix k",
        "kv import --file f",
        "kv lock k -- true",
        "kv put k v",
        "kv txn f",
        "range merge 1 2",
        "range move 1 --to n1",
        "range split k",
        "recover",
        "redis import --from a:1 --to b:1",
        "sqs purge q",
        "sqs redrive q",
        "quota remove r",
        "quota set r 1GiB",
        "s3 public-data deny",
        "user add u",
        "user grant u monitor",
        "user limit u --rate 1",
        "user remove u",
        "user revoke u monitor",
        "user rotate u",
    ];

    fn collect_commands(command: &clap::Command, path: &str, found: &mut Vec<String>) {
        for sub in command.get_subcommands().filter(|sub| !sub.is_hide_set()) {
            let path = format!("{path} {}", sub.get_name()).trim().to_owned();
            if sub.get_subcommands().next().is_none()
                || sub.get_arguments().any(|arg| arg.get_id() == "reason")
            {
                found.push(path.clone());
            }
            collect_commands(sub, &path, found);
        }
    }

    #[test]
    fn all_commands_that_change_something_are_protected() {
        let mut found = Vec::new();
        collect_commands(&Cli::command(), "", &mut found);
        let begins = |line: &str, command: &str| line == command || line.starts_with(&format!("{command} "));
        for command in &found {
            let read_only = READ_ONLY.iter().any(|read_only| begins(command, read_only));
            let changes = CHANGES.iter().any(|line| begins(line, command));
            assert!(read_only != changes, "{command}: must be in either READ_ONLY or CHANGES");
        }
        for line in CHANGES {
            assert!(found.iter().any(|command| begins(line, command)), "there is no {line}");
            let (options, command) = line.split_at(line.find(" -- ").unwrap_or(line.len()));
            let words = format!("{PROGRAM} {options} --reason why --expect-cluster demo{command}");
            let cli = Cli::try_parse_from(words.split(' ')).unwrap_or_else(|error| panic!("{line}: {error}"));
            assert!(cli.command.safety().is_some(), "{line} changes something, but is not protected");
        }
    }
}
