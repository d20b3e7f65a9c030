//! `encryption replace-kek`. Each step follows from the state of the cluster, so a second run continues the first.

use std::time::Duration;

use elastickv_proto::v1;
use elastickv_types::GroupId;

use super::args::upkeep::ReplaceKekArgs;
use super::args::{KeyPurpose, OperationArgs};
use super::operation::{EncryptionStep, run_preflight_checks};
use super::replace::KeyOperations;
use super::reports::{KekReport, LeakView, WaitingView};
use super::{retire, status};
use crate::args::ChangeArgs;
use crate::args::sizes::RateLimit;
use crate::client::rpc::encryption_rpc;
use crate::client::{CallPlan, Session, Survey, TimeLimit};
use crate::cluster::args::GroupArgs;
use crate::error::{Blocker, CliError, Code};
use crate::report::{CommandOutput, KekView};
use crate::runner::CommandResult;
use crate::runner::confirm::{IrreversibleStep, confirm};
use crate::runner::leader::{expected_cluster_id, find_leader, leader_target};
use crate::ui::Ui;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The nodes may not have loaded their new settings yet.
const CHECK_ATTEMPTS: usize = 5;
/// The schedule repeats a failed backup within this number of polls.
const MAX_BACKUP_FAILURES: usize = 30;
const RESUME: &str = "run the same command again; it continues";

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
    let options = OperationArgs {
        change: ChangeArgs { op_id: None, expect: args.expect.clone() },
        ..OperationArgs::default()
    };
    let mut consequences = vec![
        format!("the DEKs and all backups will need the KEK {kek}"),
        "if you lose that KEK, you lose the data and the backups".to_owned(),
    ];
    consequences.extend(args.leaked.then(|| "all DEKs are replaced, which rewrites all data".to_owned()));
    confirm(
        session,
        ui,
        &IrreversibleStep::of_operation(&survey, &options, consequences, command.to_owned()),
    )
    .await?;

    let cluster_name = survey.cluster_name.clone();
    let mut operations = KeyOperations::new(session, survey, &options, command);
    let rewrapped_deks = !before.outdated.is_empty();
    if rewrapped_deks {
        operations.perform(EncryptionStep::Rewrap).await?;
    }
    let rest = async {
        session.set_resume_hint(RESUME);
        let new_backup =
            if args.leaked { Some(change.contain_leak(&mut operations, rate).await?) } else { None };
        Ok::<_, CliError>((
            new_backup,
            change.rewrap_backups().await?,
            change.members_that_need_old_kek(&kek).await?,
        ))
    };
    let (new_backup, backups, mut blockers) =
        rest.await.map_err(|error| error.state(format!("keep both KEKs, and {RESUME}")))?;
    blockers.extend(backups.obstacles.iter().map(|obstacle| Blocker::new("backups", obstacle)));
    let leak = match new_backup {
        Some(new_backup) => Some(LeakView {
            new_backup,
            exposure: status::of(session, &session.survey_with_leader().await?).await.exposure,
        }),
        None => None,
    };
    let report = KekReport {
        cluster_name,
        kek,
        old_kek,
        rewrapped_deks,
        backups: backups.backups as usize,
        may_have_older_backups: backups.list_is_full,
        old_kek_is_needed: !blockers.is_empty(),
        leak,
    };
    let problem = report
        .old_kek_is_needed
        .then(|| blocked(Code::OldKekNeeded, "the old KEK is still needed", blockers));
    Ok(CommandOutput::changed(report, operations.has_run_any() || backups.changed).with_problem(problem))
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
    fn plan(&self) -> CallPlan {
        CallPlan { time_limit: TimeLimit::Work, ..CallPlan::idempotent_write(leader_target(&self.survey)) }
    }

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
        Ok(if found.same_key {
            Readiness::NotReady(CliError::new(
                Code::NoNewKek,
                format!("kek and kek-previous are the same key: {kek}"),
            ))
        } else if found.outdated.is_empty() && !continues_change(&found, is_leaked) {
            Readiness::NotReady(CliError::new(
                Code::NoNewKek,
                format!("the setting kek names the KEK that is already in use: {kek}"),
            ))
        } else {
            Readiness::Ready(found)
        })
    }

    async fn record_leak(&self) -> Result<v1::LeakStatus, CliError> {
        Ok(self.session.call(self.plan(), &self.request, encryption_rpc::record_leak).await?.message)
    }

    /// Replaces the keys that the leaked KEK has wrapped. Returns whether there is a new backup.
    async fn contain_leak(
        &self,
        operations: &mut KeyOperations<'_>,
        rate: RateLimit,
    ) -> Result<bool, CliError> {
        // A rotation may activate a DEK that was installed before the leak.
        while let Some(purpose) = self.record_leak().await?.to_rotate.first().copied() {
            let purpose =
                if purpose == i32::from(v1::Purpose::Raft) { KeyPurpose::Raft } else { KeyPurpose::Storage };
            operations.perform(EncryptionStep::Rotate(purpose)).await?;
        }
        operations.retire(Some(rate)).await?;
        let mut failures = 0;
        loop {
            let leak = self.record_leak().await?;
            if leak.contained {
                return Ok(leak.has_schedule);
            }
            self.session.progress().say("waiting for a new backup");
            failures = if leak.has_schedule && leak.backup_problem.is_empty() { 0 } else { failures + 1 };
            if failures > MAX_BACKUP_FAILURES || !self.session.sleep(POLL_INTERVAL).await {
                let text = format!("the new backup is not complete. {}", leak.backup_problem);
                return Err(CliError::new(Code::Partial, text.trim_end()).hint("{cli} backup list"));
            }
        }
    }

    async fn rewrap_backups(&self) -> Result<v1::RewrappedBackups, CliError> {
        self.session.progress().say("wrapping the keys of the backups");
        Ok(self.session.call(self.plan(), &self.request, encryption_rpc::rewrap_backups).await?.message)
    }

    async fn members_that_need_old_kek(&self, kek: &KekView) -> Result<Vec<Blocker>, CliError> {
        let mut found = self.inspect().await?;
        if !found.waiting.is_empty() {
            retire::purge(self.session, GroupArgs { group: Some(GroupId::CONTROL.get()) }).await?;
            found = self.inspect().await?;
        }
        let mut blockers = Vec::from_iter(
            found.waiting.iter().map(|it| Blocker::new("members", WaitingView::from(it).text())),
        );
        if !found.outdated.is_empty() || !KekView::from(&found.kek.unwrap_or_default()).is_same(kek) {
            blockers.push(Blocker::new("members", "their KEK has changed again meanwhile"));
        }
        Ok(blockers)
    }
}
