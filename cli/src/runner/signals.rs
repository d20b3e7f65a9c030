//! Runs one command, displays its progress and handles signals.

use std::pin::pin;

use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::time::{Instant, MissedTickBehavior, interval_at};

use crate::client::Session;
use crate::error::{CliError, Code};
use crate::progress::{INITIAL_DELAY, ProgressDisplay, TICK_INTERVAL};
use crate::ui::Ui;

/// Runs the work until it ends, or until SIGINT or SIGTERM.
pub async fn run_interruptibly<T>(
    session: &Session,
    ui: &Ui,
    work: impl Future<Output = Result<T, CliError>>,
) -> Result<T, CliError> {
    let mut work = pin!(work);
    let mut display = ProgressDisplay::new(session.progress(), ui.progress_style(), ui.ascii());
    let mut interrupt = listen(SignalKind::interrupt())?;
    let mut terminate = listen(SignalKind::terminate())?;
    let mut ticks = interval_at(Instant::now() + INITIAL_DELAY, TICK_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut ctrl_c = false;
    let result = loop {
        tokio::select! {
            biased;
            result = &mut work => break result,
            _ = interrupt.recv() => {
                ctrl_c = true;
                break Err(session.interrupted(Code::Interrupted));
            }
            _ = terminate.recv() => break Err(session.interrupted(Code::Terminated)),
            _ = ticks.tick() => if let Some(lines) = display.tick(session.elapsed()) {
                ui.aside(&lines);
            },
        }
    };
    // The terminal echoes `^C`. Clearing the progress erases this echo. If no progress was drawn, start a new line.
    if !session.progress().clear() && ctrl_c {
        ui.behind_interrupt();
    }
    result
}

pub fn listen(kind: SignalKind) -> Result<Signal, CliError> {
    signal(kind).map_err(|error| CliError::new(Code::Unexpected, format!("cannot receive signals: {error}")))
}
