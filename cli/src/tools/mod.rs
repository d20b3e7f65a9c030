//! Commands about this program: `version`, `explain`, `schema`, `completions` and `man`.

pub mod args;
pub mod completion;
pub mod generated;
pub mod reports;
mod roff;

use std::collections::BTreeMap;

use self::args::{CompletionsArgs, ExplainArgs, ManArgs};
use self::reports::{
    CompletionsReport, ExplainReport, PagesReport, SchemaReport, SchemaRow, SchemasReport, VersionReport,
};
use crate::client::contexts::did_you_mean;
use crate::error::{CliError, Code};
use crate::report::CommandOutput;
use crate::runner::CommandResult;
use crate::schema::{DocumentKind, KINDS};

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

pub fn schema(name: &str) -> CommandResult<SchemaReport> {
    let kind = DocumentKind::find(name).ok_or_else(|| {
        let suggestion = did_you_mean(name, KINDS.iter().map(|kind| kind.name));
        CliError::new(Code::UnknownKind, format!("unknown kind {name:?}{suggestion}"))
    })?;
    Ok(CommandOutput::read(SchemaReport { of: kind.name.to_owned(), document: kind.schema() }))
}

pub fn schemas() -> CommandOutput<SchemasReport> {
    let row = |kind: &DocumentKind| SchemaRow { kind: kind.name, form: kind.form };
    CommandOutput::read(SchemasReport { kinds: KINDS.iter().map(row).collect() })
}

pub fn completions(args: &CompletionsArgs) -> CommandOutput<CompletionsReport> {
    let script = String::from_utf8_lossy(&completion::script(args.shell)).into_owned();
    CommandOutput::read(CompletionsReport { shell: args.shell.to_string(), script })
}

pub fn man(args: &ManArgs) -> CommandResult<PagesReport> {
    let files = generated::write(&args.directory, &generated::manual())
        .map_err(|error| CliError::new(Code::LocalFile, error))?;
    let files = files.iter().map(|path| path.display().to_string()).collect();
    Ok(CommandOutput::read(PagesReport { files }))
}
