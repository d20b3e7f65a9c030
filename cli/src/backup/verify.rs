//! `backup verify`

use elastickv_repository::{Backup, Digest, ErrorKind, Moment};
use futures_util::{StreamExt, TryStreamExt, stream};
use tokio::time::Instant;

use super::BackupTarget;
use super::args::VerifyArgs;
use super::reports::{BackupView, VerifiedBackup, VerifyReport};
use crate::client::Session;
use crate::error::{CliError, Code};
use crate::output::amounts::Decimal;
use crate::report::CommandOutput;
use crate::runner::CommandResult;
use crate::runner::offline::{open_kek, progress_text, rate_limiter};

const CONCURRENT_OBJECTS: usize = 8;

pub(crate) async fn run(session: &Session, args: &VerifyArgs) -> CommandResult<VerifyReport> {
    let target = BackupTarget::parse(&args.target)?;
    let kek = open_kek(&args.keks)?;
    let repository = target.open()?;
    session.progress().say(format!("reading {target}"));
    // This fails with the right message if there is nothing to verify.
    repository.choose(args.id.as_deref(), Moment::Newest).await?;
    let mut backups = Vec::new();
    for listed in repository.list().await? {
        if args.id.as_ref().is_some_and(|id| *id != listed.id) {
            continue;
        }
        let view = BackupView::listed(&target.to_string(), &listed);
        let description = listed.description?;
        if description.summary().is_some() {
            session.learn_cluster(description.header.cluster_id.to_string());
            let backup = Backup::open(repository.clone(), description, kek.as_ref()).await;
            backups.push(verify(session, args, &backup.map_err(kek_error)?, view).await?);
        }
    }
    Ok(CommandOutput::read(VerifyReport { backups }))
}

pub(super) fn kek_error(error: elastickv_repository::BackupError) -> CliError {
    match CliError::from(error) {
        error if error.code() == Code::KekMismatch => {
            error.hint("pass that KEK as --kek or as --kek-previous")
        }
        error => error,
    }
}

async fn verify(
    session: &Session,
    args: &VerifyArgs,
    backup: &Backup,
    view: BackupView,
) -> Result<VerifiedBackup, CliError> {
    let contents = backup.contents(Moment::Newest).await?;
    let objects = || contents.objects().filter(|(_, object)| object.name.is_some());
    let total = objects().map(|(_, object)| object.bytes).sum();
    let reads = objects().map(async |(is_full, object)| {
        let rows = backup.read_rows(object).await?;
        Ok::<_, CliError>((
            object.bytes,
            rows.len() as u64,
            if is_full { Digest::of(&rows) } else { Digest::default() },
        ))
    });
    let mut reads = stream::iter(reads).buffer_unordered(CONCURRENT_OBJECTS);
    let mut limiter = rate_limiter(args.rate);
    let (mut done, mut rows, mut digest) = (0, 0, Digest::default());
    let began = Instant::now();
    while let Some((its_bytes, its_rows, its_digest)) = reads.try_next().await? {
        done += its_bytes;
        rows += its_rows;
        digest = digest.plus(its_digest);
        session.progress().say(progress_text(
            &format!("verifying {}", view.id),
            (done, total),
            began.elapsed(),
        ));
        tokio::time::sleep(limiter.delay_for(its_bytes)).await;
    }
    if contents.manifests.first().is_some_and(|full| full.digest != digest) {
        let text = format!("the values of backup {} do not have the digest in its manifest", view.id);
        return Err(ErrorKind::BackupAltered.with(text).into());
    }
    Ok(VerifiedBackup { backup: view, objects: Decimal(objects().count() as u64), rows: Decimal(rows) })
}
