//! `kv lock`: runs a command while holding a lock.

use std::io;
use std::os::unix::process::ExitStatusExt;

use elastickv_client::{Error, Lock, raw};
use elastickv_sys::process;
use tokio::process::{Child, Command};
use tokio::signal::unix::SignalKind;

use super::args::LockArgs;
use super::commit;
use super::reports::LockReport;
use crate::error::{CliError, Code, ExitStatus, Warning};
use crate::output::amounts::Decimal;
use crate::report::{CommandOutput, Report};
use crate::runner::signals::listen;
use crate::runner::{CommandResult, CommandRunner};

pub(crate) async fn run(runner: CommandRunner<'_>, args: &LockArgs) -> ExitStatus {
    let mut finished = runner.finished(run_with_lock(runner, args).await);
    if let Ok(CommandOutput { report, problem: None, .. }) = &finished.result
        && report.command_exit_code != 0
    {
        finished.exit = ExitStatus::Command(report.command_exit_code);
    }
    runner.print(finished)
}

async fn run_with_lock(runner: CommandRunner<'_>, args: &LockArgs) -> CommandResult<LockReport> {
    let session = runner.session;
    session.set_unknown_outcome_hint("run it again; a lock that was acquired expires after its --ttl");
    let acquire = async {
        commit::begin(session, args.expect.expect_cluster.as_deref()).await?;
        commit::check(session, vec![raw::put(format!("{}/holder", args.name), "", None)], Vec::new()).await?;
        session.note_unchecked("whether the lock becomes free in time, and whether the command can run");
        session.preview([format!("the command runs while it holds the lock {}", args.name)])?;
        session
            .client_for_steps()
            .lock(&args.name, args.ttl, args.max_wait)
            .await
            .map_err(|error| session.error(error))
    };
    let lock = runner.perform(LockReport::KIND, acquire).await?;
    let outcome = supervise(&lock, args).await;
    let token = Decimal(lock.token().get());
    let released = lock.release().await.map_err(|error| session.error(error));
    let (command_exit_code, lost) = outcome?;
    let mut lost = lost.map(|error| session.error(error));
    match released {
        Ok(()) => {}
        Err(error) if error.code() == Code::LockLost => lost = lost.or(Some(error)),
        Err(error) => {
            let text = format!("the lock stays until its lease expires: {}", error.message());
            session.warn(Warning::new(error.code(), text));
        }
    }
    let report = LockReport { name: args.name.clone(), token, command_exit_code };
    Ok(CommandOutput::changed(report, true).with_problem(lost))
}

/// Runs the command until it ends. Returns its exit code, and an error if the lock was lost meanwhile.
///
/// SIGTERM is passed on to the command. SIGINT is ignored, because the terminal sends it to the command too.
async fn supervise(lock: &Lock, args: &LockArgs) -> Result<(u8, Option<Error>), CliError> {
    let (program, arguments) =
        args.command.split_first().ok_or(CliError::new(Code::Usage, "no command given"))?;
    let cannot_run = |error: io::Error| {
        let text = format!("cannot run {}: {error}", program.display());
        CliError::new(Code::Usage, text).state("the lock was released").hint("check the command after --")
    };
    let mut sigterm = listen(SignalKind::terminate())?;
    let mut command = Command::new(program);
    command.args(arguments).env("ELASTICKV_LOCK_KEY", lock.holder_key());
    let mut child =
        command.env("ELASTICKV_LOCK_TOKEN", lock.token().to_string()).spawn().map_err(cannot_run)?;
    let lost = loop {
        tokio::select! {
            biased;
            _ = child.wait() => break None,
            _ = sigterm.recv() => terminate(&child),
            lost = lock.lost() => break Some(lost),
        }
    };
    terminate(&child);
    if tokio::time::timeout(args.ttl, child.wait()).await.is_err() {
        drop(child.start_kill());
    }
    let status = child.wait().await.map_err(cannot_run)?;
    // Like a shell, report a signal as 128 plus its number.
    let code = status.code().or(status.signal().map(|signal| 128 + signal));
    Ok((code.and_then(|code| u8::try_from(code).ok()).unwrap_or(u8::MAX), lost))
}

/// Does nothing if the child has already ended.
fn terminate(child: &Child) {
    if let Some(id) = child.id() {
        drop(process::terminate(id));
    }
}
