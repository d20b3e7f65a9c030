//! `encryption report`

use std::path::Path;

use super::args::ReportArgs;
use super::reports::{EvidenceReport, Gathered, LeakEvidence};
use super::{history, keys, status};
use crate::backup::kek_needs;
use crate::client::Session;
use crate::error::{CliError, Code};
use crate::local_files;
use crate::report::CommandOutput;
use crate::runner::leader::query_members;
use crate::runner::{CommandResult, file_error, warn_all};

/// No real cluster reaches this limit, because a cluster runs only a few operations each month.
const MAX_OPERATIONS: u32 = 10_000;
const MAX_DOCUMENT_BYTES: u64 = 64 << 20;

pub(crate) async fn run(session: &Session, args: &ReportArgs) -> CommandResult<EvidenceReport> {
    let leak_scans = args.leak_scan.iter().map(|file| leak_scan(file)).collect::<Result<_, _>>()?;
    let survey = query_members(session).await?;
    let status = status::of(session, &survey).await;
    warn_all(session, status.warnings());
    let response = keys::table(session, &survey, true).await?;
    let history = history::read_pages(session, &survey, MAX_OPERATIONS).await?;
    let report = EvidenceReport::of(Gathered {
        survey: &survey,
        status: &status,
        keys: &response.keys,
        operations: history.operations,
        operations_cut: history.more,
        leak_scans,
        backup_keks: kek_needs(session, &survey).await,
    });
    let problem = status.problem().filter(|error| error.code() != Code::Partial).or_else(|| report.leak());
    Ok(CommandOutput::read(report).with_problem(problem.or_else(|| status.problem())))
}

fn leak_scan(file: &Path) -> Result<LeakEvidence, CliError> {
    let text = local_files::read_at_most(file, MAX_DOCUMENT_BYTES).map_err(file_error(file.display()))?;
    LeakEvidence::parse(&file.display().to_string(), &text)
}
