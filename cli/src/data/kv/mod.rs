//! `kv …`

pub mod args;
mod commit;
mod delete;
mod delete_range;
mod exchange;
mod export;
mod get;
mod history;
mod import;
mod lock;
mod put;
mod range;
pub mod reports;
mod scan;
mod txn;
mod unavailable;
mod watch;

use std::fmt::Display;
use std::io;
use std::path::Path;

use elastickv_proto::ReadConsistency;

use self::args::{KeyArgs, KvCommand, ReadArgs};
use crate::client::CallTarget;
use crate::error::{CliError, Code, ExitStatus};
use crate::local_files;
use crate::output::notation::{Notation, typed_bytes};
use crate::runner::CommandRunner;

pub(crate) async fn run(runner: CommandRunner<'_>, command: &KvCommand) -> ExitStatus {
    match command {
        KvCommand::Get(args) => runner.show(get::run(runner, args)).await,
        KvCommand::Put(args) => runner.show(put::run(runner.session, args)).await,
        KvCommand::Delete(args) => runner.show(delete::run(runner.session, args)).await,
        KvCommand::List(args) => runner.show(scan::run(runner, args)).await,
        KvCommand::Show(args) => runner.show(history::run(runner.session, args)).await,
        KvCommand::Txn(args) => runner.show(txn::run(runner.session, args)).await,
        KvCommand::Watch(args) => watch::run(runner, args).await,
        KvCommand::Lock(args) => lock::run(runner, args).await,
        KvCommand::Export(args) => runner.show(export::run(runner, args)).await,
        KvCommand::Import(args) => runner.show(import::run(runner.session, args)).await,
        KvCommand::DeleteRange(args) => runner.show(delete_range::run(runner, args)).await,
    }
}

/// Reads the key of a command from its argument or from a file.
fn key(args: &KeyArgs, notation: Notation) -> Result<Vec<u8>, CliError> {
    match (&args.key, &args.key_file) {
        (_, Some(path)) => from_file(path),
        (Some(typed), None) => typed_bytes(typed, notation, "key"),
        (None, None) => Err(CliError::new(Code::Usage, "no key given")),
    }
}

fn from_file(path: &Path) -> Result<Vec<u8>, CliError> {
    local_files::read_input(path).map_err(input_error(path.display()))
}

/// Converts an I/O error on a file that the operator gave as input.
fn input_error(what: impl Display) -> impl Fn(io::Error) -> CliError {
    move |error| CliError::new(Code::BadInput, format!("{what}: {error}"))
}

fn target(read: &ReadArgs) -> CallTarget {
    if read.stale { CallTarget::Endpoints } else { CallTarget::Anyone }
}

fn consistency(read: &ReadArgs) -> i32 {
    let consistency = if read.stale { ReadConsistency::Stale } else { ReadConsistency::Linearizable };
    consistency.into()
}
