//! Writes the settings of a cluster as a file. Lists are sorted, so that equal settings give equal files.

use std::collections::BTreeMap;

use elastickv_proto::v1;
use itertools::Itertools;

use super::{
    BackupsSection, IssuerEntry, JournalSection, KeyPolicySection, MappingEntry, OrOff, PlacementSection,
    PublicData, Rate, Role, SettingsFile, Size, Time, UserEntry, Window,
};

fn roles(names: &[String]) -> Vec<Role> {
    [Role::Monitor, Role::Operate, Role::Admin]
        .into_iter()
        .filter(|role| names.contains(&role.to_string()))
        .collect()
}

impl From<&v1::User> for UserEntry {
    fn from(user: &v1::User) -> Self {
        Self {
            roles: roles(&user.roles),
            grants: user.grants.iter().cloned().sorted().collect(),
            certificate: user.certificate,
            access_key: !user.access_key_id.is_empty(),
            connections: user.max_connections,
            rate: user.max_requests_per_second,
            valid_for: user
                .secrets_expire_ms
                .checked_sub(user.secrets_created_ms)
                .filter(|ms| *ms > 0)
                .map(Time),
            ..Self::default()
        }
    }
}

impl From<&v1::TokenMapping> for MappingEntry {
    fn from(mapping: &v1::TokenMapping) -> Self {
        let v1::TokenPattern { audience, claims } = mapping.pattern.clone().unwrap_or_default();
        Self {
            audience,
            claims: BTreeMap::from_iter(claims),
            user: mapping.user.clone(),
            roles: roles(&mapping.roles),
        }
    }
}

impl From<&v1::Issuer> for IssuerEntry {
    fn from(issuer: &v1::Issuer) -> Self {
        let v1::IssuerSettings { url, ca, max_session_seconds } = issuer.settings.clone().unwrap_or_default();
        Self {
            url,
            ca,
            ca_file: None,
            max_session: Time(1000 * u64::from(max_session_seconds)),
            mappings: issuer.mappings.iter().map(Into::into).collect(),
        }
    }
}

impl From<v1::KeyPolicy> for KeyPolicySection {
    fn from(v1::KeyPolicy { max_age_ms, window, rate, lock_within_ms }: v1::KeyPolicy) -> Self {
        Self {
            max_age: OrOff(max_age_ms.map(Time)),
            window: OrOff(window.map(|window| Window([window.start, window.end]))),
            rate: Rate(rate.unwrap_or(0)),
            lock_within: OrOff(lock_within_ms.map(Time)),
        }
    }
}

impl From<&v1::ScheduleBackupsRequest> for BackupsSection {
    fn from(v1::ScheduleBackupsRequest { schedule, not_needed, .. }: &v1::ScheduleBackupsRequest) -> Self {
        let schedule = schedule.as_ref();
        Self {
            target: OrOff(schedule.map(|it| it.url.clone())),
            every: schedule.map(|it| Time(it.every_ms)),
            full_every: schedule.map(|it| Time(it.full_every_ms)),
            keep: schedule.map(|it| Time(it.keep_ms)),
            max_gc_hold: schedule.map(|it| Time(it.max_hold_ms)),
            verify_rate: schedule.map(|it| Rate(it.verify_rate)),
            not_needed: *not_needed,
        }
    }
}

impl From<v1::PlacementSettings> for PlacementSection {
    fn from(
        v1::PlacementSettings { replicas, range_bytes, dead_after_ms, paused }: v1::PlacementSettings,
    ) -> Self {
        Self { replicas, range_size: Size(range_bytes), dead_after: Time(dead_after_ms), paused }
    }
}

impl From<&v1::JournalSettings> for JournalSection {
    fn from(v1::JournalSettings { keep_ms, max_bytes, marks }: &v1::JournalSettings) -> Self {
        Self {
            keep: Time(*keep_ms),
            max_size: Size(*max_bytes),
            marks: marks.iter().cloned().sorted().collect(),
        }
    }
}

impl From<&v1::ClusterSettings> for SettingsFile {
    fn from(settings: &v1::ClusterSettings) -> Self {
        let v1::ClusterSettings {
            users,
            issuers,
            quotas,
            allows_public_data,
            key_policy,
            backups,
            placement,
            journal,
        } = settings;
        Self {
            users: Some(users.iter().map(|user| (user.name.clone(), user.into())).collect()),
            issuers: Some(issuers.iter().map(|issuer| (issuer.name.clone(), issuer.into())).collect()),
            quotas: Some(
                quotas.iter().map(|quota| (quota.resource.clone(), Size(quota.limit_bytes))).collect(),
            ),
            public_data: Some(if *allows_public_data { PublicData::Allow } else { PublicData::Deny }),
            key_policy: key_policy.map(Into::into),
            backups: backups.as_ref().map(Into::into),
            placement: placement.map(Into::into),
            journal: journal.as_ref().map(Into::into),
        }
    }
}
