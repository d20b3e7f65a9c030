//! `redis …`. The import copies the keys of a running Redis server to the Redis port of the cluster.

pub mod args;
pub(crate) mod connection;
mod copier;
mod import;
pub mod reports;
mod tracker;

use std::cell::RefCell;
use std::path::Path;

use elastickv_proto::v1::Protocol;
use elastickv_sys::private_files::{self, OthersAccess};
use elastickv_tls::Dialer;

use self::args::{RedisCommand, RedisImportArgs};
use self::connection::RedisEndpoint;
use self::copier::ImportState;
use self::import::Import;
use self::reports::RedisImportReport;
use super::entries;
use crate::client::Session;
use crate::error::{CliError, Code, ExitStatus};
use crate::report::{CommandOutput, Report};
use crate::runner::signals::run_interruptibly;
use crate::runner::{CommandResult, CommandRunner};

const MAX_PASSWORD_BYTES: u64 = 4096;

pub(crate) async fn run(runner: CommandRunner<'_>, command: &RedisCommand) -> ExitStatus {
    let session = runner.session;
    match command {
        RedisCommand::List { db, pattern, page } => {
            runner.show(entries::list(session, Protocol::Redis, db, pattern, page)).await
        }
        RedisCommand::Show { db, entry } => {
            runner.show(entries::show(session, Protocol::Redis, db, entry)).await
        }
        RedisCommand::Import(args) => import(runner, args).await,
    }
}

async fn import(runner: CommandRunner<'_>, args: &RedisImportArgs) -> ExitStatus {
    let state = RefCell::default();
    let result = run_until_stopped(runner, args, &state).await;
    runner.print(runner.finished(output(args, state.into_inner(), result)))
}

/// While the import follows changes, the first Ctrl-C lets it copy the last changes. A second Ctrl-C ends it at once.
async fn run_until_stopped(
    runner: CommandRunner<'_>,
    args: &RedisImportArgs,
    state: &RefCell<ImportState>,
) -> Result<(), CliError> {
    let mut work = Box::pin(async {
        let (source, target) = (source(runner.session, args)?, target(runner.session, args));
        Import::connect(runner, args, (&source, &target), state).await?.run().await
    });
    match runner.perform(RedisImportReport::KIND, &mut work).await {
        Err(error) if error.code() == Code::Interrupted && state.borrow().is_following => {
            state.borrow_mut().is_stopping = true;
            run_interruptibly(runner.session, runner.ui, work).await
        }
        result => result,
    }
}

fn output(
    args: &RedisImportArgs,
    state: ImportState,
    result: Result<(), CliError>,
) -> CommandResult<RedisImportReport> {
    let has_written = state.has_written;
    let report = RedisImportReport { from: args.from.to_string(), ..state.into_report() };
    let partial = |text: String| CliError::new(Code::WrittenInPart, text);
    let problem = match result {
        Err(error) if !has_written => return Err(error),
        Err(error) => Some(
            partial(format!("{}, then {}: {}", report.so_far(), error.code(), error.message()))
                .hint("run it again with --replace; keys that were deleted on the source meanwhile stay in the cluster"),
        ),
        Ok(()) if report.rejected.is_empty() => None,
        Ok(()) => Some(
            partial(format!("{} keys were not copied", report.rejected.len()))
                .state("all other keys were copied")
                .hint("copy the listed keys in smaller parts, for example with HSCAN and HSET"),
        ),
    };
    Ok(CommandOutput::changed(report, has_written).with_problem(problem))
}

fn source(session: &Session, args: &RedisImportArgs) -> Result<RedisEndpoint, CliError> {
    let dialer = args.from_tls_ca.as_deref().map(|authority| Dialer::load(authority, None, None)).transpose();
    let password = args.from_password_file.as_deref().map(read_password).transpose()?;
    Ok(RedisEndpoint {
        address: args.from.clone(),
        dialer: dialer.map_err(|error| CliError::new(Code::BadCredentials, error.to_string()))?,
        login: args.from_user.clone().map(String::into_bytes).into_iter().chain(password).collect(),
        login_hint: "check --from-user and --from-password-file, and the permissions of that user",
        time_limit: session.allowed(),
    })
}

fn target(session: &Session, args: &RedisImportArgs) -> RedisEndpoint {
    let credentials = &session.credentials().loaded;
    RedisEndpoint {
        address: args.to.clone(),
        dialer: credentials.dialer().cloned(),
        login: credentials.bearer_token().map(Vec::from).into_iter().collect(),
        login_hint: "use --tls-cert and --tls-key, or --token-file; you need the roles read and write",
        time_limit: session.allowed(),
    }
}

fn read_password(path: &Path) -> Result<Vec<u8>, CliError> {
    let mut password = private_files::read(path, OthersAccess::Nothing, MAX_PASSWORD_BYTES)
        .map_err(|error| CliError::new(Code::BadCredentials, format!("{}: {error}", path.display())))?;
    while password.pop_if(|byte| matches!(byte, b'\r' | b'\n')).is_some() {}
    Ok(password)
}
