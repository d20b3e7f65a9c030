//! Starts child processes that are killed when the demo ends.
//!
//! On Linux, a process can ask the kernel: "kill me when my parent ends". So each child starts as
//! `elastickv-admin demo attached`, which sends this request to the kernel and then executes the actual program.

use std::io;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};

use elastickv_sys::process;

use super::args::AttachedArgs;
use crate::args::{CONTEXT_VARIABLE, NO_CONTEXT};
use crate::error::{CliError, Code};

/// Builds a command whose process is killed when this process ends. The child has its own process group, so it gets no
/// signals from the terminal. The child does not inherit the user's `ELASTICKV_*` variables.
pub fn attached(program: &Path) -> io::Result<Command> {
    let mut command = Command::new(std::env::current_exe()?);
    let parent = std::process::id().to_string();
    command.args(["demo", "attached", "--parent", &parent, "--"]).arg(program);
    command.process_group(0).stdin(Stdio::null());
    for (name, _) in
        std::env::vars_os().filter(|(name, _)| name.as_encoded_bytes().starts_with(b"ELASTICKV_"))
    {
        command.env_remove(name);
    }
    // Ignore the operator's default context, which refers to another cluster.
    command.env(CONTEXT_VARIABLE, NO_CONTEXT);
    Ok(command)
}

/// `demo attached`. Returns only if the program cannot be executed.
pub fn run(args: &AttachedArgs) -> CliError {
    let Some((program, arguments)) = args.line.split_first() else {
        return CliError::new(Code::Usage, "no program given");
    };
    let error = match process::end_with_parent(args.parent) {
        Ok(()) => Command::new(program).args(arguments).exec(),
        Err(error) => error,
    };
    CliError::new(Code::Unexpected, error.to_string())
}
