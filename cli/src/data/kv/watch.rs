//! `kv watch`

use elastickv_types::Timestamp;
use futures_util::StreamExt;

use super::args::KeyWatchArgs;
use super::history::version_row;
use super::range::key_range;
use super::reports::{KeyWatchReport, WatchedChange};
use crate::args::OutputFormat;
use crate::error::{CliError, Code, ExitStatus};
use crate::output::amounts::Decimal;
use crate::output::notation::DisplayBytes;
use crate::report::{CommandOutput, Report};
use crate::runner::CommandRunner;
use crate::runner::leader::find_leader;

pub(crate) async fn run(runner: CommandRunner<'_>, args: &KeyWatchArgs) -> ExitStatus {
    let mut report = KeyWatchReport { changes: Vec::new(), count: Decimal(0), resolved_ts: None };
    let error = runner.perform(KeyWatchReport::KIND, follow(runner, args, &mut report)).await.err();
    let result = match (error, report.resolved_ts) {
        (Some(error), None) => Err(error),
        // Ctrl-C is the normal way to end the command.
        (error, _) => {
            let problem = error.filter(|error| error.code() != Code::Interrupted);
            let is_resumable =
                problem.as_ref().is_none_or(|error| error.code() != Code::ReadTimestampCompacted);
            if let Some(ts) =
                report.resolved_ts.filter(|_| is_resumable && !runner.ui.format().is_for_machines())
            {
                runner.ui.aside(&format!("to resume the watch, use --after {ts}\n"));
            }
            Ok(CommandOutput::read(report).with_problem(problem))
        }
    };
    runner.ui.finish(runner.finished(result))
}

/// Prints changes until the limit is reached or the output is closed.
async fn follow(
    runner: CommandRunner<'_>,
    args: &KeyWatchArgs,
    report: &mut KeyWatchReport,
) -> Result<(), CliError> {
    if args.limit.is_none() && matches!(runner.ui.format(), OutputFormat::Json | OutputFormat::Yaml) {
        let error =
            CliError::new(Code::Usage, "json and yaml are a single document, so the watch needs a --limit");
        return Err(error.hint("use -o ndjson, which prints one document per line"));
    }
    let range = key_range(&args.range.or_prefix(args.key_prefix.as_ref()), args.notation.keys)?;
    // Discover the other members now, so that the stream can fail over to them.
    find_leader(runner.session, None).await?;
    let after = Timestamp::from_u64(runner.session.timestamp_of(args.after));
    let mut batches = runner.session.client_for_steps().watch_after(range, after);
    while let Some(batch) = batches.next().await {
        let batch = batch.map_err(|error| with_watch_hint(runner.session.error(error)))?;
        runner.session.progress().say("");
        let changes = batch.changes.into_iter().map(|change| WatchedChange {
            key: DisplayBytes::new(change.key.clone(), args.notation.keys),
            version: version_row(change, args.notation.values),
        });
        let changes: Vec<_> = changes.collect();
        for transaction in changes.chunk_by(|one, other| one.version.commit_ts == other.version.commit_ts) {
            for change in transaction {
                if !print(runner, change, report)? {
                    return Ok(());
                }
            }
            report.resolved_ts = transaction.last().map(|change| change.version.commit_ts);
            if args.limit.is_some_and(|limit| report.count.0 >= limit) {
                return Ok(());
            }
        }
        report.resolved_ts = Some(Decimal(batch.resolved_ts.get()));
    }
    Ok(())
}

/// Returns false if the output is closed.
fn print(
    runner: CommandRunner<'_>,
    change: &WatchedChange,
    report: &mut KeyWatchReport,
) -> Result<bool, CliError> {
    report.count.0 += 1;
    match runner.ui.format() {
        OutputFormat::Ndjson => runner.ui.item(WatchedChange::KIND, change),
        OutputFormat::Json | OutputFormat::Yaml => {
            report.changes.push(change.clone());
            Ok(true)
        }
        OutputFormat::Table | OutputFormat::Wide | OutputFormat::Short => {
            runner.ui.bytes(change.line().as_bytes())
        }
    }
}

fn with_watch_hint(error: CliError) -> CliError {
    match error.code() {
        Code::ReadTimestampCompacted => error
            .state("the changes before the oldest readable timestamp are no longer known")
            .hint("read the keys with `kv list -o json`, then watch with --after and its read_ts"),
        Code::ReadInFuture => error.hint("leave out --after"),
        _ => error,
    }
}
