//! The rules that bind all users of a cluster. They are stored and loaded together with the users (ADR 96).

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::grants::{REDIS_DATABASES, Resource, ResourceKind};
use crate::journal_settings::{JournalChange, JournalSettings};

/// Each write is compared with the quotas.
const MAX_QUOTAS: usize = 1000;
/// The stored scripts and functions, which belong to no database.
pub const REDIS_CODE_RESOURCE: &str = "redis/code";

#[derive(Clone, PartialEq, Default, derive_more::Debug, Serialize, Deserialize)]
#[debug("SharingRules")]
pub struct SharingRules {
    /// `None` until an operator has decided.
    pub allows_public_data: Option<bool>,
    /// Limits in bytes, by the text of a resource. `kv:PREFIX*` limits the sum of its keys. Any other text with a
    /// final `*` is a default, which applies to each matching bucket, table, queue or Redis database.
    pub quotas: BTreeMap<String, u64>,
    /// `None` until an operator has changed the defaults.
    pub journal: Option<JournalSettings>,
}

#[derive(derive_more::Debug)]
pub enum SharingChange {
    PublicData(bool),
    #[debug("SetQuota")]
    SetQuota(String, u64),
    #[debug("RemoveQuota")]
    RemoveQuota(String),
    Journal(JournalChange),
}

impl SharingRules {
    /// The most specific quota for a resource such as `bucket:photos`.
    pub fn quota_of(&self, resource: &str) -> Option<(&str, u64)> {
        // The longest prefix has the longest text.
        let default = || {
            let matching = self.quotas.iter().filter(|(text, _)| {
                text.strip_suffix('*').is_some_and(|prefix| resource.starts_with(prefix))
            });
            matching.max_by_key(|(text, _)| text.len())
        };
        self.quotas.get_key_value(resource).or_else(default).map(|(text, limit)| (text.as_str(), *limit))
    }

    /// The text and the prefix of each quota for gRPC keys.
    pub fn key_prefixes(&self) -> impl Iterator<Item = (&str, &str)> {
        self.quotas.keys().filter_map(|text| Some((text.as_str(), text.strip_circumfix("kv:", '*')?)))
    }

    pub fn apply(&mut self, change: &SharingChange) -> Result<(), String> {
        match change {
            SharingChange::PublicData(is_allowed) => self.allows_public_data = Some(*is_allowed),
            SharingChange::SetQuota(resource, limit) => {
                check_quota_resource(resource)?;
                if self.quotas.len() >= MAX_QUOTAS && !self.quotas.contains_key(resource) {
                    return Err(format!(
                        "a cluster can have at most {MAX_QUOTAS} quotas; use defaults, such as bucket:shop-*"
                    ));
                }
                self.quotas.insert(resource.clone(), *limit);
            }
            SharingChange::RemoveQuota(resource) => {
                check_quota_resource(resource)?;
                self.quotas.remove(resource);
            }
            SharingChange::Journal(change) => {
                let mut settings = self.journal.clone().unwrap_or_default();
                settings.apply(change)?;
                if settings != self.journal.clone().unwrap_or_default() {
                    self.journal = Some(settings);
                }
            }
        }
        Ok(())
    }
}

/// The number of each Redis database, and its text in a quota.
pub fn redis_databases() -> impl Iterator<Item = (u8, String)> {
    (0..REDIS_DATABASES).map(|number| (number, format!("redis/{number}")))
}

fn check_quota_resource(text: &str) -> Result<(), String> {
    let is_valid = match Resource::parse(text) {
        Ok(Resource {
            kind: ResourceKind::Bucket | ResourceKind::Table | ResourceKind::Queue, name, ..
        }) => name.iter().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(byte)),
        Ok(Resource { kind: ResourceKind::Kv, is_prefix, .. }) => is_prefix,
        _ => {
            ["redis/*", REDIS_CODE_RESOURCE].contains(&text)
                || redis_databases().any(|(_, database)| database == text)
        }
    };
    if is_valid {
        return Ok(());
    }
    Err(format!(
        "{text:?} cannot have a quota; use bucket:NAME, table:NAME, queue:NAME, redis/DATABASE or kv:PREFIX*"
    ))
}

#[cfg(test)]
mod tests {
    use elastickv_fsm::record::assert_format;

    use super::*;

    #[test]
    fn the_most_specific_quota_applies() {
        let mut rules = SharingRules::default();
        for (text, limit) in [("bucket:*", 1), ("bucket:shop-*", 2), ("bucket:shop-big", 3), ("redis/1", 4)] {
            rules.apply(&SharingChange::SetQuota(text.into(), limit)).unwrap();
        }
        let limits = ["bucket:a", "bucket:shop-a", "bucket:shop-big", "redis/1", "redis/10", "table:a"]
            .map(|resource| rules.quota_of(resource).map(|(_, limit)| limit));
        assert_eq!(limits, [Some(1), Some(2), Some(3), Some(4), None, None]);
    }

    #[test]
    fn a_quota_that_would_not_be_enforced_is_refused() {
        for text in
            ["*", "bucket:a/b*", "redis:a*", "redis/0:a*", "redis/16", "redis/01", "kv:a", "channel:a", ""]
        {
            assert!(check_quota_resource(text).is_err(), "{text}");
        }
    }

    #[test]
    fn the_rules_keep_their_format() {
        let rules = SharingRules {
            allows_public_data: Some(true),
            quotas: [("kv:*".into(), 9)].into(),
            journal: None,
        };
        assert_format(&rules, b"\x93\xc3\x81\xa4kv:*\x09\xc0");
    }
}
