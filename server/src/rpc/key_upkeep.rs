//! `elastickv.v1.KeyUpkeep`: the key policy, the exposure, and the steps of `encryption replace-kek`.

use std::collections::BTreeSet;
use std::sync::Arc;

use elastickv_backup::{BackupState, Backups};
use elastickv_consensus::ProposeError;
use elastickv_fsm::{
    Command, CommandAnswer, DailyWindow, KekLeak, KeyPolicy, KeyState, SecretFingerprints, UnixMillis,
    UpkeepChange,
};
use elastickv_lifecycle::exposure::{Exposure, Revealed, Theft};
use elastickv_lifecycle::{ClusterGroups, ClusterView, KekStanding, Keks, policy};
use elastickv_proto::v1;
use elastickv_proto::v1::key_upkeep_server::KeyUpkeep;
use elastickv_store::Role;
use elastickv_types::millis;
use elastickv_types::{ByteRate, ErrorReason, KekLabel};
use tonic::{Code, Request, Response};

use super::operations::OperationRunner;
use super::{RpcResult, backup};
use crate::convert::encryption;
use crate::error_response::ErrorResponse;
use crate::lifecycle::exposure::{self, fingerprint};
use crate::listener::Caller;

#[derive(Debug)]
pub struct KeyUpkeepService {
    pub runner: OperationRunner,
    pub backups: Arc<Backups>,
    /// Held while a call reads and changes the state.
    pub changing: tokio::sync::Mutex<()>,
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

fn changed_policy(old: KeyPolicy, change: v1::KeyPolicy) -> KeyPolicy {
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

impl KeyUpkeepService {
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
            policy: Some(v1::KeyPolicy {
                max_age_ms: settings.max_age_ms,
                window: settings.window.map(|DailyWindow { start, end }| v1::DailyWindow { start, end }),
                rate: settings.rate.map(ByteRate::get),
                lock_within_ms: settings.lock_within_ms,
            }),
            next_ms: time_left.map(|left| now.get() + millis(left)),
            due,
            overdue: policy::overdue(&control, now).is_some(),
            waiting: policy::check_stage(&control)
                .err()
                .or_else(|| node.policy_obstacle.lock().clone())
                .filter(|_| due && node.control_group().is_leader())
                .unwrap_or_default(),
            changed: false,
        }
    }

    async fn save(&self, change: UpkeepChange) -> Result<(), ErrorResponse> {
        match self.runner.node.propose(Command::Upkeep(change)).await.map(|answer| answer.result) {
            Ok(CommandAnswer::Done(Ok(_))) => Ok(()),
            other => Err(self.runner.not_proposed(other.err().unwrap_or(ProposeError::OutcomeUnknown))),
        }
    }

    async fn standing(&self, request: &v1::KekChangeRequest) -> Result<(Keks, KekStanding), ErrorResponse> {
        self.runner.check_cluster(&request.expected_cluster_id)?;
        let has_keys = self.runner.cluster_view().await?.control.stage.bootstrap().is_some();
        let keys = self.runner.node.keys.as_ref().filter(|_| has_keys);
        let keks = keys
            .ok_or_else(|| {
                ErrorResponse::precondition(ErrorReason::NotBootstrapped, "the cluster has no keys")
            })?
            .keks();
        let standing = self
            .runner
            .operations
            .kek_standing(&keks)
            .await
            .map_err(|error| self.runner.not_checked(error))?;
        Ok((keks, standing))
    }

    /// The leader's KEKs, if the current one wraps all DEKs. The checks of the rewrap have shown that all members have it.
    async fn established_kek(
        &self,
        request: &v1::KekChangeRequest,
    ) -> Result<(Keks, KekLabel), ErrorResponse> {
        let (keks, standing) = self.standing(request).await?;
        if !standing.outdated.is_empty() {
            return Err(ErrorResponse::precondition(
                ErrorReason::KekMismatch,
                "the KEK of the leader does not wrap the DEKs yet",
            ));
        }
        Ok((keks, standing.current))
    }

    async fn new_leak(&self, successor: &KekLabel, view: &ClusterView) -> Result<KekLeak, ErrorResponse> {
        let node = &self.runner.node;
        let kek = view.control.upkeep.replaced_kek.clone();
        let kek = kek.ok_or_else(|| {
            ErrorResponse::precondition(ErrorReason::KekMismatch, "the KEK was never replaced")
        })?;
        let mut secrets = BTreeSet::new();
        for (name, answer) in exposure::ask_members(node, node.config.request_timeout).await {
            let silent = || {
                ErrorResponse::new(
                    Code::Unavailable,
                    ErrorReason::Unreachable,
                    format!("{name} does not answer"),
                )
            };
            secrets.extend(
                answer.ok_or_else(silent)?.credentials.iter().map(|credential| credential.fingerprint),
            );
        }
        let secrets = SecretFingerprints::new(secrets.into_iter().collect());
        let secrets =
            secrets.ok_or_else(|| ErrorResponse::malformed("the access files have too many access keys"))?;
        Ok(KekLeak {
            kek,
            successor: fingerprint(successor.identity()),
            index: view.applied,
            backups_before: node.wall_time(),
            contained_at: None,
            secrets,
        })
    }
}

impl KeyUpkeep for KeyUpkeepService {
    async fn report(&self, request: Request<v1::KeyReportRequest>) -> RpcResult<v1::KeyReport> {
        let (caller, _) = Caller::with_message(request);
        let mut report = v1::KeyReport { policy: Some(self.policy_status()), exposure: None };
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
        let _changing = self.changing.lock().await;
        let old = self.runner.cluster_view().await?.control.upkeep.policy;
        let new = changed_policy(old, request.policy.unwrap_or_default());
        caller.set_subject(format!("{new:?}"));
        new.check().map_err(|text| ErrorResponse::bad_request(ErrorReason::BadPolicy, text))?;
        if new != old {
            self.save(UpkeepChange::Policy(new)).await?;
        }
        Ok(Response::new(v1::KeyPolicyStatus { changed: new != old, ..self.policy_status() }))
    }

    async fn inspect_kek(&self, request: Request<v1::KekChangeRequest>) -> RpcResult<v1::KekInspection> {
        let (_, standing) = self.standing(request.get_ref()).await?;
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
        }))
    }

    async fn rewrap_backups(
        &self,
        request: Request<v1::KekChangeRequest>,
    ) -> RpcResult<v1::RewrappedBackups> {
        let _changing = self.changing.lock().await;
        let (keks, label) = self.established_kek(request.get_ref()).await?;
        let done = self.backups.rewrap(&keks.current, &label).await.map_err(backup::refusal)?;
        Ok(Response::new(v1::RewrappedBackups {
            backups: done.proven.len() as u64,
            changed: done.has_changed,
            obstacles: done.obstacles,
            list_is_full: done.is_list_full,
        }))
    }

    async fn record_leak(&self, request: Request<v1::KekChangeRequest>) -> RpcResult<v1::LeakStatus> {
        let _changing = self.changing.lock().await;
        let (_, kek) = self.established_kek(request.get_ref()).await?;
        let view = self.runner.cluster_view().await?;
        let backups = BackupState::of(&self.runner.node.store).map_err(backup::refusal)?;
        let recorded =
            view.control.upkeep.leak.as_ref().filter(|leak| leak.successor == fingerprint(kek.identity()));
        let mut leak = match recorded {
            Some(leak) => leak.clone(),
            None => self.new_leak(&kek, &view).await?,
        };
        let leaked = Vec::from_iter(
            view.control.keys.unretired().map(|(_, row)| row).filter(|row| row.created <= leak.index),
        );
        // The new backup may have begun before the leak was recorded.
        let new_backup = backups.scheduled_since(&kek);
        if let Some(from) = new_backup {
            leak.backups_before = leak.backups_before.min(UnixMillis::new(from.unix_ms()));
        }
        if leaked.is_empty() && (backups.schedule.is_none() || new_backup.is_some()) {
            leak.contained_at.get_or_insert(self.runner.node.wall_time());
        }
        let contained = leak.contained_at.is_some();
        if recorded != Some(&leak) {
            self.save(UpkeepChange::Leak(leak)).await?;
        }
        let active = leaked.iter().filter(|row| row.state == KeyState::Active);
        let backup_problem = backups.problems().next().map(ToString::to_string).unwrap_or_default();
        Ok(Response::new(v1::LeakStatus {
            to_rotate: active.map(|row| encryption::purpose(row.purpose).into()).collect(),
            contained,
            has_schedule: backups.schedule.is_some(),
            backup_problem,
        }))
    }
}
