//! `kms …`

pub mod args;
pub(crate) mod check;
pub mod reports;

use std::io::ErrorKind;

use elastickv_kek::{Kek, KekError, KekUri, file};
use elastickv_sys::random::SystemRandom;

use self::args::{GenerateArgs, KekPolicyArgs, KmsCommand};
use self::reports::{KekMadeReport, KekPolicyReport, KekSchemesReport};
use crate::client::Session;
use crate::error::{CliError, Code, ExitStatus};
use crate::local_files;
use crate::report::CommandOutput;
use crate::runner::{CommandResult, CommandRunner, file_error};

pub(crate) async fn run(runner: CommandRunner<'_>, command: &KmsCommand) -> ExitStatus {
    match command {
        KmsCommand::Generate(args) => runner.show(async { generate(runner.session, args) }).await,
        KmsCommand::Check(args) => {
            let again = |error: CliError| match error.code() {
                Code::KekUnusable => {
                    error.hint("fix the problem shown in the message, then run the command again")
                }
                _ => error,
            };
            runner.show(async { check::run(runner.session, args).await.map_err(again) }).await
        }
        KmsCommand::Policy(args) => runner.show(async { policy(args) }).await,
        KmsCommand::ListSchemes => {
            runner.show(async { Ok(CommandOutput::read(KekSchemesReport::default())) }).await
        }
    }
}

fn policy(args: &KekPolicyArgs) -> CommandResult<KekPolicyReport> {
    let KekUri::Kms(uri) = args.uri.parse::<KekUri>()? else {
        let text = "only a key in a KMS has a policy";
        return Err(CliError::new(Code::Usage, text).hint("{cli} kms list-schemes"));
    };
    Ok(CommandOutput::read(KekPolicyReport { uri: uri.to_string(), policy: uri.policy() }))
}

fn generate(session: &Session, args: &GenerateArgs) -> CommandResult<KekMadeReport> {
    let path =
        std::path::absolute(&args.file).map_err(|error| CliError::new(Code::LocalFile, error.to_string()))?;
    if local_files::exists(&path) {
        return Err(CliError::new(Code::KekFileExists, format!("{} already exists", path.display())));
    }
    local_files::check_creatable(&path).map_err(file_error(path.display()))?;
    session.preview([format!("a new KEK is written to {}", path.display())])?;
    let random = SystemRandom::shared();
    file::generate(&path, &*random).map_err(|error| match error {
        KekError::Io { kind: ErrorKind::AlreadyExists, .. } => {
            CliError::new(Code::KekFileExists, error.to_string())
        }
        KekError::Io { .. } => CliError::new(Code::LocalFile, error.to_string()),
        other => other.into(),
    })?;
    // Read the file like a server does, to detect problems now.
    let uri = KekUri::File(path.clone());
    let version = Kek::open(&uri, random)?.label().version;
    let report = KekMadeReport { file: path.display().to_string(), uri: uri.to_string(), version };
    Ok(CommandOutput::changed(report, true))
}
