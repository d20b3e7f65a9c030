//! Findings about operations, jobs and backups.

use std::time::Duration;

use elastickv_proto::v1;

use super::{Finding, Severity};
use crate::backup::reports::{BackupState, BackupsReport};
use crate::encryption::reports::{GoalView, JobState, OperationView};
use crate::error::{Code, Warning};
use crate::output::amounts::{duration_text, unix_ms};

/// Operations and jobs that take longer than this are reported. Most operations take seconds, or minutes if a member
/// has to catch up.
const SLOW_AFTER: Duration = Duration::from_mins(5);

fn age(now_ms: u64, since_ms: u64) -> Duration {
    Duration::from_millis(now_ms.saturating_sub(since_ms))
}

pub fn of_operation(running: &OperationView, now_ms: u64) -> Option<Finding> {
    let taken = age(now_ms, unix_ms(running.since.as_deref()?)?);
    if taken < SLOW_AFTER {
        return None;
    }
    let waits: Vec<&str> = running.waiting.iter().map(|waiting| waiting.message.as_str()).collect();
    let waits = if waits.is_empty() { String::new() } else { format!("; waiting: {}", waits.join("; ")) };
    let text = format!("{} has been running for {}{waits}", running.kind, duration_text(taken));
    let show = format!("{{cli}} encryption history --id {}", running.operation_id);
    Some(Finding::new(Code::OperationStands, running.kind.to_string(), text).with_try(show))
}

/// The command of a goal may have ended, so no operator may know that it waits.
pub fn of_goal(goal: &GoalView, now_ms: u64) -> Option<Finding> {
    let is_paused = goal.state == JobState::Paused;
    let is_slow = goal.obstacle.is_some() && age(now_ms, unix_ms(&goal.requested_at)?) >= SLOW_AFTER;
    if !(is_paused || is_slow || goal.needs_operator) {
        return None;
    }
    let text = format!("the goal ({}) is not reached: {}", goal.includes.join(", "), goal.activity());
    let next = if is_paused { "{cli} encryption goal resume" } else { "{cli} encryption goal status" };
    Some(Finding::new(Code::JobStands, "goal", text).with_try(next))
}

pub fn of_job(job: &v1::Job, now_ms: u64) -> Vec<Finding> {
    match job.state() {
        v1::JobState::Running => job.members.iter().flat_map(|member| of_member(member, now_ms)).collect(),
        v1::JobState::Paused => {
            let text = "the rewrite is paused, so old values stay as they are";
            let resume = "{cli} encryption rewrite resume";
            let means = "no progress is lost; the rewrite continues only when you resume it";
            let finding = Finding::new(Code::JobStands, "rewrite", text).with_severity(Severity::Note);
            vec![finding.with_means(means).with_try(resume)]
        }
        v1::JobState::Finished if !job.log_encrypted => {
            let text = "old values are encrypted, but the log contained plaintext during the rewrite";
            vec![Finding::new(Code::LogStillClear, "rewrite", text)]
        }
        v1::JobState::Finished => job.members.iter().filter_map(undecryptable_rows).collect(),
        v1::JobState::Cancelled | v1::JobState::Unspecified => Vec::new(),
    }
}

fn of_member(member: &v1::JobMember, now_ms: u64) -> Vec<Finding> {
    let waiting = member.part.as_ref().and_then(|part| part.waiting.as_ref());
    let stalled = waiting.filter(|waiting| age(now_ms, waiting.since_ms) > SLOW_AFTER).map(|waiting| {
        let (name, since) = (&member.name, duration_text(age(now_ms, waiting.since_ms)));
        let text = format!("the rewrite on {name} has been waiting for {since}: {}", waiting.message);
        Finding::new(Code::JobStands, name, text)
    });
    stalled.into_iter().chain(undecryptable_rows(member)).collect()
}

fn undecryptable_rows(member: &v1::JobMember) -> Option<Finding> {
    let rows = member.part.as_ref()?.undecryptable_rows;
    let text = format!("{rows} values of {} cannot be decrypted", member.name);
    (rows > 0).then(|| Finding::new(Code::RowsUndecryptable, &member.name, text))
}

pub fn of_backups(report: &BackupsReport) -> Vec<Finding> {
    let Some(cluster) = &report.cluster else { return Vec::new() };
    let is_damaged = report.backups.iter().any(|backup| backup.state == BackupState::Damaged);
    let severity = if cluster.hold_expired || is_damaged { Severity::Fault } else { Severity::Warning };
    let found =
        report.warnings().into_iter().map(|warning| of_backup_warning(&warning).with_severity(severity));
    let restoring =
        cluster.restoring.then(|| Finding::new(Code::RestoreGoesOn, "backups", "a restore is running"));
    let recovering = cluster.recovering.then(|| {
        Finding::new(Code::RangesUnavailable, "backups", "a recovery has not ended")
            .with_severity(Severity::Fault)
            .with_means("ranges that may lack writes are unavailable, and the scheduled backups wait")
            .with_try("{cli} cluster recover --dry-run   # then run it without --dry-run")
    });
    found.chain(restoring).chain(recovering).collect()
}

fn of_backup_warning(warning: &Warning) -> Finding {
    let finding = Finding::of(warning);
    match (finding.code, finding.subject.as_str()) {
        (Code::BackupUnverified, "backups") => {
            finding.with_try("check the target, or raise the --verify-rate of `backup schedule`")
        }
        (Code::BackupUnverified, id) => {
            let advice = finding.r#try.replace("delete ID", &format!("delete {id}"));
            finding.with_try(advice)
        }
        _ => finding,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn job(state: v1::JobState, part: v1::JobPart) -> v1::Job {
        let member = v1::JobMember { name: "n2".into(), part: Some(part), ..Default::default() };
        v1::Job { state: state.into(), members: vec![member], log_encrypted: true, ..Default::default() }
    }

    fn waiting(since_ms: u64) -> v1::JobPart {
        let waiting = v1::Waiting { message: "no free disk space".into(), since_ms, ..Default::default() };
        v1::JobPart { waiting: Some(waiting), ..Default::default() }
    }

    #[test]
    fn reports_jobs_that_have_waited_for_a_long_time() {
        let found = |part| of_job(&job(v1::JobState::Running, part), 10_000_000);
        assert!(found(waiting(9_800_000)).is_empty());
        let [stalled]: [Finding; 1] = found(waiting(1)).try_into().unwrap();
        assert_eq!((stalled.code, stalled.subject.as_str()), (Code::JobStands, "n2"));
        assert!(stalled.message.ends_with("waiting for 2h: no free disk space"), "{}", stalled.message);
    }

    #[test]
    fn reports_unreadable_values_during_and_after_a_job() {
        let part = v1::JobPart { undecryptable_rows: 3, done: true, ..Default::default() };
        for state in [v1::JobState::Running, v1::JobState::Finished] {
            assert_eq!(of_job(&job(state, part.clone()), 0).len(), 1);
        }
        assert_eq!(of_job(&job(v1::JobState::Paused, part), 0)[0].severity, Severity::Note);
    }
}
