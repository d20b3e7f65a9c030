//! `--watch`: repeats a command until the operator interrupts it.
//!
//! An error is shown like any other result and does not end the loop.

use super::signals::run_interruptibly;
use super::{CommandResult, CommandRunner};
use crate::args::{OutputFormat, WatchArgs};
use crate::error::{CliError, Code, ExitStatus};
use crate::report::{CommandOutput, FinishedCommand, Report};

/// Runs the query once, or repeatedly if `--watch` was given.
pub(crate) async fn watch<R: Report>(
    runner: CommandRunner<'_>,
    args: &WatchArgs,
    query: impl AsyncFn() -> CommandResult<R>,
) -> ExitStatus {
    let CommandRunner { session, ui, path, strictness, .. } = runner;
    if !args.watch {
        return runner.show(query()).await;
    }
    if matches!(ui.format(), OutputFormat::Json | OutputFormat::Yaml) {
        let text = "--watch cannot be used with json and yaml, which are a single document";
        let error =
            CliError::new(Code::Usage, text).hint("use -o ndjson, which prints one document per line");
        return runner.show(async { Err::<CommandOutput<R>, _>(error) }).await;
    }
    let queries = async {
        loop {
            session.begin_next_query();
            let result = query().await;
            session.progress().say("");
            let finished = FinishedCommand::new(path, result, session.facts(), strictness);
            if !ui.frame(&finished, session.unix_ms(), args.interval)?
                || session.elapsed() + args.interval >= session.allowed()
            {
                return Ok(());
            }
            tokio::time::sleep(args.interval).await;
        }
    };
    match run_interruptibly(session, ui, queries).await {
        Ok(()) => ExitStatus::Done,
        // Ctrl-C is the normal way to end the command.
        Err(error) if error.code() == Code::Interrupted => ExitStatus::Done,
        Err(error) => {
            ui.error(&error);
            error.exit()
        }
    }
}
