//! `certs …`

pub mod args;
pub(crate) mod issue;
mod renew;
mod renewer;
pub mod reports;

use std::path::{Path, PathBuf};

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use elastickv_sys::clock::SystemClock;
use elastickv_sys::private_files::{self, OthersAccess};
use elastickv_sys::random::SystemRandom;
use sha2::{Digest, Sha256};

use self::args::{CertsCommand, TokenArgs};
use self::reports::{Credential, CredentialReport};
use crate::args::ConsentArgs;
use crate::error::{CliError, Code, ExitStatus};
use crate::local_files;
use crate::report::CommandOutput;
use crate::runner::{CommandRunner, file_error};

pub(crate) async fn run(runner: CommandRunner<'_>, command: &CertsCommand) -> ExitStatus {
    let now_ms = SystemClock::shared().unix_ms();
    let created = async |what: &str, dir: &Path, create: &dyn Fn() -> Result<CredentialReport, CliError>| {
        let work = async {
            runner.session.describe_effects([format!("a new {what} is written to {}", dir.display())]);
            Ok(CommandOutput::changed(create()?, true))
        };
        runner.show(work).await
    };
    match command {
        CertsCommand::Renew(args) => runner.show(renew::run(runner, args)).await,
        CertsCommand::Ca(args) => created("CA", &args.dir, &|| issue::authority(args, now_ms)).await,
        CertsCommand::Node(args) => {
            created("certificate", &args.dir, &|| issue::node(args, (&args.dir, args.name.as_str()), now_ms))
                .await
        }
        CertsCommand::Client(args) => {
            created("certificate", &args.dir, &|| issue::client(args, now_ms)).await
        }
        CertsCommand::Token(args) => created("token", &args.dir, &|| token(args)).await,
        CertsCommand::AccessKey(args) => created("access key", &args.dir, &|| access_key(args)).await,
    }
}

/// Creates the files. If any of them already exists, or in a dry run, no file is created.
fn make_files(
    consent: ConsentArgs,
    dir: &Path,
    files: &[(String, String, OthersAccess)],
) -> Result<Vec<String>, CliError> {
    private_files::check_writable_directory(dir).map_err(file_error(dir.display()))?;
    let paths: Vec<PathBuf> = files.iter().map(|(name, ..)| dir.join(name)).collect();
    if let Some(existing) = paths.iter().find(|path| local_files::exists(path)) {
        let text = format!("{} already exists", existing.display());
        return Err(CliError::new(Code::CredentialExists, text));
    }
    if consent.dry_run {
        return Ok(Vec::new());
    }
    local_files::create_directory(dir).map_err(file_error(dir.display()))?;
    for (path, (_, content, others)) in paths.iter().zip(files) {
        private_files::create_for(path, *others, content.as_bytes()).map_err(file_error(path.display()))?;
    }
    Ok(paths.iter().map(|path| path.display().to_string()).collect())
}

/// Checks that a name can be used as a file name and in the access file.
fn check_name(name: &str) -> Result<(), CliError> {
    let plain = |letter: char| letter.is_ascii_alphanumeric() || matches!(letter, '_' | '-' | '@' | '.');
    let begins = name.starts_with(|letter: char| letter.is_ascii_alphanumeric());
    if begins && name.len() <= 64 && name.chars().all(plain) {
        return Ok(());
    }
    let rule = "use up to 64 letters, digits and . _ - @, a letter or digit first";
    let text = format!("{name:?} is not a valid name: {rule}");
    Err(CliError::new(Code::BadName, text).hint("elastickv-admin certs --help"))
}

fn report(kind: Credential, name: &str, files: Vec<String>) -> CredentialReport {
    let name = name.to_owned();
    CredentialReport { kind, name, files, valid_until: None, access_list: None, access_entry: None }
}

/// Writes 32 random bytes to a file, as text. Returns the text and the file.
fn write_secret(args: &TokenArgs, extension: &str) -> Result<(String, Vec<String>), CliError> {
    check_name(&args.name)?;
    let mut bytes = [0; 32];
    SystemRandom::shared().fill(&mut bytes);
    let secret = URL_SAFE_NO_PAD.encode(bytes);
    let file = (format!("{}.{extension}", args.name), format!("{secret}\n"), OthersAccess::Nothing);
    Ok((secret, make_files(args.consent, &args.dir, &[file])?))
}

fn access_key(args: &TokenArgs) -> Result<CredentialReport, CliError> {
    let (name, (_, files)) = (&args.name, write_secret(args, "secret")?);
    let access_entry = Some(format!("- name: {name}\n  secret_file: {name}.secret\n  roles: [read]"));
    let access_list = Some("access_keys");
    Ok(CredentialReport { access_list, access_entry, ..report(Credential::AccessKey, name, files) })
}

fn token(args: &TokenArgs) -> Result<CredentialReport, CliError> {
    let (token, files) = write_secret(args, "token")?;
    let hash = hex::encode(Sha256::digest(token.as_bytes()));
    let access_entry = Some(format!("- name: {}\n  sha256: \"{hash}\"\n  roles: [read]", args.name));
    let access_list = Some("tokens");
    Ok(CredentialReport { access_list, access_entry, ..report(Credential::Token, &args.name, files) })
}
