//! A rewrite job, and the progress of each member.

use elastickv_proto::v1;
use schemars::JsonSchema;
use serde::Serialize;

use super::operation_text;
use crate::error::{CliError, Code, Warning};
use crate::output::ColumnVisibility::{Always, IfRoom};
use crate::output::amounts::{Decimal, Millis, bytes_text, utc};
use crate::output::{Cell, Grid, Table, Tone, states};
use crate::progress::MemberProgressBar;
use crate::report::Report;
use crate::report::missing_answers::blockers;

states! {
    pub enum JobState { Running, Paused, Cancelled, Finished, Unknown }
}

impl JobState {
    pub fn of(state: v1::JobState) -> Self {
        match state {
            v1::JobState::Running => Self::Running,
            v1::JobState::Paused => Self::Paused,
            v1::JobState::Cancelled => Self::Cancelled,
            v1::JobState::Finished => Self::Finished,
            v1::JobState::Unspecified => Self::Unknown,
        }
    }
}

/// The steps of a member that the reports treat differently. A newer server may name other steps.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MemberActivity {
    Rows,
    Paused,
    Cancelled,
    Other,
}

impl MemberActivity {
    pub fn of(part: &v1::JobPart) -> Self {
        match part.activity.as_str() {
            "rows" => Self::Rows,
            "paused" => Self::Paused,
            "cancelled" => Self::Cancelled,
            _ => Self::Other,
        }
    }
}

#[derive(Clone, PartialEq, Debug, Serialize, JsonSchema)]
pub struct JobReport {
    pub cluster_name: String,
    /// Null if no job was ever started.
    pub job: Option<JobView>,
}

#[derive(Clone, PartialEq, Debug, Serialize, JsonSchema)]
pub struct JobView {
    pub job_id: String,
    /// "running", "paused", "cancelled", "finished" or "unknown".
    pub state: JobState,
    pub actor: String,
    pub reason: String,
    pub begun_at: String,
    pub begun_index: Decimal,
    /// The limit in bytes per second; null if there is none.
    pub rate: Option<Decimal>,
    /// True if no member's log contained plaintext user data when the job finished.
    pub log_encrypted: bool,
    pub members: Vec<JobMemberView>,
}

#[derive(Clone, PartialEq, Debug, Serialize, JsonSchema)]
pub struct JobMemberView {
    pub member: String,
    /// The member's current step, such as "counting", "rows" or "locks"; "silent" if the member did not answer.
    pub activity: String,
    pub done: bool,
    pub log_encrypted: bool,
    pub rows: Decimal,
    pub total_rows: Decimal,
    pub bytes: Decimal,
    pub total_bytes: Decimal,
    /// The percentage of bytes processed; null while the bytes are still being counted.
    pub per_cent: Option<u64>,
    /// The current speed in bytes per second.
    pub speed: Decimal,
    pub eta_ms: Option<Millis>,
    pub undecryptable_rows: Decimal,
    pub waiting_for: Option<String>,
}

impl From<&v1::Job> for JobView {
    fn from(job: &v1::Job) -> Self {
        let members = job.members.iter().map(JobMemberView::from).map(|member| match job.state() {
            v1::JobState::Running => member,
            // The last reported speed is meaningless while the job is not running.
            _ => JobMemberView { speed: Decimal(0), eta_ms: None, ..member },
        });
        Self {
            job_id: operation_text(&job.job_id),
            state: JobState::of(job.state()),
            actor: job.actor.clone(),
            reason: job.reason.clone(),
            begun_at: utc(job.begun_ms),
            begun_index: Decimal(job.begun_index),
            rate: (job.rate > 0).then_some(Decimal(job.rate)),
            log_encrypted: job.log_encrypted,
            members: members.collect(),
        }
    }
}

impl From<&v1::JobMember> for JobMemberView {
    fn from(member: &v1::JobMember) -> Self {
        let part = member.part.clone().unwrap_or_default();
        let silent = !member.silence.is_empty();
        let activity = match part.activity.as_str() {
            _ if silent => "silent".to_owned(),
            "" => "starting".to_owned(),
            activity => activity.to_owned(),
        };
        let counted = part.total_rows > 0 || part.done;
        let share = (part.bytes.min(part.total_bytes) * 100).checked_div(part.total_bytes).unwrap_or(100);
        let remaining = part.total_bytes.saturating_sub(part.bytes);
        let has_eta = MemberActivity::of(&part) == MemberActivity::Rows && part.speed > 0;
        let waiting = part.waiting.as_ref().map(|waiting| waiting.message.clone());
        Self {
            member: member.name.clone(),
            done: part.done,
            log_encrypted: part.log_encrypted,
            rows: Decimal(part.rows),
            total_rows: Decimal(part.total_rows),
            bytes: Decimal(part.bytes),
            total_bytes: Decimal(part.total_bytes),
            per_cent: counted.then_some(share),
            speed: Decimal(part.speed),
            eta_ms: has_eta.then(|| Millis(remaining.saturating_mul(1000) / part.speed)),
            undecryptable_rows: Decimal(part.undecryptable_rows),
            waiting_for: waiting.or_else(|| silent.then(|| member.silence.clone())),
            activity,
        }
    }
}

impl JobMemberView {
    fn bar(&self) -> MemberProgressBar {
        let rows = !self.done && self.total_rows.0 > 0;
        let parts = [
            Some(self.activity.clone()),
            rows.then(|| format!("{} of {} rows", self.rows, self.total_rows)),
            self.speed_text(),
            self.eta_ms.map(|eta| format!("ETA {eta}")),
            self.waiting_for.clone(),
        ];
        let text = parts.into_iter().flatten().collect::<Vec<_>>().join("  ");
        let per_cent = if self.done { Some(100) } else { self.per_cent };
        MemberProgressBar { name: self.member.clone(), per_cent, text }
    }

    fn speed_text(&self) -> Option<String> {
        (self.speed.0 > 0).then(|| format!("{}/s", bytes_text(self.speed.0)))
    }
}

impl JobView {
    pub fn is_over(&self) -> bool {
        matches!(self.state, JobState::Finished | JobState::Cancelled)
    }

    pub fn title(&self) -> String {
        let rate = self.rate.filter(|_| !self.is_over());
        let limit = rate.map_or_default(|rate| format!(", limit {}/s", bytes_text(rate.0)));
        format!("rewrite {} {}{limit}", self.job_id, self.state)
    }

    pub fn bars(&self) -> Vec<MemberProgressBar> {
        self.members.iter().map(JobMemberView::bar).collect()
    }

    pub fn grid(&self) -> Grid<&JobMemberView> {
        let tone = |member: &JobMemberView| if member.done { Tone::Plain } else { Tone::Warn };
        Grid::of(&self.members)
            .left("NODE", Always, |member| &member.member)
            .left("AT", Always, |member| Cell::new(tone(member), &member.activity))
            .right("DONE", Always, |member| Cell::maybe(member.per_cent.map(|share| format!("{share} %"))))
            .right("ROWS", IfRoom(2), |member| format!("{}/{}", member.rows, member.total_rows))
            .right("BYTES", IfRoom(3), |member| bytes_text(member.bytes.0))
            .right("RATE", IfRoom(1), |member| Cell::maybe(member.speed_text()))
            .right("ETA", IfRoom(1), |member| Cell::maybe(member.eta_ms))
            .left("WAITING FOR", Always, |member| Cell::maybe(member.waiting_for.as_ref()))
            .may_be_cut(24)
    }

    pub fn warnings(&self) -> Vec<Warning> {
        let undecryptable =
            self.members.iter().filter(|member| member.undecryptable_rows.0 > 0).map(|member| {
                let JobMemberView { member, undecryptable_rows, .. } = member;
                let text = format!(
                    "{member}: {undecryptable_rows} values cannot be decrypted, and stay as they are"
                );
                Warning::new(Code::RowsUndecryptable, text)
            });
        let text = "all values are encrypted, but logs may still contain plaintext";
        let log_is_plaintext = self.state == JobState::Finished && !self.log_encrypted;
        undecryptable.chain(log_is_plaintext.then(|| Warning::new(Code::LogStillClear, text))).collect()
    }

    /// The error for a command that stopped waiting before the job finished.
    pub fn problem(&self, retry_command: &str) -> Option<CliError> {
        match self.state {
            JobState::Finished => None,
            JobState::Cancelled => Some(CliError::new(Code::JobOver, "the rewrite was cancelled")),
            _ => {
                let waiting =
                    blockers(self.members.iter().map(|member| (&member.member, &member.waiting_for)));
                let text = format!("the rewrite has not finished: it is {}", self.state);
                Some(CliError::new(Code::JobGoesOn, text).hint(retry_command).blocked_by(waiting))
            }
        }
    }
}

impl Report for JobReport {
    const KIND: &'static str = "RewriteJob";

    fn table(&self) -> Table {
        let Some(job) = &self.job else {
            return Table::new().line(format!("{} has had no rewrite yet", self.cluster_name));
        };
        let ended = match (job.state, job.log_encrypted) {
            (JobState::Finished, true) => "; no log contains plaintext",
            (JobState::Finished, false) => "; logs may still contain plaintext",
            _ => "",
        };
        Table::new().line(format!("{}{ended}", job.title())).grid(job.grid())
    }

    fn short(&self) -> String {
        self.job.as_ref().map_or("none\n".to_owned(), |job| format!("{} {}\n", job.state, job.job_id))
    }
}

#[cfg(test)]
mod tests {
    use super::v1::JobState::{Cancelled, Finished, Paused, Running};
    use super::*;

    fn part(activity: &str) -> v1::JobPart {
        v1::JobPart { activity: activity.to_owned(), ..v1::JobPart::default() }
    }

    fn job(state: v1::JobState, part: v1::JobPart) -> JobView {
        let members = vec![v1::JobMember { name: "n1".to_owned(), part: Some(part), ..Default::default() }];
        JobView::from(&v1::Job { state: state.into(), rate: 1024, members, ..Default::default() })
    }

    fn in_progress() -> v1::JobPart {
        let (rows, total_rows) = (1_200_000, 1_900_000);
        v1::JobPart { rows, total_rows, bytes: 12_000, total_bytes: 19_000, speed: 100, ..part("rows") }
    }

    #[test]
    fn bars_show_progress_and_remaining_time() {
        let bar = |part| job(Running, part).members[0].bar();
        assert_eq!(job(Running, in_progress()).members[0].per_cent, Some(63));
        assert_eq!(bar(in_progress()).text, "rows  1200000 of 1900000 rows  100 B/s  ETA 70s");
        let counting = bar(part("counting"));
        assert_eq!((counting.per_cent, counting.text.as_str()), (None, "counting"));
        assert_eq!(bar(v1::JobPart { done: true, ..part("done") }).per_cent, Some(100));
    }

    #[test]
    fn only_running_jobs_have_a_speed() {
        let summary = |state| {
            let view = job(state, in_progress());
            (view.title().ends_with("limit 1.0 KiB/s"), view.members[0].speed.0, view.members[0].eta_ms)
        };
        assert_eq!(summary(Running), (true, 100, Some(Millis(70_000))));
        assert_eq!(summary(Paused), (true, 0, None));
        assert_eq!(summary(Cancelled), (false, 0, None));
    }

    #[test]
    fn waiting_fails_if_the_job_has_not_finished() {
        let job = |state: v1::JobState| JobView::from(&v1::Job { state: state.into(), ..v1::Job::default() });
        let exit = |state| job(state).problem("again").map(|problem| problem.exit().code());
        assert_eq!([Running, Paused, Cancelled, Finished].map(exit), [Some(8), Some(8), Some(11), None]);
        assert_eq!(job(Finished).warnings().len(), 1);
    }
}
