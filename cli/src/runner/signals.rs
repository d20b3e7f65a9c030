//! Runs one command, displays its progress and handles signals.

use futures_util::FutureExt;
use futures_util::future::{Either, LocalBoxFuture, select};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::time::{Instant, MissedTickBehavior, interval_at};

use crate::client::Session;
use crate::error::{CliError, Code};
use crate::progress::{INITIAL_DELAY, ProgressDisplay, TICK_INTERVAL};
use crate::ui::Ui;

/// Runs the work until it ends, or until SIGINT or SIGTERM.
pub fn run_interruptibly<'a, T: 'a>(
    session: &'a Session,
    ui: &'a Ui,
    work: impl Future<Output = Result<T, CliError>> + 'a,
) -> LocalBoxFuture<'a, Result<T, CliError>> {
    let mut work = work.boxed_local();
    Box::pin(async move {
        let mut signal = show_progress_until_signal(session, ui)?;
        let (result, ctrl_c) = match select(&mut work, &mut signal).await {
            Either::Left((result, _)) => (result, false),
            Either::Right((code, _)) => (Err(session.interrupted(code)), code == Code::Interrupted),
        };
        // The terminal echoes `^C`. Clearing the progress erases this echo. If no progress was drawn, start a new line.
        if !session.progress().clear() && ctrl_c {
            ui.behind_interrupt();
        }
        result
    })
}

/// The signal handlers are installed before the future is polled, so that they cover the whole command.
fn show_progress_until_signal<'a>(
    session: &'a Session,
    ui: &'a Ui,
) -> Result<LocalBoxFuture<'a, Code>, CliError> {
    let mut display = ProgressDisplay::new(session.progress(), ui.progress_style(), ui.ascii());
    let mut interrupt = listen(SignalKind::interrupt())?;
    let mut terminate = listen(SignalKind::terminate())?;
    let mut ticks = interval_at(Instant::now() + INITIAL_DELAY, TICK_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    Ok(Box::pin(async move {
        loop {
            tokio::select! {
                biased;
                _ = interrupt.recv() => return Code::Interrupted,
                _ = terminate.recv() => return Code::Terminated,
                _ = ticks.tick() => if let Some(lines) = display.tick(session.elapsed()) {
                    ui.aside(&lines);
                },
            }
        }
    }))
}

pub fn listen(kind: SignalKind) -> Result<Signal, CliError> {
    signal(kind).map_err(|error| CliError::new(Code::Unexpected, format!("cannot receive signals: {error}")))
}
