//! Exit codes and terminal output. Only this module and `stderr` write to the terminal.

use std::io::Write;

/// The exit status of the server. After `Fault`, a supervisor such as systemd should restart the process with a delay.
/// After any other failure, a restart does not help.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ServerExitCode {
    Done = 0,
    Usage = 2,
    /// The node refused to start. An operator has to correct something first.
    Refused = 3,
    /// This node failed at runtime.
    Fault = 4,
    /// The cluster does not allow this node to encrypt data: it rejected the node's registration.
    Unregistered = 5,
}

impl ServerExitCode {
    pub fn exit(self) -> ! {
        drop(std::io::stdout().flush());
        crate::stderr::flush();
        crate::ffi::exit_without_handlers(self as u8)
    }
}

/// Why the process ends: a stable name for scripts, the problem, and what to do about it.
#[derive(Debug, Clone, thiserror::Error)]
#[error("{name}: {what} · {remedy}")]
pub struct StopReason {
    pub exit: ServerExitCode,
    pub name: &'static str,
    pub what: String,
    pub remedy: String,
}

/// What the operator must do if this node has lost acknowledged data. Its directory may still have the last copy.
pub const REJOIN: &str = "keep this data directory; if the other members have a leader, remove this member, and join \
                          with a new directory under a new name";

impl StopReason {
    pub fn usage(what: impl ToString) -> Self {
        let remedy = "run `elastickv --help` to see all settings".to_owned();
        Self { exit: ServerExitCode::Usage, name: "Usage", what: what.to_string(), remedy }
    }

    pub fn refused(name: &'static str, what: impl ToString, remedy: impl ToString) -> Self {
        Self { exit: ServerExitCode::Refused, name, what: what.to_string(), remedy: remedy.to_string() }
    }

    /// Marks a refusal whose cause can end without an operator. A starting node waits for that.
    pub fn temporary(self) -> Self {
        Self { exit: ServerExitCode::Fault, ..self }
    }

    pub fn fault(name: &'static str, what: impl ToString, remedy: impl ToString) -> Self {
        Self { exit: ServerExitCode::Fault, name, what: what.to_string(), remedy: remedy.to_string() }
    }
}

/// Writes one line about why the process ends. Errors without a [`StopReason`] are faults.
pub fn report(error: anyhow::Error) -> ServerExitCode {
    let unexpected = |error: anyhow::Error| StopReason::fault("Fault", error, "start the node again");
    let stop = error.downcast().unwrap_or_else(unexpected);
    crate::stderr::write(format!("error: {stop}\n").as_bytes());
    stop.exit
}

/// Writes to standard output. A closed pipe is not an error.
pub fn print(text: &str) {
    drop(std::io::stdout().write_all(text.as_bytes()));
}
