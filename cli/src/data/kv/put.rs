//! `kv put`

use std::io::{self, IsTerminal};
use std::path::Path;

use elastickv_client::raw;
use elastickv_sys::task;

use super::args::PutArgs;
use super::reports::PutReport;
use super::{commit, from_file};
use crate::client::Session;
use crate::error::{CliError, Code};
use crate::output::amounts::{Decimal, Millis};
use crate::output::notation::{DisplayBytes, typed_bytes};
use crate::report::CommandOutput;
use crate::runner::CommandResult;

pub(crate) async fn run(session: &Session, args: &PutArgs) -> CommandResult<PutReport> {
    let key = typed_bytes(&args.key, args.notation.keys, "key")?;
    let value = match (&args.value, &args.value_file) {
        (_, Some(path)) => from_file(path)?,
        (Some(typed), None) if typed.0 == "-" => from_standard_input().await?,
        (Some(typed), None) => typed_bytes(typed, args.notation.values, "value")?,
        (None, None) => piped_value().await?,
    };
    let value_bytes = Decimal(value.len() as u64);
    commit::check_ttl(args.ttl)?;
    let mutation = raw::put(&key, value, args.ttl);
    let told = commit::write_key(session, &args.change, commit::expected(&args.condition), mutation).await?;
    let report = PutReport {
        key: DisplayBytes::new(key, args.notation.keys),
        value_bytes,
        commit_index: Decimal(told.index),
        commit_ts: Some(Decimal(told.commit_ts)).filter(|ts| ts.0 > 0),
        ttl_ms: args.ttl.map(Millis::from),
        already_applied: told.already_applied,
    };
    Ok(CommandOutput::changed(report, !told.already_applied))
}

/// Reads on another thread, so that Ctrl-C still works.
async fn from_standard_input() -> Result<Vec<u8>, CliError> {
    let read = task::blocking(|| from_file(Path::new("-"))).await;
    read.unwrap_or_else(|error| Err(CliError::new(Code::Unexpected, error.to_string())))
}

/// Rejects empty input, because it is probably a mistake, such as an unset variable in a script.
async fn piped_value() -> Result<Vec<u8>, CliError> {
    let value = if io::stdin().is_terminal() { Vec::new() } else { from_standard_input().await? };
    match value.is_empty() {
        true => Err(CliError::new(Code::Usage, "no value given").hint("{cli} kv put --help")),
        false => Ok(value),
    }
}
