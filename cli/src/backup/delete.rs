//! `backup delete`

use elastickv_proto::v1;

use super::args::DeleteArgs;
use super::reports::{BackupDeleteReport, BackupView};
use super::{BackupTarget, known};
use crate::client::{CallPlan, Session, Survey, TimeLimit, backup_rpc};
use crate::error::{CliError, Code};
use crate::report::CommandOutput;
use crate::runner::CommandResult;
use crate::runner::confirm::{IrreversibleStep, confirm};
use crate::runner::leader::{find_leader, leader_target};
use crate::ui::Ui;

pub(crate) async fn run(session: &Session, ui: &Ui, args: &DeleteArgs) -> CommandResult<BackupDeleteReport> {
    let given = args.from.as_deref().map(BackupTarget::parse).transpose()?;
    let expected = args.expect.expect_cluster.as_deref();
    let survey = find_leader(session, expected).await?;
    let listed = known(session, &survey).await?;
    let unfinished = listed.unfinished.iter().map(BackupView::unfinished);
    let known = Vec::from_iter(listed.backups.iter().map(BackupView::from).chain(unfinished));
    let (backup, is_deleted_here) = find(&survey, &known, given, args).await?;
    let mut consequences = vec![if args.forget {
        format!("the cluster no longer lists, verifies or deletes backup {}, nor reports its KEK", backup.id)
    } else {
        format!("deletes backup {} in {} for good", backup.id, backup.target)
    }];
    consequences
        .extend(backup.window.iter().map(|it| format!("it has the times from {} to {}", it.from, it.until)));
    if !known
        .iter()
        .any(|other| other.id != backup.id && other.window.is_some() && other.verified_at.is_some())
    {
        consequences.push("the cluster knows no other verified backup".to_owned());
    }
    let cluster_name = &survey.cluster_name;
    confirm(session, ui, &IrreversibleStep { consequences, cluster_name, expected, command: None }).await?;

    session.progress().say("deleting");
    session.begin_step_on_all_data();
    let again = format!("{{cli}} backup delete {} --from '{}'", backup.id, backup.target);
    session.set_unknown_outcome_hint("run the same command again");
    // The cluster first checks that nothing uses the backup.
    let request = v1::DeleteBackupRequest { id: backup.id.clone(), keep_objects: args.forget };
    let plan = CallPlan { time_limit: TimeLimit::Work, ..CallPlan::idempotent_write(leader_target(&survey)) };
    session.call(plan, &request, backup_rpc::delete_backup).await?;
    if is_deleted_here {
        let deleted = BackupTarget::parse(&backup.target)?.open()?.delete(&backup.id).await;
        deleted
            .map_err(|error| CliError::from(error).state("the backup may be partly deleted").hint(again))?;
    }
    Ok(CommandOutput::changed(BackupDeleteReport { backup, objects_deleted: !args.forget }, true))
}

/// Also returns whether this command must delete the objects, because the nodes do not.
async fn find(
    survey: &Survey,
    known: &[BackupView],
    given: Option<BackupTarget>,
    args: &DeleteArgs,
) -> Result<(BackupView, bool), CliError> {
    let listed = known.iter().find(|backup| backup.id == args.id);
    let target = match (listed, given) {
        (Some(backup), Some(given)) if backup.target != given.to_string() => {
            return Err(CliError::new(
                Code::Usage,
                format!("the cluster lists this backup in {}", backup.target),
            )
            .hint("omit --from; to delete a copy elsewhere, remove its directory"));
        }
        (Some(backup), _) => BackupTarget::parse(&backup.target)?,
        (None, Some(given)) => given,
        (None, None) => {
            return Err(CliError::new(Code::Usage, "the cluster lists no backup with this id")
                .hint("{cli} backup list   # for a backup that is not listed, add --from TARGET"));
        }
    };
    if let Some(backup) = listed.filter(|_| args.forget || !target.is_local()) {
        return Ok((backup.clone(), false));
    }
    let hint = "check the id and the target; if the backup is already gone, use --forget";
    let stored = target.open().map_err(|error| error.hint(hint))?.list().await?;
    if stored
        .iter()
        .flat_map(|it| &it.description)
        .any(|it| it.header.cluster_id.to_string() != survey.cluster_id)
    {
        return Err(CliError::new(
            Code::BackupOfAnother,
            format!("{target} has the backups of another cluster"),
        ));
    }
    let missing =
        || CliError::new(Code::TargetMissing, format!("{target} has no backup with this id")).hint(hint);
    let found = stored.iter().find(|backup| backup.id == args.id).ok_or_else(missing)?;
    if let Some(error) = found.other_format() {
        return Err(error.clone().into());
    }
    Ok((BackupView::listed(&target.to_string(), found), true))
}
