//! The command-line tool `elastickv-admin`.
//!
//! `args` parses the command line, and `invocation` adds settings from the environment and the context file. A module
//! in `commands` calls the cluster through `client`, and returns a report type from `model`. `output` formats the
//! report or the error, and `ui` prints the result.
//!
//! `args` does no I/O. `client` does not depend on any command. Only `ui` prints. Only `error` defines the numbers of
//! error codes and exit statuses.
//!
//! Each module may depend only on the modules after it in this list: `commands`, `completion`, `ui`, `model`, `client`,
//! `contexts`, `args`, `output`, `error`.

pub mod amounts;
pub mod args;
pub mod client;
pub mod commands;
pub mod completion;
pub mod contexts;
pub mod error;
pub mod generated;
pub mod invocation;
mod local_files;
pub mod model;
pub mod notation;
pub mod output;
pub mod progress;
mod roff;
mod run;
pub mod schema;
pub mod ui;
pub mod usage_error;

use std::ffi::OsString;

use elastickv_sys::process;

use args::Cli;
use contexts::Environment;
use error::{CliError, Code, ExitStatus};
use ui::Ui;

pub fn main(line: Vec<OsString>) -> ExitStatus {
    if let Some(exit) = completion::answer(&line) {
        return exit;
    }
    let cli = match Cli::of_line(&line) {
        Ok(cli) => cli,
        Err(error) => return usage_error::show(&line, &error),
    };
    if !cli.command.writes_public_files() {
        process::create_private_files();
    }
    let ui = Ui::new(&cli.global);
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => {
            ui.error(&CliError::new(Code::Unexpected, format!("cannot start the async runtime: {error}")));
            return Code::Unexpected.exit();
        }
    };
    let (settings, session) = match invocation::prepare(&cli, &Environment::of_process()) {
        Ok(prepared) => prepared,
        Err(error) => return usage_error::refuse(&ui, &cli.path, error),
    };
    let exit = runtime.block_on(commands::dispatch::run(&cli, &settings, &session, &ui));
    // After an interrupted prompt, a thread may still be reading from the terminal. Do not wait for that thread.
    runtime.shutdown_background();
    exit
}
