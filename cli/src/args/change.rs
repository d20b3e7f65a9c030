//! Options of commands that change something.

use clap::{ArgMatches, Args};
use elastickv_types::RequestId;

/// The operation id, and options that prevent unintended changes.
#[derive(Args, Debug, Clone, Default)]
pub struct ChangeArgs {
    /// Id from the error of an earlier attempt; the change then takes effect at most once
    #[arg(long, value_name = "UUID", value_parser = op_id, help_heading = "Safety")]
    pub op_id: Option<RequestId>,

    #[command(flatten)]
    pub expect: ExpectArgs,
}

/// The options of every command that changes a cluster or its files.
#[derive(Args, Debug, Clone, Copy, Default)]
pub struct ConsentArgs {
    /// Show what the command would do, and change nothing
    #[arg(long, help_heading = "Safety")]
    pub dry_run: bool,

    /// Do not ask for confirmation. If the command would ask, it then needs --expect-cluster
    #[arg(long, help_heading = "Safety")]
    pub yes: bool,
}

impl ConsentArgs {
    /// Also works for a command without these options.
    pub fn of(matches: &ArgMatches) -> Self {
        let is_set = |id| matches!(matches.try_get_one(id), Ok(Some(true)));
        Self { dry_run: is_set("dry_run"), yes: is_set("yes") }
    }
}

/// Options that prevent unintended changes.
#[derive(Args, Debug, Clone, Default)]
pub struct ExpectArgs {
    #[command(flatten)]
    pub consent: ConsentArgs,

    /// Continue only if the cluster has this name
    #[arg(long, value_name = "NAME", help_heading = "Safety")]
    pub expect_cluster: Option<String>,

    /// Reason to record in the history and the audit log. Required if the context was added with --protected
    #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true, value_parser = reason)]
    #[arg(help_heading = "Safety")]
    pub reason: String,

    /// Exit with 10 instead of 0 if there was nothing to change
    #[arg(long, help_heading = "Safety")]
    pub detailed_exit_code: bool,
}

#[derive(Clone, Copy, Debug)]
pub struct SafetyOptions<'a> {
    pub expect: &'a ExpectArgs,
    pub op_id: Option<RequestId>,
    /// True if the change cannot be undone. The user must then confirm it by typing the cluster's name.
    pub asks: bool,
}

impl<'a> SafetyOptions<'a> {
    pub fn of_change(change: &'a ChangeArgs) -> Self {
        Self { expect: &change.expect, op_id: change.op_id, asks: false }
    }

    /// Creates the options for a command that has no `--op-id`.
    pub fn of_many(expect: &'a ExpectArgs) -> Self {
        Self { expect, op_id: None, asks: false }
    }

    pub fn asking(self) -> Self {
        Self { asks: true, ..self }
    }
}

/// Parses an operation id. Servers accept only ids that contain the time of their creation.
fn op_id(text: &str) -> Result<RequestId, String> {
    let id: uuid::Uuid = text.parse().map_err(|error| format!("{error}"))?;
    match id.get_version_num() {
        7 => Ok(RequestId::from_bytes(*id.as_bytes())),
        other => Err(format!("an operation id must be a UUID of version 7, not of version {other}")),
    }
}

/// The history of operations stores the reason as one line of up to 512 bytes.
const MAX_REASON_BYTES: usize = 512;

pub fn reason(text: &str) -> Result<String, String> {
    if text.len() > MAX_REASON_BYTES {
        return Err(format!("it has {} bytes, and at most {MAX_REASON_BYTES} are allowed", text.len()));
    }
    match text.contains(char::is_control) {
        true => Err("it must be a single line without control characters".to_owned()),
        false => Ok(text.trim().to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reason_must_fit_into_the_history() {
        assert!(reason("TICKET-17: größer").is_ok());
        assert_eq!(reason("  "), Ok(String::new()));
        assert!(reason("a\nb").is_err());
        assert!(reason(&"x".repeat(MAX_REASON_BYTES)).is_ok());
        assert!(reason(&"x".repeat(MAX_REASON_BYTES + 1)).is_err());
    }
}
