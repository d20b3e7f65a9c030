//! `kv import`: writes the lines of an export in batches.

use elastickv_proto::v1;
use elastickv_types::RequestId;

use super::args::ImportArgs;
use super::commit;
use super::exchange::{BatchEnd, ExportReader, ExportedPair, ImportBatch, ImportProgress, SentBatch};
use super::reports::ImportReport;
use crate::client::{CallPlan, CallTarget, Session, rpc};
use crate::error::{CliError, Code, Warning};
use crate::output::amounts::Decimal;
use crate::report::CommandOutput;
use crate::runner::CommandResult;

pub(crate) async fn run(session: &Session, args: &ImportArgs) -> CommandResult<ImportReport> {
    let path = args.path.as_deref().or(args.file.as_deref()).filter(|path| path.as_os_str() != "-");
    let mut source = match path {
        Some(path) => ExportReader::file(path)?,
        None => ExportReader::standard(),
    };
    let begin = source.begin()?;
    commit::begin(session, args.expect.expect_cluster.as_deref()).await?;
    let mut sent = None;
    let progress = match path {
        Some(path) => {
            let (progress, earlier) =
                ImportProgress::resume(path, &begin, session.facts().cluster_id.unwrap_or_default())?;
            if let Some(earlier) = &earlier {
                source = ExportReader::again(path, earlier)?.ok_or_else(|| progress.foreign())?;
            }
            if let Some(earlier) = earlier.as_ref().filter(|earlier| earlier.pairs > 0) {
                let text = format!(
                    "an earlier run has imported the first {} pairs, so they are skipped",
                    earlier.pairs
                );
                session.warn(Warning::new(Code::WrittenInPart, text));
            }
            sent = earlier;
            Some(progress)
        }

        None => None,
    };
    if session.is_dry_run() {
        session
            .preview([preview(session, &mut source, sent.as_ref().map_or(0, |sent| sent.pairs)).await?])?;
    }
    let again = match path {
        Some(_) => "run the same command again; it continues",
        None => "import it again from the beginning, if no other client writes these keys",
    };
    session.set_unknown_outcome_hint(again);
    let report = report(path, sent.as_ref());
    Import { session, source, progress, report, again }.run(sent).await
}

/// Reads the rest of the input, and lets the server check each batch. `earlier` pairs are already imported.
async fn preview(session: &Session, source: &mut ExportReader, earlier: u64) -> Result<String, CliError> {
    let mut pairs = 0;
    loop {
        session.begin_step();
        session.progress().say(format!("{pairs} pairs checked"));
        let batch = source.batch(None)?;
        pairs += batch.pairs.len() as u64;
        let living =
            Vec::from_iter(batch.pairs.iter().filter(|pair| !has_expired(session, pair)).map(mutation));
        if !living.is_empty() {
            commit::check(session, living, Vec::new()).await?;
        }
        if batch.ending != BatchEnd::Open {
            return match problem(batch.ending, earlier + pairs) {
                Some(error) => {
                    Err(error.state("nothing was changed; without --dry-run, these pairs are written"))
                }
                None => Ok(format!("pairs to write: {pairs}; they replace existing values")),
            };
        }
    }
}

fn has_expired(session: &Session, pair: &ExportedPair) -> bool {
    pair.expire_at.is_some_and(|at| at.0 <= session.cluster_unix_ms())
}

fn problem(ending: BatchEnd, pairs: u64) -> Option<CliError> {
    let text = match ending {
        BatchEnd::Told(told) if told == pairs => return None,
        BatchEnd::Told(told) => format!("the file contains {pairs} pairs, but its last line says {told}"),
        BatchEnd::Open | BatchEnd::CutShort => {
            format!("the file ends after {pairs} pairs, without its last line")
        }
    };
    Some(CliError::new(Code::ExportCutShort, text))
}

fn report(path: Option<&std::path::Path>, sent: Option<&SentBatch>) -> ImportReport {
    ImportReport {
        file: path.map(|path| path.display().to_string()),
        pairs: Decimal(sent.map_or(0, |sent| sent.pairs)),
        over: Decimal(sent.map_or(0, |sent| sent.over)),
        resumed_behind: Decimal(sent.map_or(0, |sent| sent.pairs)),
        last_commit_ts: None,
    }
}

struct Import<'a> {
    session: &'a Session,
    source: ExportReader,
    progress: Option<ImportProgress>,
    report: ImportReport,
    again: &'static str,
}

impl Import<'_> {
    async fn run(mut self, mut sent: Option<SentBatch>) -> CommandResult<ImportReport> {
        let ended = self.batches(&mut sent).await;
        let changed = self.report.last_commit_ts.is_some();
        let problem = match ended {
            Ok(ending) => problem(ending, self.report.pairs.0),
            Err(error) if !changed => return Err(error),
            Err(error) => Some(commit::partial_write_error(error, &self.so_far(), self.again)),
        };
        if problem.is_none()
            && let Some(progress) = self.progress.take()
        {
            progress.finish()?;
        }
        Ok(CommandOutput::changed(self.report, changed).with_problem(problem))
    }

    async fn batches(&mut self, sent: &mut Option<SentBatch>) -> Result<BatchEnd, CliError> {
        loop {
            let earlier = sent.take();
            let batch = self.source.batch(earlier.as_ref().map(|sent| sent.until))?;
            let id = earlier.map_or_else(|| self.session.new_request_id(), |sent| sent.request_id);
            if !batch.pairs.is_empty() {
                self.send(&batch, id).await?;
            }
            if batch.ending != BatchEnd::Open {
                return Ok(batch.ending);
            }
        }
    }

    fn so_far(&self) -> String {
        format!("{} pairs imported", self.report.pairs)
    }

    async fn send(&mut self, batch: &ImportBatch, id: RequestId) -> Result<(), CliError> {
        self.session.begin_step();
        self.session.progress().say(format!("{} so far", self.so_far()));
        if let Some(progress) = &self.progress {
            progress.note(batch, id, self.report.pairs.0, self.report.over.0)?;
        }
        let (over, living): (Vec<&ExportedPair>, Vec<&ExportedPair>) =
            batch.pairs.iter().partition(|pair| has_expired(self.session, pair));
        if !living.is_empty() {
            let request = v1::CommitRequest {
                mutations: living.into_iter().map(mutation).collect(),
                request_id: id.as_bytes().to_vec().into(),
                ..v1::CommitRequest::default()
            };
            let plan = CallPlan::idempotent_write(CallTarget::Anyone);
            let told = self.session.call(plan, &request, rpc::commit).await.map_err(forgotten)?.message;
            self.report.last_commit_ts = Some(Decimal(told.commit_ts));
        }
        self.report.pairs.0 += batch.pairs.len() as u64;
        self.report.over.0 += over.len() as u64;
        if self.report.last_commit_ts.is_some() {
            commit::keep_partial_write(self.session, &self.so_far(), self.again);
        }
        Ok(())
    }
}

/// Adds a hint if the request id of a batch is too old. The servers cannot tell whether such a batch took effect.
fn forgotten(error: CliError) -> CliError {
    match error.code() {
        Code::RequestExpired => error.hint(
            "if no other client writes these keys, delete FILE.progress and import the whole file again",
        ),
        _ => error,
    }
}

fn mutation(pair: &ExportedPair) -> v1::Mutation {
    v1::Mutation {
        key: pair.key.0.clone().into(),
        change: Some(v1::mutation::Change::Put(pair.value.0.clone().into())),
        ttl_ms: 0,
        expire_at: pair.expire_at.map_or(0, |at| at.0),
    }
}
