//! `backup verify`

use elastickv_repository::{Backup, DataObject, Moment};
use tokio::time::Instant;

use super::BackupTarget;
use super::args::VerifyArgs;
use super::recovery_key::BackupOpener;
use super::reports::{BackupView, VerifiedBackup, VerifyReport};
use crate::args::credentials::quoted;
use crate::client::Session;
use crate::error::{CliError, Code};
use crate::output::amounts::Decimal;
use crate::report::CommandOutput;
use crate::runner::CommandResult;
use crate::runner::offline::{progress_text, rate_limiter};

pub(crate) async fn run(session: &Session, args: &VerifyArgs) -> CommandResult<VerifyReport> {
    let target = BackupTarget::parse(&args.target)?;
    let opener = BackupOpener::new(&args.keks, &args.recovery)?;
    let repository = target.open()?;
    session.progress().say(format!("reading {target}"));
    // This fails with the right message if there is nothing to verify.
    repository.choose(args.id.as_deref(), Moment::Newest).await?;
    let mut backups = Vec::new();
    let mut failures = Vec::new();
    for listed in repository.list().await? {
        if listed.is_fragment || args.id.as_ref().is_some_and(|id| *id != listed.id) {
            continue;
        }
        let view = BackupView::listed(&target.to_string(), &listed);
        let verified = async {
            let description = listed.description?;
            if description.summary().is_some() {
                if matches!(opener, BackupOpener::Kek(Some(_))) && description.header.key.is_none() {
                    let text = format!(
                        "backup {} is not encrypted, so the KEK cannot show that it is authentic",
                        view.id
                    );
                    let hint = "to check only that it is intact, leave out --kek; --id selects one backup";
                    return Err(CliError::new(Code::BackupNotEncrypted, text).hint(hint));
                }
                session.learn_cluster(description.header.cluster_id.to_string());
                let backup = opener.open(repository.clone(), description).await?;
                backups.push(verify(session, args, &backup, view).await?);
            }
            Ok::<_, CliError>(())
        };
        // A damaged backup must not hide the intact ones.
        failures.extend(verified.await.err().map(|error| (listed.id, error)));
    }
    let used_recovery_key = matches!(opener, BackupOpener::Recovery(_));
    match summarize(failures).map(|error| error.fill("TARGET", quoted(&target.to_string()))) {
        Some(error) if backups.is_empty() => Err(error),
        problem => Ok(CommandOutput::read(VerifyReport { used_recovery_key, backups }).with_problem(problem)),
    }
}

/// The first error, with the ids of the other backups that have failed.
fn summarize(failures: Vec<(String, CliError)>) -> Option<CliError> {
    let mut failures = failures.into_iter();
    let (_, first) = failures.next()?;
    let others = Vec::from_iter(failures.map(|(id, _)| id));
    if others.is_empty() {
        return Some(first);
    }
    Some(first.state(format!("these backups have failed too: {}", others.join(", "))))
}

async fn verify(
    session: &Session,
    args: &VerifyArgs,
    backup: &Backup,
    view: BackupView,
) -> Result<VerifiedBackup, CliError> {
    let contents = backup.contents(Moment::Newest).await?;
    let total = contents.objects().map(DataObject::bytes).sum();
    let activity = format!("verifying {}", view.id);
    let mut limiter = rate_limiter(args.rate);
    let mut done = 0;
    let began = Instant::now();
    let pace = |bytes| {
        done += bytes;
        session.progress().say(progress_text(&activity, (done, total), began.elapsed()));
        tokio::time::sleep(limiter.delay_for(bytes))
    };
    let rows = Decimal(backup.verify(&contents, pace).await?);
    Ok(VerifiedBackup { backup: view, objects: Decimal(contents.objects().count() as u64), rows })
}
