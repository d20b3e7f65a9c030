//! `elastickv.v1.KeyUpkeep`: the key policy, the goals of operators, and the exposure.

use std::sync::Arc;
use std::time::Duration;

use elastickv_access::{CallEffect, Role, Subject};
use elastickv_backup::{BackupState, RewrappedBackups};
use elastickv_fsm::{
    CommandOrigin, DailyWindow, Erasure, ErasureStage, GoalPhase, KeyGoal, KeyPolicy, UpkeepChange,
};
use elastickv_lifecycle::exposure::{Exposure, Revealed, Theft, fingerprint};
use elastickv_lifecycle::{GoalRequest, GoalStep, KeyChangeError, KeyDriver, Wish, policy, save_upkeep};
use elastickv_proto::v1;
use elastickv_proto::v1::erasure_status::State;
use elastickv_proto::v1::key_upkeep_server::KeyUpkeep;
use elastickv_proto::v1::set_key_goal_request::Kind;
use elastickv_types::{ByteRate, ErrorReason, LogIndex, Timestamp, millis};
use tonic::{Request, Response, Status};

use super::operations::OperationRunner;
use super::{RpcResult, backup, wire};
use crate::convert::encryption;
use crate::error_response::ErrorResponse;
use crate::lifecycle::exposure;
use crate::listener::{Caller, previewed};

#[derive(Debug)]
pub struct KeyUpkeepService {
    pub runner: OperationRunner,
    pub driver: Arc<KeyDriver>,
}

fn backups_to_wire(done: RewrappedBackups) -> v1::RewrappedBackups {
    v1::RewrappedBackups {
        backups: done.proven.len() as u64,
        changed: done.has_changed,
        obstacles: done.obstacles,
        list_is_full: done.is_list_full,
    }
}

fn step_to_wire(step: GoalStep) -> v1::key_goal::Step {
    use v1::key_goal::Step;
    match step {
        GoalStep::WrappingDeks => Step::WrappingDeks,
        GoalStep::Deleting => Step::Deleting,
        GoalStep::CollectingGarbage => Step::CollectingGarbage,
        GoalStep::Encrypting => Step::Encrypting,
        GoalStep::ReplacingDeks => Step::ReplacingDeks,
        GoalStep::ErasingFiles => Step::ErasingFiles,
        GoalStep::BackingUp => Step::BackingUp,
        GoalStep::WrappingBackups => Step::WrappingBackups,
        GoalStep::CheckingMembers => Step::CheckingMembers,
    }
}

fn exposure_to_wire(exposure: Exposure) -> v1::Exposure {
    use v1::exposure as wire;
    let [disk, backup] = [Theft::Disk, Theft::Backup].map(|theft| match exposure.revealed_by(theft) {
        Revealed::NoValues => wire::Revealed::NoValues,
        Revealed::SomeValues => wire::Revealed::SomeValues,
        Revealed::Unknown => wire::Revealed::Unknown,
        Revealed::Everything => wire::Revealed::Everything,
    });
    let causes = exposure.0.into_iter().map(|cause| wire::Cause {
        name: cause.name.to_owned(),
        theft: i32::from(match cause.theft {
            Theft::Disk => wire::Theft::Disk,
            Theft::Backup => wire::Theft::Backup,
            Theft::EarlierCopy => wire::Theft::EarlierCopy,
        }),
        message: cause.message,
        remedy: cause.remedy.to_owned(),
        needs_action: cause.needs_action,
    });
    v1::Exposure { disk: disk.into(), backup: backup.into(), causes: causes.collect() }
}

pub(super) fn policy_message(policy: KeyPolicy) -> v1::KeyPolicy {
    v1::KeyPolicy {
        max_age_ms: policy.max_age_ms,
        window: policy.window.map(|DailyWindow { start, end }| v1::DailyWindow { start, end }),
        rate: policy.rate.map(ByteRate::get),
        lock_within_ms: policy.lock_within_ms,
    }
}

pub(super) fn check_policy(policy: KeyPolicy) -> Result<(), ErrorResponse> {
    policy.check().map_err(|text| ErrorResponse::bad_request(ErrorReason::BadPolicy, text))
}

pub(super) fn changed_policy(old: KeyPolicy, change: v1::KeyPolicy) -> KeyPolicy {
    let unless_zero = |ms: u64| Some(ms).filter(|ms| *ms > 0);
    let window =
        |v1::DailyWindow { start, end }| (start > 0 || end > 0).then_some(DailyWindow { start, end });
    KeyPolicy {
        max_age_ms: change.max_age_ms.map_or(old.max_age_ms, unless_zero),
        window: change.window.map_or(old.window, window),
        rate: change.rate.map_or(old.rate, ByteRate::from_u64),
        lock_within_ms: change.lock_within_ms.map_or(old.lock_within_ms, unless_zero),
    }
}

fn policy_text(KeyPolicy { max_age_ms, window, rate, lock_within_ms }: KeyPolicy) -> String {
    let duration = |ms| humantime::format_duration(Duration::from_millis(ms)).to_string();
    let time = |minutes: u32| format!("{:02}:{:02}", minutes / 60, minutes % 60);
    let settings = [
        ("max age", max_age_ms.map(duration)),
        ("window", window.map(|window| format!("{}-{}", time(window.start), time(window.end)))),
        ("rate", rate.map(|rate| rate.to_string())),
        ("lock within", lock_within_ms.map(duration)),
    ];
    settings.map(|(name, value)| format!("{name} {}", value.as_deref().unwrap_or("off"))).join(", ")
}

impl KeyUpkeepService {
    fn refusal(&self, error: impl Into<KeyChangeError>) -> ErrorResponse {
        ErrorResponse::key_change(self.runner.node.control_group(), error.into())
    }

    fn policy_status(&self) -> v1::KeyPolicyStatus {
        let node = &self.runner.node;
        let control = node.control_state();
        let now = node.wall_time();
        let settings = control.upkeep.policy;
        let due = !policy::due_keys(&control, now).is_empty();
        let time_left = settings
            .due_age()
            .zip(policy::oldest_age(&control, now))
            .and_then(|(due, age)| due.checked_sub(age));
        v1::KeyPolicyStatus {
            policy: Some(policy_message(settings)),
            next_ms: time_left.map(|left| now.get() + millis(left)),
            due,
            overdue: policy::overdue(&control, now).is_some(),
            waiting: policy::check_stage(&control)
                .err()
                .or_else(|| self.driver.policy_obstacle.lock().clone())
                .filter(|_| due && node.control_group().is_leader())
                .unwrap_or_default(),
            changed: false,
        }
    }

    fn goal_to_wire(&self, goal: KeyGoal) -> v1::KeyGoal {
        let progress = self.driver.progress(&goal);
        let current = progress.as_ref().filter(|_| goal.phase == GoalPhase::Running);
        let obstacle = current.and_then(|progress| progress.obstacle.as_ref());
        let recorded = goal.kek.and_then(|kek| kek.backups).map(|(backups, list_is_full)| {
            v1::RewrappedBackups { backups, list_is_full, ..v1::RewrappedBackups::default() }
        });
        v1::KeyGoal {
            begun_index: goal.begun.get(),
            actor: goal.origin.actor.to_string(),
            reason: goal.origin.reason.to_string(),
            requested_ms: goal.origin.at.get(),
            state: i32::from(match goal.phase {
                GoalPhase::Running => v1::JobState::Running,
                GoalPhase::Paused => v1::JobState::Paused,
                GoalPhase::Cancelled => v1::JobState::Cancelled,
                GoalPhase::Finished => v1::JobState::Finished,
            }),
            encrypts: goal.encrypts,
            replaces_deks: goal.replaces_deks_until.is_some()
                || goal.kek.is_some_and(|kek| kek.replaces_deks || kek.is_leaked),
            replaces_deks_until: goal.replaces_deks_until.map(LogIndex::get),
            replaces_kek: goal.kek.is_some(),
            leaked: goal.kek.is_some_and(|kek| kek.is_leaked),
            step: current.map_or_default(|progress| step_to_wire(progress.step)).into(),
            obstacle: obstacle.map_or_default(|obstacle| obstacle.text.clone()),
            needs_operator: obstacle.is_some_and(|obstacle| obstacle.is_lasting),
            backups: progress.and_then(|progress| progress.backups).map(backups_to_wire).or(recorded),
            erasures: self.runner.node.control_state().goals.erasures_of(&goal).count() as u32,
        }
    }

    /// The audit log must not have the names of users' data.
    async fn concealed(&self, resource: &str) -> Result<Subject, Status> {
        let node = &self.runner.node;
        let Some((kind, name)) = resource.split_once(':') else {
            return Ok(Subject::resource(&String::from_iter(resource.chars().take(16))));
        };
        Ok(node.store.names().hasher().await.map_err(|error| node.refusal(error))?.subject(kind, name))
    }

    /// `None` unless the erasure has finished.
    async fn receipt(&self, erasure: &Erasure) -> Result<Option<v1::ErasureReceipt>, ErrorResponse> {
        use v1::erasure_receipt::{Backup, Member};
        let ErasureStage::Erased { deletion, purge, kek, at } = &erasure.stage else { return Ok(None) };
        let evidence = self
            .driver
            .erasure_evidence(erasure, deletion, *at)
            .await
            .map_err(|error| self.refusal(error))?;
        let members = evidence.members.into_iter().map(|(name, searched)| Member {
            name: name.to_string(),
            checked_ms: searched.at_ms,
            replicas: searched.replicas,
        });
        let backups = evidence.backups.into_iter().map(|finding| Backup {
            id: finding.id,
            target: finding.target,
            problem: finding.problem.unwrap_or_default(),
            expiry_ms: finding.expiry.map(Timestamp::unix_ms),
            expiry_is_estimate: finding.is_estimate,
        });
        Ok(Some(v1::ErasureReceipt {
            actor: erasure.origin.actor.to_string(),
            reason: erasure.origin.reason.to_string(),
            requested_ms: erasure.origin.at.get(),
            deleted_ms: deletion.at.unix_ms(),
            finished_ms: at.get(),
            existed: erasure.has_existed,
            exists_again: self
                .driver
                .resource_exists(&erasure.resource)
                .await
                .map_err(|error| self.refusal(error))?,
            retired_key_ids: purge.keys.iter().map(|key| key.get()).collect(),
            kek: Some(encryption::kek(kek)),
            kek_is_replaced: self.runner.node.store.kek().is_some_and(|now| now.identity() != kek.identity()),
            members: members.collect(),
            backups: backups.collect(),
            copies: evidence.copies,
            in_journal: self.runner.node.store.journal().is_enabled(),
        }))
    }

    async fn erasure_state(&self, resource: &str, is_repeated: bool) -> Result<State, ErrorResponse> {
        let mut earlier_refusal = String::new();
        if let Some(last) = self
            .driver
            .last_erasure(resource)
            .await
            .map_err(|error| self.refusal(error))?
            .filter(|_| !is_repeated)
        {
            if let Some(receipt) = self.receipt(&last).await? {
                return Ok(State::Receipt(receipt));
            }
            let goal =
                self.driver.goal().filter(|goal| !goal.phase.is_over() && goal.begun <= last.requested);
            match (last.stage, goal) {
                (ErasureStage::Refused(text), _) => earlier_refusal = text,
                (_, Some(goal)) => return Ok(State::Goal(self.goal_to_wire(goal))),
                _ => {}
            }
        }
        let plan = self.driver.plan_erasure(resource).await.map_err(|error| self.refusal(error))?;
        Ok(State::Plan(v1::ErasurePlan { exists: plan.exists, copies: plan.copies, earlier_refusal }))
    }

    fn goal_status(&self, changed: bool) -> v1::KeyGoalStatus {
        v1::KeyGoalStatus {
            goal: self.driver.goal().map(|goal| self.goal_to_wire(goal)),
            changed,
            rewrite: None,
        }
    }
}

impl KeyUpkeep for KeyUpkeepService {
    async fn report(&self, request: Request<v1::KeyReportRequest>) -> RpcResult<v1::KeyReport> {
        let (caller, _) = Caller::with_message(request);
        let goal = self.goal_status(false).goal;
        let mut report = v1::KeyReport { policy: Some(self.policy_status()), exposure: None, goal };
        if [Role::Monitor, Role::Operate, Role::Admin].into_iter().any(|role| caller.actor.has(role)) {
            report.exposure = Some(exposure_to_wire(
                exposure::judge(&self.runner.node, caller.actor.has(Role::Admin)).await,
            ));
        }
        Ok(Response::new(report))
    }

    async fn set_policy(&self, request: Request<v1::SetKeyPolicyRequest>) -> RpcResult<v1::KeyPolicyStatus> {
        let (caller, request) = Caller::with_message(request);
        self.runner.check_cluster(&request.expected_cluster_id)?;
        let _changing = self.driver.changing.lock().await;
        let old = self.runner.cluster_view().await?.control.upkeep.policy;
        let new = changed_policy(old, request.policy.unwrap_or_default());
        caller.announce(&self.runner.node.store, CallEffect::Repairs, policy_text(new)).await?;
        check_policy(new)?;
        if caller.is_preview {
            return Ok(previewed(&[]));
        }
        if new != old {
            save_upkeep(&*self.runner.node, UpkeepChange::Policy(new))
                .await
                .map_err(|error| self.refusal(error))?;
        }
        Ok(Response::new(v1::KeyPolicyStatus { changed: new != old, ..self.policy_status() }))
    }

    async fn inspect_kek(&self, request: Request<v1::KekChangeRequest>) -> RpcResult<v1::KekInspection> {
        self.runner.check_cluster(&request.get_ref().expected_cluster_id)?;
        let (_, standing) = self.driver.kek_standing().await.map_err(|error| self.refusal(error))?;
        let waiting = self
            .runner
            .operations
            .members_needing_previous_kek()
            .await
            .map_err(|error| self.runner.not_checked(error))?;
        let upkeep = self.runner.node.control_state().upkeep.clone();
        let successor = upkeep.leak.map(|leak| leak.successor);
        let backups = BackupState::of(&self.runner.node.store).map_err(backup::refusal)?.backups;
        Ok(Response::new(v1::KekInspection {
            kek: Some(encryption::kek(&standing.current)),
            previous: standing.previous.as_ref().map(encryption::kek),
            same_key: standing.is_same_key,
            outdated: standing.outdated.iter().map(encryption::kek).collect(),
            waiting: waiting.iter().flatten().map(encryption::waiting).collect(),
            replaced: upkeep.replaced_kek.as_ref().map(encryption::kek),
            outdated_backups: backups
                .into_iter()
                .filter_map(|backup| backup.kek)
                .any(|kek| kek.identity() != standing.current.identity()),
            follows_leak: successor == Some(fingerprint(standing.current.identity())),
            was_beside_data: self.driver.was_kek_beside_data(&standing).await,
        }))
    }

    async fn set_goal(&self, request: Request<v1::SetKeyGoalRequest>) -> RpcResult<v1::KeyGoalStatus> {
        let (caller, request) = Caller::with_message(request);
        self.runner.check_cluster(&request.expected_cluster_id)?;
        let wish = match request.kind.ok_or_else(|| ErrorResponse::malformed("the request has no goal"))? {
            Kind::Encrypt(_) => Wish::Encrypt,
            Kind::ReplaceDeks(_) => Wish::ReplaceDeks,
            Kind::ReplaceKek(kek) => Wish::ReplaceKek { is_leaked: kek.leaked },
            Kind::Erase(erase) => Wish::Erase(erase.resource),
        };
        let (effect, subject) = match &wish {
            Wish::Erase(resource) => {
                (CallEffect::Changes, Subject::from("Erase").and(self.concealed(resource).await?))
            }
            Wish::Encrypt => (CallEffect::Repairs, "Encrypt".into()),
            Wish::ReplaceDeks => (CallEffect::Repairs, "ReplaceDeks".into()),
            Wish::ReplaceKek { is_leaked: false } => (CallEffect::Repairs, "ReplaceKek".into()),
            Wish::ReplaceKek { is_leaked: true } => (CallEffect::Repairs, "ReplaceKek leaked".into()),
        };
        caller.announce(&self.runner.node.store, effect, subject).await?;
        let origin = CommandOrigin {
            operation: self.runner.given_or_new_id(&request.request_id)?,
            actor: caller.for_history(),
            reason: wire::reason(request.reason)?,
            at: self.runner.node.wall_time(),
        };
        let rate = ByteRate::from_u64(request.rate);
        let request = GoalRequest { origin, wish, rate };
        if caller.is_preview {
            self.driver.check_goal(request).await.map_err(|error| self.refusal(error))?;
            return Ok(previewed(&["the preflight checks of the later steps"]));
        }
        let is_new = self.driver.set_goal(request).await.map_err(|error| self.refusal(error))?;
        Ok(Response::new(self.goal_status(is_new)))
    }

    async fn get_goal(&self, _: Request<v1::GetKeyGoalRequest>) -> RpcResult<v1::KeyGoalStatus> {
        let is_rewriting =
            self.runner.cluster_view().await?.control.job.as_ref().is_some_and(|job| !job.phase.is_over());
        let waits_for_rewrite = |goal: &KeyGoal| match goal.phase {
            GoalPhase::Running => self.driver.progress(goal).is_some_and(|it| it.step.changes_deks()),
            phase => phase == GoalPhase::Paused,
        };
        let rewrite = if is_rewriting && self.driver.goal().as_ref().is_some_and(waits_for_rewrite) {
            self.runner.current_job().await?
        } else {
            None
        };
        Ok(Response::new(v1::KeyGoalStatus { rewrite, ..self.goal_status(false) }))
    }

    async fn get_erasure(&self, request: Request<v1::GetErasureRequest>) -> RpcResult<v1::ErasureStatus> {
        let request = request.into_inner();
        self.runner.check_cluster(&request.expected_cluster_id)?;
        let state = self.erasure_state(&request.resource, request.again).await?;
        Ok(Response::new(v1::ErasureStatus { state: Some(state) }))
    }

    async fn change_goal(&self, request: Request<v1::ChangeKeyGoalRequest>) -> RpcResult<v1::KeyGoalStatus> {
        let (caller, request) = Caller::with_message(request);
        self.runner.check_cluster(&request.expected_cluster_id)?;
        let phase = match request.state() {
            v1::JobState::Running => GoalPhase::Running,
            v1::JobState::Paused => GoalPhase::Paused,
            v1::JobState::Cancelled => GoalPhase::Cancelled,
            _ => return Err(ErrorResponse::malformed("a goal can be paused, resumed or cancelled").into()),
        };
        caller.announce(&self.runner.node.store, CallEffect::Repairs, format!("{phase:?}")).await?;
        let origin = (caller.for_history(), wire::reason(request.reason)?);
        if caller.is_preview {
            self.runner.cluster_view().await?;
            return Ok(previewed(&[]));
        }
        let changed = self.driver.set_goal_phase(phase, origin).await.map_err(|error| self.refusal(error))?;
        Ok(Response::new(self.goal_status(changed)))
    }
}
