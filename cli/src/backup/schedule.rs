//! `backup schedule`

use std::num::NonZeroU64;
use std::time::Duration;

use elastickv_proto::v1;
use elastickv_repository::MAX_KEPT_BACKUPS;
use elastickv_types::{Timestamp, millis};

use super::args::ScheduleArgs;
use super::reports::BackupsReport;
use super::{BackupTarget, known, list};
use crate::client::{CallPlan, Session, TimeLimit, backup_rpc};
use crate::error::{CliError, Code};
use crate::output::amounts::{Millis, counted, utc};
use crate::report::CommandOutput;
use crate::runner::CommandResult;
use crate::runner::confirm::{IrreversibleStep, confirm};
use crate::runner::leader::{find_leader, leader_target};
use crate::ui::Ui;

const HOUR_MS: u64 = 3_600_000;
pub(crate) const DEFAULT_SCHEDULE: v1::BackupSchedule = v1::BackupSchedule {
    url: String::new(),
    every_ms: 15_000,
    full_every_ms: 24 * HOUR_MS,
    keep_ms: 7 * 24 * HOUR_MS,
    max_hold_ms: 4 * HOUR_MS,
    verify_rate: 0,
};

pub(crate) async fn run(session: &Session, ui: &Ui, args: &ScheduleArgs) -> CommandResult<BackupsReport> {
    let url = args.target.as_deref().map(BackupTarget::parse).transpose()?.map(|target| target.to_string());
    let expected = args.expect.expect_cluster.as_deref();
    let survey = find_leader(session, expected).await?;
    let mut request =
        v1::ScheduleBackupsRequest { schedule: None, not_needed: args.not_needed, needed: false };
    // `--off` must also work if the cluster cannot decode its schedule.
    if args.off {
        let declined = args.not_needed.then_some("doctor no longer warns that the cluster has no backups");
        session.describe_effects(
            ["the cluster stops creating and deleting backups"].into_iter().chain(declined),
        );
    } else {
        let known = known(session, &survey).await?;
        let schedule = request.schedule.insert(changed(&known, url, args)?);
        check_number_of_copies(schedule)?;
        let consequences = losses(&known, schedule, session.cluster_unix_ms());
        let [every, full, keep] = [schedule.every_ms, schedule.full_every_ms, schedule.keep_ms].map(Millis);
        let plan = format!(
            "{} gets an increment every {every} and a full copy every {full}, kept for {keep}",
            schedule.url
        );
        session.describe_effects([&plan].into_iter().chain(&consequences));
        if !consequences.is_empty() {
            let cluster_name = &survey.cluster_name;
            let step = IrreversibleStep { consequences, cluster_name, expected, command: None };
            confirm(session, ui, &step).await?;
        }
    }
    session.progress().say("the nodes are testing the target");
    session.set_unknown_outcome_hint("run the same command again");
    let plan = CallPlan { time_limit: TimeLimit::Work, ..CallPlan::idempotent_write(leader_target(&survey)) };
    let response = session.call(plan, &request, backup_rpc::schedule_backups).await?.message;
    let report = list::report(session, &response.backups.unwrap_or_default());
    Ok(CommandOutput::changed(report, response.changed))
}

fn last_schedule(known: &v1::KnownBackups) -> v1::BackupSchedule {
    known.schedule.clone().or(known.stopped_schedule.clone()).unwrap_or(DEFAULT_SCHEDULE)
}

fn changed(
    known: &v1::KnownBackups,
    url: Option<String>,
    args: &ScheduleArgs,
) -> Result<v1::BackupSchedule, CliError> {
    let before = last_schedule(known);
    if before.url.is_empty() && url.is_none() {
        return Err(CliError::new(Code::Usage, "the cluster has no schedule yet, so a URL is required")
            .hint("{cli} backup schedule s3://BUCKET/PREFIX"));
    }
    let or = |given: Option<Duration>, unchanged| given.map_or(unchanged, millis);
    Ok(v1::BackupSchedule {
        url: url.unwrap_or(before.url),
        every_ms: or(args.every, before.every_ms),
        full_every_ms: or(args.full_every, before.full_every_ms),
        keep_ms: or(args.keep, before.keep_ms),
        max_hold_ms: or(args.max_gc_hold, before.max_hold_ms),
        verify_rate: args.verify_rate.map_or(before.verify_rate, NonZeroU64::get),
    })
}

fn check_number_of_copies(schedule: &v1::BackupSchedule) -> Result<(), CliError> {
    let shortest_ms = schedule.keep_ms.div_ceil(MAX_KEPT_BACKUPS.into());
    if schedule.full_every_ms >= shortest_ms {
        return Ok(());
    }
    let [keep, full] = [schedule.keep_ms, schedule.full_every_ms].map(Millis);
    let text = format!(
        "a full copy every {full}, kept for {keep}, exceeds the limit of {MAX_KEPT_BACKUPS} full copies"
    );
    let hint = format!("use --full-every {}h or more, or a shorter --keep", shortest_ms.div_ceil(HOUR_MS));
    Err(CliError::new(Code::BadTarget, text).hint(hint))
}

/// The text of the confirmation prompt. Empty unless the new schedule deletes backups earlier than the old one.
fn losses(known: &v1::KnownBackups, new: &v1::BackupSchedule, now_ms: u64) -> Vec<String> {
    let kept_ms = last_schedule(known).keep_ms;
    let is_shorter = new.keep_ms < kept_ms && affected(known, new).next().is_some();
    let shorter = format!("backups are kept for {} instead of {}", Millis(new.keep_ms), Millis(kept_ms));
    is_shorter.then_some(shorter).into_iter().chain(deletions(known, new, now_ms)).collect()
}

fn affected<'a>(
    known: &'a v1::KnownBackups,
    new: &'a v1::BackupSchedule,
) -> impl Iterator<Item = &'a v1::KnownBackup> {
    known.backups.iter().filter(|it| it.scheduled && it.target == new.url)
}

/// Describes the existing backups that only the new schedule deletes.
pub(crate) fn deletions(known: &v1::KnownBackups, new: &v1::BackupSchedule, now_ms: u64) -> Option<String> {
    let is_shorter = new.keep_ms < last_schedule(known).keep_ms;
    let oldest_ms = now_ms.saturating_sub(new.keep_ms);
    let expired = affected(known, new)
        .filter(|it| {
            (is_shorter || !it.managed || known.retention_paused)
                && Timestamp::from_u64(it.until).unix_ms() < oldest_ms
        })
        .count();
    let backups = counted(expired as u64, "backup");
    (expired > 0).then(|| {
        format!(
            "the cluster deletes {backups} from before {}, once it has verified a newer one",
            utc(oldest_ms)
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_retention_names_the_interval_that_it_needs() {
        let for_a_year = |hours| {
            let full_every_ms = hours * HOUR_MS;
            check_number_of_copies(&v1::BackupSchedule {
                keep_ms: 365 * 24 * HOUR_MS,
                full_every_ms,
                ..DEFAULT_SCHEDULE
            })
        };
        assert!(for_a_year(24).unwrap_err().hint_text("").contains("--full-every 44h"));
        assert!(for_a_year(43).is_err() && for_a_year(44).is_ok());
    }
}
