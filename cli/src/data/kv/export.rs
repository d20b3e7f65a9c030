//! `kv export`: reads all pairs at one timestamp, and writes one pair per line.

use std::path::Path;

use elastickv_client::{Entry, Error, KeyRange, Page, Timestamp};
use futures_util::TryStreamExt;
use futures_util::stream::BoxStream;

use super::args::ExportArgs;
use super::exchange::{
    DecimalString, ExportFooter, ExportHeader, ExportLine, ExportOutput, ExportedPair, FooterKind,
    HeaderKind, PartialExport, SCHEMA, TextOrBase64, already_exists_error,
};
use super::range::key_range;
use super::reports::ExportReport;
use crate::args::PointInTime;
use crate::client::Session;
use crate::error::{CliError, Code};
use crate::local_files;
use crate::output::amounts::Decimal;
use crate::report::CommandOutput;
use crate::runner::leader::find_leader;
use crate::runner::{CommandResult, CommandRunner};

pub(crate) async fn run(runner: CommandRunner<'_>, args: &ExportArgs) -> CommandResult<ExportReport> {
    match &args.file {
        Some(path) if local_files::exists(path) => resume(runner.session, path, args).await,
        Some(path) => begin(runner, args, || ExportOutput::create(path)).await,
        None => {
            runner.refuse_for_machines("an export to standard output")?;
            begin(runner, args, || Ok(ExportOutput::Standard(runner.ui))).await
        }
    }
}

async fn begin<'a>(
    runner: CommandRunner<'a>,
    args: &ExportArgs,
    open: impl FnOnce() -> Result<ExportOutput<'a>, CliError>,
) -> CommandResult<ExportReport> {
    let session = runner.session;
    let range = key_range(&args.range, args.keys)?;
    let cluster_id = find_leader(session, None).await?.cluster_id;
    let mut pages = Pages::new(session, range.clone(), session.timestamp_of(args.at));
    let first = pages.next(0).await?.unwrap_or_default();
    let begin = ExportHeader {
        schema: SCHEMA.to_owned(),
        kind: HeaderKind::Begin,
        cluster_id,
        read_ts: DecimalString(first.read_ts.get()),
        start: TextOrBase64(range.start),
        end: TextOrBase64(range.end),
    };
    // Create the file only after the first page has arrived.
    let mut output = open()?;
    let read_on = output.write(&ExportLine::Begin(begin))?;
    let mut export = RunningExport { report: report(args.file.as_deref(), first.read_ts.get(), 0), output };
    if read_on && export.take(first.entries)? {
        export.rest(pages).await?;
    }
    Ok(CommandOutput::read(export.report))
}

/// Continues after the last complete line of a file, at the same timestamp.
async fn resume(session: &Session, path: &Path, args: &ExportArgs) -> CommandResult<ExportReport> {
    let mut range = key_range(&args.range, args.keys)?;
    let is_same = |begin: &ExportHeader| {
        let is_same_time = matches!(args.at, None | Some(PointInTime::Ago(_)))
            || session.timestamp_of(args.at) == begin.read_ts.0;
        is_same_time && begin.start.0 == range.start && begin.end.0 == range.end
    };
    let partial =
        PartialExport::read(path).ok().filter(|partial| !partial.is_complete && is_same(&partial.begin));
    let partial = partial.ok_or_else(|| already_exists_error(path))?;
    let report = report(Some(path), partial.begin.read_ts.0, partial.pairs);
    let found = find_leader(session, None).await?.cluster_id;
    if found != partial.begin.cluster_id {
        let text = format!(
            "the export belongs to cluster {}, but this is cluster {found}",
            partial.begin.cluster_id
        );
        return Err(CliError::new(Code::ClusterMismatch, text));
    }

    if let Some(last) = &partial.last {
        range = range.after(last);
    }
    let pages = Pages::new(session, range, partial.begin.read_ts.0);
    let mut export = RunningExport { report, output: ExportOutput::append(path, &partial)? };
    export.rest(pages).await?;
    Ok(CommandOutput::read(export.report))
}

fn report(file: Option<&Path>, read_ts: u64, pairs: u64) -> ExportReport {
    ExportReport {
        file: file.map(|path| path.display().to_string()),
        read_ts: Decimal(read_ts),
        pairs: Decimal(pairs),
        resumed_behind: Decimal(pairs),
    }
}

struct RunningExport<'a> {
    report: ExportReport,
    output: ExportOutput<'a>,
}

impl RunningExport<'_> {
    /// Writes a page. Returns false if the output is closed.
    fn take(&mut self, page: Vec<Entry>) -> Result<bool, CliError> {
        for pair in page {
            let expire_at = pair.expires_ms.map(DecimalString);
            let key = TextOrBase64(pair.key.into());
            let value = TextOrBase64(pair.value.into());
            if !self.output.write(&ExportLine::Pair(ExportedPair { key, value, expire_at }))? {
                return Ok(false);
            }
            self.report.pairs.0 += 1;
        }
        self.output.flush()?;
        Ok(true)
    }

    async fn rest(&mut self, mut pages: Pages<'_>) -> Result<(), CliError> {
        while let Some(page) = pages.next(self.report.pairs.0).await? {
            if !self.take(page.entries)? {
                return Ok(());
            }
        }
        let pairs = DecimalString(self.report.pairs.0);
        self.output.write(&ExportLine::End(ExportFooter { kind: FooterKind::End, pairs }))?;
        self.output.finish()
    }
}

/// The pages of a range, all at the same timestamp.
struct Pages<'a> {
    session: &'a Session,
    stream: BoxStream<'static, Result<Page, Error>>,
}

impl<'a> Pages<'a> {
    fn new(session: &'a Session, range: KeyRange, ts: u64) -> Self {
        Self { session, stream: session.client_for_export().scan_pages(range, Timestamp::from_u64(ts)) }
    }

    async fn next(&mut self, so_far: u64) -> Result<Option<Page>, CliError> {
        self.session.progress().say(format!("{so_far} pairs so far"));
        self.stream.try_next().await.map_err(|error| self.session.error(error))
    }
}
