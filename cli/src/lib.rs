//! The command-line tool `elastickv-admin`.
//!
//! Each command group, such as `backup`, has one folder. It contains the arguments (`args`), the commands, and their
//! results (`reports`).
//!
//! `command_list` parses the command line, and `invocation` adds settings from the environment and the context file.
//! `dispatch` passes the command to its group. The command calls the cluster through `client`, and returns a report to
//! the `runner`. `output` formats the report or the error, and `ui` prints the result.
//!
//! Arguments and reports do no I/O. Only `ui` prints. Only `error` defines the numbers of error codes and exit statuses.
//!
//! # Layers
//!
//! A module may import only the modules that follow it in this list, in its own layer or in a lower one.
//! The test `imports_point_downwards` reads the list.
//!
//! 1. The whole program: `dispatch`, `completion`, `man_pages`, `usage_error`, `invocation`, `schema`, `command_list`.
//! 2. Commands that combine several groups: `console`, `support_bundle`, `doctor`.
//! 3. The command groups: `encryption`, `cluster`, `backup`, `audit`, `setup`, `demo`, `data`, `sharing`, `users`,
//!    `kms`, `certs`, `context`, `tools`.
//! 4. What the groups share: `settings_file`, `runner`, `ui`, `report`, `client`, `progress`, `args`, `local_files`,
//!    `output`, `error`.

pub mod args;
pub mod audit;
pub mod backup;
pub mod certs;
pub mod client;
pub mod cluster;
pub mod command_list;
pub mod completion;
pub mod console;
pub mod context;
pub mod data;
pub mod demo;
mod dispatch;
pub mod doctor;
pub mod encryption;
pub mod error;
pub mod invocation;
pub mod kms;
mod local_files;
pub mod man_pages;
pub mod output;
pub mod progress;
pub mod report;
mod runner;
pub mod schema;
pub mod settings_file;
pub mod setup;
pub mod sharing;
pub mod support_bundle;
pub mod tools;
pub mod ui;
pub mod usage_error;
pub mod users;

use std::ffi::OsString;

use elastickv_sys::process;

use client::contexts::Environment;
use command_list::Cli;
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
    let exit = runtime.block_on(dispatch::run(&cli, &settings, &session, &ui));
    // After an interrupted prompt, a thread may still be reading from the terminal. Do not wait for that thread.
    runtime.shutdown_background();
    exit
}
