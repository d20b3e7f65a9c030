//! `Settings`: all replicated settings, and the preview of a sequence of changes (ADR 124).

use std::sync::Arc;

use elastickv_access::{CallEffect, SharingChange};
use elastickv_backup::{Backups, ControlSettings};
use elastickv_proto::v1::preview_changes_response::Outcome;
use elastickv_proto::v1::settings_change::Request as Change;
use elastickv_proto::v1::settings_server::Settings;
use elastickv_proto::{CHANGE_HEADER, v1};
use elastickv_ranges::DEFAULT_SETTINGS;
use elastickv_store::UsersDraft;
use elastickv_sys::safety_rules::SafetyRule;
use elastickv_types::ErrorReason;
use tonic::{Code, Request, Response, Status};

use super::users::texts;
use super::{RpcResult, audit, backup, issuers, key_upkeep, ranges, sharing, users};
use crate::error_response::ErrorResponse;
use crate::listener::access::AccessClass;
use crate::listener::{AuthorizationRequest, Caller, ConnectionInfo};
use crate::node::Node;
use crate::{convert, quotas};

/// Enough to replace all users, quotas and mappings.
const MAX_CHANGES: usize = 40_000;

#[derive(Debug)]
pub struct SettingsService {
    pub node: Arc<Node>,
    pub backups: Arc<Backups>,
}

/// The settings after the changes so far.
struct Draft {
    users: UsersDraft,
    control: ControlSettings,
    unchecked: Vec<&'static str>,
}

impl SettingsService {
    async fn current(&self) -> Result<Draft, Status> {
        let node = &self.node;
        node.balancer.leader().await.map_err(|error| node.ranges_refusal(error))?;
        let group = node.control_group();
        group
            .wait_for_acknowledged_writes()
            .await
            .map_err(|error| ErrorResponse::read(group, &error.into()))?;
        let control = self.backups.control_settings().map_err(backup::refusal)?;
        Ok(Draft { users: node.draft_of_users().await?, control, unchecked: Vec::new() })
    }

    fn message(
        &self,
        users: &UsersDraft,
        control: Option<ControlSettings>,
    ) -> Result<v1::ClusterSettings, Status> {
        let node = &self.node;
        let rules = users.rules();
        let all = users.list().map_err(|error| node.refusal(error))?;
        let quota = |(resource, limit): (&String, &u64)| v1::Quota {
            resource: resource.clone(),
            limit_bytes: *limit,
        };
        let schedule = |control: &ControlSettings| v1::ScheduleBackupsRequest {
            schedule: control.schedule.as_ref().map(backup::schedule_message),
            not_needed: control.declines_backups,
            needed: false,
        };
        Ok(v1::ClusterSettings {
            users: all.iter().map(|user| node.user_message(user)).collect(),
            issuers: users.issuers().into_iter().map(issuers::issuer_message).collect(),
            quotas: rules.quotas.iter().map(quota).collect(),
            allows_public_data: rules.allows_public_data.unwrap_or(node.config.is_public_by_default()),
            key_policy: control.as_ref().map(|control| key_upkeep::policy_message(control.key_policy)),
            backups: control.as_ref().map(schedule),
            placement: control.and_then(|control| control.placement).map(convert::ranges::settings),
            journal: node.own_journal().is_ok().then(|| audit::settings_message(&rules)),
        })
    }

    /// Each kind of change gets the checks of its own RPC.
    async fn preview(&self, draft: &mut Draft, change: Option<Change>) -> Result<Outcome, Status> {
        let node = &*self.node;
        let missing = || ErrorResponse::malformed("the request contains no change");
        let change_rules =
            |change| draft.users.change_rules(&change).map_err(|error| node.rules_refusal(error));
        let before = draft.control.clone();
        let changes = match change.ok_or_else(missing)? {
            Change::User(request) => {
                let outcome = users::parse_change(request.change.ok_or_else(missing)?)
                    .and_then(|(change, ..)| draft.users.change_user(&request.name, &change))
                    .map_err(|error| node.user_refusal(error))?;
                return Ok(Outcome {
                    changes: outcome.has_changed,
                    lost_grants: texts(outcome.lost_grants),
                    replaces_token: outcome.replaces_token,
                    replaces_access_key: outcome.replaces_access_key,
                });
            }
            Change::Issuer(request) => {
                let name = request.name.clone();
                let change = issuers::parse_change(node, &draft.users, request).await?;
                draft.users.change_issuer(&name, &change).map_err(|error| node.user_refusal(error))?
            }
            Change::Sharing(request) => change_rules(sharing::parse_change(request)?)?,
            Change::Journal(request) => {
                change_rules(SharingChange::Journal(node.parse_journal_change(request)?))?
            }
            Change::KeyPolicy(request) => {
                let policy =
                    key_upkeep::changed_policy(before.key_policy, request.policy.unwrap_or_default());
                key_upkeep::check_policy(policy)?;
                draft.control.key_policy = policy;
                draft.control != before
            }
            Change::Backups(request) => {
                let (schedule, declines) = backup::parse_schedule(request)?;
                draft.unchecked.extend(backup::check_schedule(&self.backups, schedule.as_ref()).await?);
                draft.control.declines_backups =
                    declines.unwrap_or(before.declines_backups && schedule.is_none());
                draft.control.schedule = schedule;
                draft.control != before
            }
            Change::Placement(request) => {
                let settings =
                    ranges::changed_settings(before.placement.unwrap_or(DEFAULT_SETTINGS), &request);
                node.as_control_leader(|leader| async move { leader.check_settings(settings) }).await?;
                draft.control.placement = Some(settings);
                draft.control != before
            }
        };
        Ok(Outcome { changes, ..Outcome::default() })
    }
}

impl Settings for SettingsService {
    async fn get_settings(&self, _: Request<v1::GetSettingsRequest>) -> RpcResult<v1::ClusterSettings> {
        let Draft { users, control, .. } = self.current().await?;
        self.message(&users, Some(control)).map(Response::new)
    }

    async fn get_backup_settings(
        &self,
        request: Request<v1::GetBackupSettingsRequest>,
    ) -> RpcResult<v1::ClusterSettings> {
        let found =
            self.backups.planned_settings(backup::job_id(&request.get_ref().job_id)?).ok_or_else(|| {
                let text = "a new leader, or another restore, has discarded the settings of the backup";
                ErrorResponse::new(Code::Aborted, ErrorReason::BackupCancelled, text)
            })?;
        let users = self.node.store.users().draft_of_rows(&found.user_rows);
        let placement = found.placement.map(convert::ranges::settings);
        Ok(Response::new(v1::ClusterSettings { placement, ..self.message(&users, found.control)? }))
    }

    async fn preview_changes(
        &self,
        request: Request<v1::PreviewChangesRequest>,
    ) -> RpcResult<v1::PreviewChangesResponse> {
        let node = &self.node;
        let headers = request.metadata().as_ref().clone();
        let connection = request.extensions().get::<ConnectionInfo>().cloned();
        let (caller, v1::PreviewChangesRequest { changes }) = Caller::with_message(request);
        if changes.len() > MAX_CHANGES {
            return Err(ErrorResponse::malformed(format!("a preview can have {MAX_CHANGES} changes")).into());
        }
        let mut draft = self.current().await?;
        let old_rules = draft.users.rules();
        let next_call = AuthorizationRequest {
            class: AccessClass::Admin,
            path: &caller.path,
            connection: connection.as_ref(),
            headers: &headers,
        };
        let mut outcomes = Vec::new();
        for (position, change) in changes.into_iter().enumerate() {
            let checked = self.preview(&mut draft, change.request).await.and_then(|outcome| {
                if outcome.changes
                    && node.authorizer.authorize_among(draft.users.users(), &next_call).is_err()
                    && !SafetyRule::OwnLogin.is_disabled()
                {
                    let text = format!(
                        "this change would lock you out: {} would lose its login or its role admin",
                        caller.actor
                    );
                    return Err(ErrorResponse::precondition(ErrorReason::LockOut, text).into());
                }
                Ok(outcome)
            });
            outcomes.push(checked.map_err(|mut status| {
                status.metadata_mut().insert(CHANGE_HEADER, position.into());
                status
            })?);
            // The node may have only one thread for this loop and for its heartbeats.
            tokio::task::yield_now().await;
        }
        if outcomes.iter().any(|outcome| outcome.changes) {
            let checked = node.store.journal().check(caller.actor.rank(), CallEffect::Changes).await;
            checked.map_err(|error| node.refusal(error))?;
        }
        let tighter = quotas::tighter_quotas(&node.store, &old_rules, &draft.users.rules()).await;
        Ok(Response::new(v1::PreviewChangesResponse {
            outcomes,
            settings: Some(self.message(&draft.users, Some(draft.control))?),
            unchecked: texts(draft.unchecked),
            tighter_quotas: texts(tighter),
        }))
    }
}
