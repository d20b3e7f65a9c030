//! Commands about this program: `version` and `explain`.
//!
//! `schema`, `completions` and `man` need the list of all commands, so only their arguments and reports are here.

pub mod args;
pub mod reports;

use std::collections::BTreeMap;

use self::args::ExplainArgs;
use self::reports::{ExplainReport, VersionReport};
use crate::error::{CliError, Code};
use crate::report::CommandOutput;
use crate::runner::CommandResult;

/// The versions of the formats that this program uses. "admin-envelope" is the format of its JSON output.
const FORMATS: [(&str, u32); 1] = [("admin-envelope", 1)];

pub fn version() -> CommandOutput<VersionReport> {
    CommandOutput::read(VersionReport {
        version: env!("CARGO_PKG_VERSION"),
        build_sha: env!("ELASTICKV_BUILD_SHA"),
        formats: BTreeMap::from(FORMATS),
    })
}

pub fn explain(args: &ExplainArgs, cli: &str) -> CommandResult<ExplainReport> {
    let Some(text) = &args.code else { return Ok(CommandOutput::read(ExplainReport::all(cli))) };
    let unknown = || CliError::new(Code::UnknownCode, format!("{text:?} is not an error code"));
    let code = Code::find(text).ok_or_else(unknown)?;
    Ok(CommandOutput::read(ExplainReport::one(code, cli)))
}
