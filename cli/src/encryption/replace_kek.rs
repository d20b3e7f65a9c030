//! `encryption replace-kek`

use std::time::Duration;

use elastickv_proto::v1;
use elastickv_proto::v1::set_key_goal_request::{Kind, ReplaceKek};

use super::args::upkeep::ReplaceKekArgs;
use super::operation::{EncryptionStep, run_preflight_checks};
use super::reports::{GoalView, KekReport, LeakView};
use super::{goal, status};
use crate::args::sizes::RateLimit;
use crate::backup;
use crate::client::rpc::encryption_rpc;
use crate::client::{CallPlan, Session, Survey, TimeLimit};
use crate::error::{Blocker, CliError, Code};
use crate::report::{CommandOutput, KekView};
use crate::runner::CommandResult;
use crate::runner::confirm::{IrreversibleStep, confirm};
use crate::runner::leader::{expected_cluster_id, find_leader, leader_target};
use crate::ui::Ui;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The nodes may not have loaded their new settings yet.
const CHECK_ATTEMPTS: usize = 5;

struct KekChange<'a> {
    session: &'a Session,
    survey: Survey,
    request: v1::KekChangeRequest,
}

/// Whether the members are ready for the change of the KEK.
enum Readiness {
    Ready(v1::KekInspection),
    /// This can end when the nodes load their settings.
    NotReady(CliError),
}

pub(crate) async fn run(
    session: &Session,
    ui: &Ui,
    args: &ReplaceKekArgs,
    rate: RateLimit,
) -> CommandResult<KekReport> {
    let survey = find_leader(session, args.expect.expect_cluster.as_deref()).await?;
    let request = v1::KekChangeRequest { expected_cluster_id: expected_cluster_id(&survey) };
    let change = KekChange { session, survey: survey.clone(), request };
    let before = change.wait_until_prepared(args.leaked).await?;
    let kek = KekView::from(&before.kek.clone().unwrap_or_default());
    // If the KMS has a new version of the same key, there is no other key to destroy.
    let old_kek = before.previous.as_ref().map(KekView::from);

    let command = if args.leaked { "encryption replace-kek --leaked" } else { "encryption replace-kek" };
    let mut consequences = vec![
        format!("the DEKs and all backups will need the KEK {kek}"),
        "if you lose that KEK, you lose the data and the backups".to_owned(),
    ];
    if args.leaked {
        consequences.push("all DEKs are replaced, which rewrites all data".to_owned());
    } else if before.was_beside_data {
        let cause = "the old KEK was on a disk with data, and may stay in its free blocks";
        consequences.push(format!("{cause}, so all DEKs are replaced too, which rewrites all data"));
    }
    confirm(session, ui, &IrreversibleStep::of_command(&survey, &args.expect, consequences, command)).await?;
    session.note_unchecked(
        "whether the old KEK is still needed afterwards, as by a backup that the nodes cannot reach",
    );

    let followed =
        goal::pursue(session, &survey, Kind::ReplaceKek(ReplaceKek { leaked: args.leaked }), rate).await?;
    let backups = followed.goal.backups.unwrap_or_default();
    let blockers = Vec::from_iter(backups.obstacles.iter().map(|obstacle| Blocker::new("backups", obstacle)));
    if let Some(problem) = followed.problem.filter(|_| blockers.is_empty()) {
        let state = format!("keep both KEKs; {}", problem.state_text());
        return Err(problem.state(state));
    }
    // A later command can join the goal with other KEKs, even with the same two in the opposite order.
    let after = KekChange { survey: session.survey_with_leader().await?, ..change }.inspect().await?;
    if after.kek != before.kek || !after.outdated.is_empty() {
        let error = CliError::new(Code::OldKekNeeded, "the KEK of the cluster has changed again meanwhile");
        return Err(error.state("keep both KEKs").hint("run this command again"));
    }
    let leak = if followed.goal.leaked { Some(leak_view(session).await?) } else { None };
    let rewrapped_deks = !before.outdated.is_empty();
    let report = KekReport {
        cluster_name: survey.cluster_name,
        kek,
        old_kek,
        rewrapped_deks,
        replaced_deks: followed.goal.replaces_deks,
        backups: backups.backups as usize,
        may_have_older_backups: backups.list_is_full,
        old_kek_is_needed: !blockers.is_empty(),
        leak,
    };
    let has_changed = rewrapped_deks || before.outdated_backups || before.was_beside_data || args.leaked;
    let problem = report
        .old_kek_is_needed
        .then(|| blocked(Code::OldKekNeeded, "the old KEK is still needed", blockers));
    Ok(CommandOutput::changed(report, has_changed).with_problem(problem))
}

async fn leak_view(session: &Session) -> Result<LeakView, CliError> {
    let survey = session.survey_with_leader().await?;
    let new_backup = backup::known(session, &survey).await?.schedule.is_some();
    Ok(LeakView { new_backup, exposure: status::of(session, &survey).await.exposure })
}

/// No table shows the blockers, so the message lists them.
fn blocked(code: Code, problem: &str, blockers: Vec<Blocker>) -> CliError {
    let causes = Vec::from_iter(blockers.iter().map(|it| format!("{}: {}", it.member, it.reason)));
    CliError::new(code, format!("{problem}. {}", causes.join("; "))).blocked_by(blockers)
}

/// Whether an earlier run may have left work. Settings in which the old and the new KEK are swapped look almost the same.
fn continues_change(found: &v1::KekInspection, is_leaked: bool) -> bool {
    let names_replaced = match (&found.previous, &found.replaced) {
        // After the move of an alias, the previous KEK has the permanent id.
        (Some(previous), Some(old)) => {
            previous.version == old.version || (KekView::from(old).is_revocable() && previous.key == old.key)
        }
        _ => false,
    };
    names_replaced
        || if is_leaked { found.follows_leak } else { found.outdated_backups || !found.waiting.is_empty() }
}

impl KekChange<'_> {
    async fn inspect(&self) -> Result<v1::KekInspection, CliError> {
        self.session.progress().say("the members are testing their KEKs");
        let plan = CallPlan { time_limit: TimeLimit::Work, ..CallPlan::read(leader_target(&self.survey)) };
        Ok(self.session.call(plan, &self.request, encryption_rpc::inspect_kek).await?.message)
    }

    async fn wait_until_prepared(&self, is_leaked: bool) -> Result<v1::KekInspection, CliError> {
        for _ in 1..CHECK_ATTEMPTS {
            // Without outdated DEKs, the nodes may still have the settings of the last change.
            if let Readiness::Ready(found) = self.check(is_leaked).await?
                && !found.outdated.is_empty()
            {
                return Ok(found);
            }
            self.session.sleep(POLL_INTERVAL).await;
        }
        match self.check(is_leaked).await? {
            Readiness::Ready(found) => Ok(found),
            Readiness::NotReady(error) => Err(error),
        }
    }

    async fn check(&self, is_leaked: bool) -> Result<Readiness, CliError> {
        let members = status::of(self.session, &self.session.survey_all_with_leader().await?).await.members;
        let refused = Vec::from_iter(
            members.iter().filter_map(|it| Some(Blocker::new(&it.name, it.kek_settings_error.as_ref()?))),
        );
        if !refused.is_empty() {
            let error = blocked(Code::NoNewKek, "not all nodes can use their KEK settings", refused);
            return Ok(Readiness::NotReady(error.hint("correct the settings, then run this again")));
        }
        let found = self.inspect().await?;
        let judgement = run_preflight_checks(self.session, &self.survey, EncryptionStep::Rewrap).await?;
        if let Some(refusal) = judgement.refusal() {
            let problems = judgement.problems().filter(|finding| finding.blocks());
            let blockers = problems
                .map(|it| Blocker::new(it.member.as_deref().unwrap_or("cluster"), it.reason_text()))
                .collect();
            let error = blocked(refusal.code(), "not all members are prepared", blockers);
            return Ok(Readiness::NotReady(
                error.hint("run all members with the same kek and kek-previous, then run this again"),
            ));
        }
        let kek = KekView::from(&found.kek.clone().unwrap_or_default());
        let goal = goal::current(self.session, &self.survey).await?;
        let is_unfinished = goal.is_some_and(|goal| goal.replaces_kek && !GoalView::from(&goal).is_over());
        Ok(if found.same_key {
            Readiness::NotReady(CliError::new(
                Code::NoNewKek,
                format!("kek and kek-previous are the same key: {kek}"),
            ))
        } else if found.outdated.is_empty() && !is_unfinished && !continues_change(&found, is_leaked) {
            Readiness::NotReady(CliError::new(
                Code::NoNewKek,
                format!("the setting kek names the KEK that is already in use: {kek}"),
            ))
        } else {
            Readiness::Ready(found)
        })
    }
}
