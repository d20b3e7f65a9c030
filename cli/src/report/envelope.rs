//! The envelope: the common structure of all results and errors in machine-readable formats.
//!
//! Within `elastickv.admin/v1`, fields may be added but are never removed or renamed. Numbers that can exceed 2^53
//! (indexes, terms, sizes, timestamps) are strings. Durations are in milliseconds. Times use RFC 3339 and UTC.

use schemars::JsonSchema;
use serde::Serialize;

use super::{FinishedCommand, Report};
use crate::client::MemberRow;
use crate::error::Blocker;
use crate::output::Query;

pub const SCHEMA: &str = "elastickv.admin/v1";

#[derive(Debug, Serialize, JsonSchema)]
pub struct Envelope<'a, R> {
    schema: &'static str,
    kind: &'static str,
    command: &'a str,
    ok: bool,
    exit_code: u8,
    /// Whether the command changed anything; null if this is unknown.
    changed: Option<bool>,
    op_id: Option<String>,
    cluster_id: Option<&'a str>,
    data: Option<&'a R>,
    warnings: Vec<WarningBody<'a>>,
    error: Option<ErrorBody<'a>>,
    members: &'a [MemberRow],
}

#[derive(Debug, Serialize, JsonSchema)]
struct WarningBody<'a> {
    code: String,
    name: &'static str,
    message: &'a str,
}

#[derive(Debug, Serialize, JsonSchema)]
struct ErrorBody<'a> {
    code: String,
    name: &'static str,
    message: &'a str,
    state: &'a str,
    r#try: String,
    blocking: &'a [Blocker],
}

/// One item of a long result, written before the envelope.
#[derive(Debug, Serialize, JsonSchema)]
pub struct Item<'a, T> {
    schema: &'static str,
    kind: &'static str,
    item: &'a T,
}

/// A report could not be serialized. This error indicates a bug.
#[derive(Debug, thiserror::Error)]
pub enum EnvelopeError {
    #[error("cannot write a report as JSON: {0}")]
    Json(#[from] serde_json::Error),
    #[error("cannot write a report as YAML: {0}")]
    Yaml(#[from] serde_yaml::Error),
}

pub fn json<R: Report>(finished: &FinishedCommand<R>, cli: &str) -> Result<String, EnvelopeError> {
    Ok(serde_json::to_string_pretty(&envelope(finished, cli))? + "\n")
}

pub fn ndjson<R: Report>(finished: &FinishedCommand<R>, cli: &str) -> Result<String, EnvelopeError> {
    Ok(serde_json::to_string(&envelope(finished, cli))? + "\n")
}

pub fn yaml<R: Report>(finished: &FinishedCommand<R>, cli: &str) -> Result<String, EnvelopeError> {
    Ok(serde_yaml::to_string(&envelope(finished, cli))?)
}

/// The parts of the document that a query selects.
pub fn parts<R: Report>(
    finished: &FinishedCommand<R>,
    cli: &str,
    query: &Query,
) -> Result<String, EnvelopeError> {
    Ok(query.lines(&serde_json::to_value(envelope(finished, cli))?))
}

pub fn item<T: Serialize>(kind: &'static str, item: &T) -> Result<String, EnvelopeError> {
    Ok(serde_json::to_string(&Item { schema: SCHEMA, kind, item })? + "\n")
}

fn envelope<'a, R: Report>(finished: &'a FinishedCommand<R>, cli: &str) -> Envelope<'a, R> {
    let FinishedCommand { command, result, facts, exit } = finished;
    let warnings = facts.warnings.iter().map(|warning| WarningBody {
        code: warning.code.to_string(),
        name: warning.code.entry().name,
        message: &warning.message,
    });
    let error = finished.error().map(|error| ErrorBody {
        code: error.code().to_string(),
        name: error.code().entry().name,
        message: error.message(),
        state: error.state_text(),
        r#try: error.hint_text(cli),
        blocking: error.blocking(),
    });
    Envelope {
        schema: SCHEMA,
        kind: R::KIND,
        command,
        ok: error.is_none(),
        exit_code: exit.code(),
        changed: finished.changed(),
        op_id: facts.op_id.map(|id| id.to_string()),
        cluster_id: facts.cluster_id.as_deref(),
        data: result.as_ref().ok().map(|output| &output.report),
        warnings: warnings.collect(),
        error,
        members: &facts.members,
    }
}
