//! Turns the file into the requests of the single commands. Additions come before removals.
//!
//! A step may change nothing. The servers decide that, because only they can compare secrets and grants.

use std::collections::BTreeMap;

use elastickv_proto::v1;
use elastickv_proto::v1::change_issuer_request::Change as IssuerChange;
use elastickv_proto::v1::change_sharing_request::Change as SharingChange;
use elastickv_proto::v1::change_user_request::Change as UserChange;
use elastickv_proto::v1::settings_change::Request;
use elastickv_types::millis;
use itertools::Itertools;

use super::args::ApplyArgs;
use super::secrets::{SecretKind, Secrets};
use crate::backup::schedule::DEFAULT_SCHEDULE;
use crate::client::contexts::did_you_mean;
use crate::error::CliError;
use crate::settings_file::{
    BackupsSection, IssuerEntry, JournalSection, KeyPath, KeyPolicySection, MappingEntry, PlacementSection,
    PublicData, Rate, Role, SettingsFile, Size, SourceText, Time, UserEntry, Window,
};
use crate::users::issuers::read_ca;

pub(super) struct ApplyStep {
    /// The part of the file that asks for this step.
    pub at: KeyPath,
    pub request: Request,
}

pub(super) struct PlannedSteps {
    pub steps: Vec<ApplyStep>,
    /// The entries that only `--prune` would remove.
    pub kept: Vec<KeyPath>,
}

pub(super) struct Planner<'a> {
    pub source: &'a SourceText,
    pub args: &'a ApplyArgs,
    pub wanted: &'a SettingsFile,
    pub current: &'a SettingsFile,
}

fn step(at: KeyPath, request: Request) -> ApplyStep {
    ApplyStep { at, request }
}

fn user_step(name: &str, change: UserChange) -> ApplyStep {
    let request = v1::ChangeUserRequest { name: name.to_owned(), change: Some(change) };
    step(KeyPath::of("users").join(name), Request::User(request))
}

fn issuer_step(at: KeyPath, name: &str, change: IssuerChange) -> ApplyStep {
    step(at, Request::Issuer(v1::ChangeIssuerRequest { name: name.to_owned(), change: Some(change) }))
}

fn issuer_removal(name: &str) -> ApplyStep {
    issuer_step(KeyPath::of("issuers").join(name), name, IssuerChange::Remove(Default::default()))
}

fn sharing_step(at: KeyPath, change: SharingChange) -> ApplyStep {
    step(at, Request::Sharing(v1::ChangeSharingRequest { change: Some(change) }))
}

fn pattern(mapping: &MappingEntry) -> v1::TokenPattern {
    v1::TokenPattern {
        audience: mapping.audience.clone(),
        claims: mapping.claims.clone().into_iter().collect(),
    }
}

fn has_same_pattern(one: &MappingEntry, other: &MappingEntry) -> bool {
    one.audience == other.audience && one.claims == other.claims
}

fn texts(roles: &[Role]) -> Vec<String> {
    roles.iter().map(Role::to_string).collect()
}

fn entry<'a, T>(section: &'a Option<BTreeMap<String, T>>, name: &str) -> Option<&'a T> {
    section.as_ref()?.get(name)
}

/// The names that the cluster has, although the file has their section and does not list them.
fn unlisted<'a, T>(
    current: &'a Option<BTreeMap<String, T>>,
    wanted: &Option<BTreeMap<String, T>>,
) -> Vec<&'a str> {
    let Some((current, wanted)) = current.as_ref().zip(wanted.as_ref()) else { return Vec::new() };
    current.keys().filter(|name| !wanted.contains_key(*name)).map(String::as_str).collect()
}

fn quota_step((resource, size): (&String, &Size)) -> ApplyStep {
    let quota = v1::Quota { resource: resource.clone(), limit_bytes: size.0 };
    sharing_step(KeyPath::of("quotas").join(resource), SharingChange::SetQuota(quota))
}

fn key_policy_step(KeyPolicySection { max_age, window, rate, lock_within }: &KeyPolicySection) -> ApplyStep {
    let Window([start, end]) = window.0.unwrap_or(Window([0, 0]));
    let policy = v1::KeyPolicy {
        max_age_ms: Some(max_age.0.map_or(0, |time| time.0)),
        window: Some(v1::DailyWindow { start, end }),
        rate: Some(rate.0),
        lock_within_ms: Some(lock_within.0.map_or(0, |time| time.0)),
    };
    let request = v1::SetKeyPolicyRequest { policy: Some(policy), ..Default::default() };
    step(KeyPath::of("key-policy"), Request::KeyPolicy(request))
}

fn placement_step(
    &PlacementSection { replicas, range_size, dead_after, paused }: &PlacementSection,
) -> ApplyStep {
    let request = v1::ConfigurePlacementRequest {
        replicas: Some(replicas),
        range_bytes: Some(range_size.0),
        dead_after_ms: Some(dead_after.0),
        paused: Some(paused),
        dry_run: false,
    };
    step(KeyPath::of("placement"), Request::Placement(request))
}

impl Planner<'_> {
    pub fn plan(&self, secrets: &mut Secrets<'_>) -> Result<PlannedSteps, CliError> {
        let SettingsFile { users, issuers, quotas, public_data, key_policy, backups, placement, journal } =
            self.wanted;
        let mut steps = Vec::new();
        // Only a real write proves a target. If that fails, nothing else has changed yet.
        steps.extend(backups.as_ref().map(|section| self.backups_step(section)).transpose()?);
        steps.extend(journal.as_ref().map(|section| self.journal_step(section)));
        // A new administrator must exist before the last one loses its role.
        for (name, user) in
            users.iter().flatten().sorted_by_key(|(_, user)| !user.roles.contains(&Role::Admin))
        {
            steps.push(self.user_step(name, user, secrets)?);
        }
        let replaced = self.replaced_issuers();
        steps.extend(replaced.iter().copied().map(issuer_removal));
        for (name, issuer) in issuers.iter().flatten() {
            steps.extend(self.issuer_steps(name, issuer)?);
        }
        if let Some((resource, _)) = quotas.iter().flatten().find(|(_, size)| size.0 == 0) {
            let text = "expected a size above zero; for no limit, remove the entry, and add --prune";
            return Err(self.source.error(&KeyPath::of("quotas").join(resource), text));
        }
        steps.extend(quotas.iter().flatten().map(quota_step));
        if let Some(switch) = public_data.filter(|_| *public_data != self.current.public_data) {
            steps.push(sharing_step(
                KeyPath::of("public-data"),
                SharingChange::AllowPublicData(switch == PublicData::Allow),
            ));
        }
        steps.extend(key_policy.as_ref().map(key_policy_step));
        steps.extend(self.mapping_removals(&replaced));
        let removals = self.removals(&replaced);
        let mut kept = Vec::new();
        if self.args.prune {
            steps.extend(removals);
        } else {
            kept.extend(removals.into_iter().map(|removal| removal.at));
        }
        // Placement moves the rows of the users, which would delay the other steps.
        steps.extend(placement.as_ref().map(placement_step));
        Ok(PlannedSteps { steps, kept })
    }

    fn backups_step(&self, section: &BackupsSection) -> Result<ApplyStep, CliError> {
        let at = KeyPath::of("backups");
        let BackupsSection { target, every, full_every, keep, max_gc_hold, verify_rate, not_needed } =
            section;
        if *not_needed && target.0.is_some() {
            return Err(self.source.error(&at.join("not-needed"), "this needs the target off"));
        }
        if *verify_rate == Some(Rate(0)) {
            return Err(self.source.error(&at.join("verify-rate"), "this rate cannot be unlimited"));
        }
        let or = |given: &Option<Time>, default| given.map_or(default, |time| time.0);
        let schedule = target.0.clone().map(|url| v1::BackupSchedule {
            url,
            every_ms: or(every, DEFAULT_SCHEDULE.every_ms),
            full_every_ms: or(full_every, DEFAULT_SCHEDULE.full_every_ms),
            keep_ms: or(keep, DEFAULT_SCHEDULE.keep_ms),
            max_hold_ms: or(max_gc_hold, DEFAULT_SCHEDULE.max_hold_ms),
            verify_rate: verify_rate.map_or(DEFAULT_SCHEDULE.verify_rate, |rate| rate.0),
        });
        Ok(step(
            at,
            Request::Backups(v1::ScheduleBackupsRequest {
                schedule,
                not_needed: *not_needed,
                needed: !not_needed,
            }),
        ))
    }

    fn journal_step(&self, JournalSection { keep, max_size, marks }: &JournalSection) -> ApplyStep {
        let current = self.current.journal.iter().flat_map(|journal| &journal.marks);
        let request = v1::ConfigureJournalRequest {
            keep_ms: Some(keep.0),
            max_bytes: Some(max_size.0),
            mark: marks.clone(),
            unmark: current.filter(|mark| !marks.contains(mark)).cloned().collect(),
        };
        step(KeyPath::of("journal"), Request::Journal(request))
    }

    fn user_step(
        &self,
        name: &str,
        user: &UserEntry,
        secrets: &mut Secrets<'_>,
    ) -> Result<ApplyStep, CliError> {
        if user.access_key_id.is_some() != user.secret_access_key.is_some() {
            let text = "give both access-key-id and secret-access-key, or neither";
            return Err(self.source.error(&KeyPath::of("users").join(name), text));
        }
        if let Some(position) = user.grants.iter().position(|grant| !grant.contains('=')) {
            let at = KeyPath::of("users").join(name).join("grants").join(position);
            return Err(self.source.error(&at, "expected ACTIONS=RESOURCE; a role belongs into roles"));
        }
        let current = entry(&self.current.users, name);
        let access_key = user.access_key || user.access_key_id.is_some();
        let needs_key = access_key && current.is_none_or(|current| !current.access_key);
        let has_other_login =
            user.certificate || access_key || self.mappings().any(|mapping| mapping.user == name);
        let needs_token = current.is_none() && (secrets.has_directory() || !has_other_login);
        let set = v1::change_user_request::Set {
            privileges: [texts(&user.roles), user.grants.clone()].concat(),
            certificate: user.certificate,
            max_connections: user.connections,
            max_requests_per_second: user.rate,
            lifetime_ms: user.valid_for.map_or(0, |time| time.0),
            token: secrets.get(name, SecretKind::Token, user.token.as_ref(), needs_token)?,
            access_key,
            access_key_id: secrets.get(
                name,
                SecretKind::AccessKeyId,
                user.access_key_id.as_ref(),
                needs_key,
            )?,
            secret_access_key: secrets.get(
                name,
                SecretKind::SecretAccessKey,
                user.secret_access_key.as_ref(),
                needs_key,
            )?,
            keep_old_ms: self.args.keep_old.map_or(0, millis),
        };
        Ok(user_step(name, UserChange::Set(set)))
    }

    fn mappings(&self) -> impl Iterator<Item = &MappingEntry> {
        self.wanted.issuers.iter().flatten().flat_map(|(_, issuer)| &issuer.mappings)
    }

    /// The URL of an issuer cannot change, and no two issuers have the same one. So `--prune` removes these first.
    fn replaced_issuers(&self) -> Vec<&str> {
        let wanted = || self.wanted.issuers.iter().flatten();
        let is_in_the_way = |(name, old): &(&String, &IssuerEntry)| {
            self.args.prune && wanted().any(|(new_name, new)| (new_name == *name) != (new.url == old.url))
        };
        self.current.issuers.iter().flatten().filter(is_in_the_way).map(|(name, _)| name.as_str()).collect()
    }

    fn issuer_steps(&self, name: &str, issuer: &IssuerEntry) -> Result<Vec<ApplyStep>, CliError> {
        let at = KeyPath::of("issuers").join(name);
        let ca = match &issuer.ca_file {
            Some(_) if !issuer.ca.is_empty() => {
                return Err(self.source.error(&at, "give either ca or ca-file"));
            }
            Some(path) => read_ca(&self.source.resolve(path))
                .map_err(|error| self.source.locate(&at.join("ca-file"), error))?,
            None => issuer.ca.clone(),
        };
        let max_session_seconds = issuer.max_session.0.div_ceil(1000).try_into().unwrap_or(u32::MAX);
        let settings = v1::IssuerSettings { url: issuer.url.clone(), ca, max_session_seconds };
        let mut steps = vec![issuer_step(at.clone(), name, IssuerChange::Set(settings))];
        for (position, mapping) in issuer.mappings.iter().enumerate() {
            let at = at.join("mappings").join(position);
            if issuer.mappings.iter().take(position).any(|earlier| has_same_pattern(earlier, mapping)) {
                return Err(self.source.error(&at, "an earlier mapping has the same audience and claims"));
            }
            self.check_mapped_user(&at.join("user"), &mapping.user)?;
            let mapping = v1::TokenMapping {
                pattern: Some(pattern(mapping)),
                user: mapping.user.clone(),
                roles: texts(&mapping.roles),
            };
            steps.push(issuer_step(at, name, IssuerChange::Map(mapping)));
        }
        Ok(steps)
    }

    /// `--prune` would remove the user after the servers have accepted its mapping.
    fn check_mapped_user(&self, at: &KeyPath, user: &str) -> Result<(), CliError> {
        match &self.wanted.users {
            Some(users) if self.args.prune && !user.is_empty() && !users.contains_key(user) => {
                let suggestion = did_you_mean(user, users.keys().map(String::as_str));
                Err(self.source.error(at, format!("the file has no user {user:?}{suggestion}")))
            }
            _ => Ok(()),
        }
    }

    /// The mappings belong to their issuer, as the grants belong to their user. So they do not need `--prune`.
    fn mapping_removals(&self, replaced: &[&str]) -> Vec<ApplyStep> {
        let mut steps = Vec::new();
        for (name, issuer) in
            self.wanted.issuers.iter().flatten().filter(|(name, _)| !replaced.contains(&name.as_str()))
        {
            for old in entry(&self.current.issuers, name).iter().flat_map(|old| &old.mappings) {
                if !issuer.mappings.iter().any(|new| has_same_pattern(old, new)) {
                    steps.push(issuer_step(
                        KeyPath::of("issuers").join(name),
                        name,
                        IssuerChange::Unmap(pattern(old)),
                    ));
                }
            }
        }
        steps
    }

    fn removals(&self, replaced: &[&str]) -> Vec<ApplyStep> {
        let Self { current, wanted, .. } = self;
        let issuers =
            unlisted(&current.issuers, &wanted.issuers).into_iter().filter(|name| !replaced.contains(name));
        let users = unlisted(&current.users, &wanted.users).into_iter();
        let quota_removal = |resource: &str| {
            sharing_step(
                KeyPath::of("quotas").join(resource),
                SharingChange::RemoveQuota(resource.to_owned()),
            )
        };
        issuers
            .map(issuer_removal)
            .chain(users.map(|name| user_step(name, UserChange::Remove(Default::default()))))
            .chain(unlisted(&current.quotas, &wanted.quotas).into_iter().map(quota_removal))
            .collect()
    }
}
