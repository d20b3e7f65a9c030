//! `encryption scan`

pub mod args;
pub mod reports;

use elastickv_offline::DataDirError;
use elastickv_offline::leak::{Canaries, CanarySearch, LeakError, MAX_CANARY_FILE_BYTES};

use self::args::LeakArgs;
use self::reports::LeakReport;
use crate::client::Session;
use crate::error::{CliError, Code, Warning};
use crate::local_files;
use crate::report::CommandOutput;
use crate::runner::offline::{open_kek, rate_limiter, unwrap_file_keys, with_progress};
use crate::runner::{CommandResult, file_error};

pub(crate) async fn run(session: &Session, args: &LeakArgs) -> CommandResult<LeakReport> {
    let file = args.canary_file.display();
    let text =
        local_files::read_at_most(&args.canary_file, MAX_CANARY_FILE_BYTES).map_err(file_error(&file))?;
    let invalid = |error| CliError::new(Code::BadCanaries, format!("{file}: {error}"));
    let mut search = CanarySearch::new(&Canaries::parse(&text).map_err(invalid)?)?;
    if let Some(kek) = open_kek(&args.keks)? {
        for dir in CanarySearch::encrypted_dirs(&args.data_dir)? {
            let files = dir.unlock(&unwrap_file_keys(&kek, &dir).await?);
            let text =
                format!("cannot decrypt the files in {}: the node has lost its keys", dir.path.display());
            search.look_inside(&dir.path, files.ok_or_else(|| CliError::new(Code::SidecarMissing, text))?);
        }
    }
    let (dir, limit) = (args.data_dir.clone(), rate_limiter(args.rate));
    let found = with_progress(session, "searching", move |done| search.below(&dir, limit, done)).await??;
    if found.files == 0 {
        let text = format!("{} contains no files, so nothing was searched", args.data_dir.display());
        return Err(CliError::new(Code::NoDataDir, text));
    }
    for path in &found.skipped {
        let text = format!("{} is not a regular file, so it was skipped", path.display());
        session.warn(Warning::new(Code::NotAFile, text));
    }
    for path in &found.closed {
        let text = format!("{} was not searched, because only root can read it", path.display());
        session.warn(Warning::new(Code::NotLookedAt, text));
    }
    let report = LeakReport::of(&args.data_dir, &found);
    let problem = (found.hits > 0).then(|| {
        let text = format!("{} of {} canaries were found", found.canaries.len(), found.sought);
        CliError::new(Code::LeakFound, text)
    });
    Ok(CommandOutput::read(report).with_problem(problem))
}

impl From<LeakError> for CliError {
    fn from(error: LeakError) -> Self {
        let code = match error {
            LeakError::Lock(error) => return DataDirError::Lock(error).into(),
            LeakError::Canaries(_) | LeakError::TooMany(_) => Code::BadCanaries,
            LeakError::Read { .. } => Code::LocalFile,
        };
        CliError::new(code, error.to_string())
    }
}
