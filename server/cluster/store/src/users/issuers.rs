//! Changes the trusted issuers. Each is a row beside the users, so nodes load and confirm it in the same way.

use bytes::Bytes;
use elastickv_access::{
    Issuer, IssuerKeys, IssuerSettings, KeyRequests, Mapping, Role, Roles, SessionSecret, StoredTarget,
    TokenPattern, UserTable,
};
use elastickv_fsm::record;
use elastickv_txn::Consistency;
use elastickv_types::key_spaces::USERS;

use super::change::{ChangedRules, UserError, check_name};
use super::{ISSUER_TAG, UserRegistry};
use crate::error::StoreError;
use crate::kv::{Expiry, KeyUpdate};

const MAX_ISSUERS: usize = 16;
const MAX_MAPPINGS: usize = 500;

#[derive(Debug)]
pub enum IssuerChange {
    /// Adds the issuer, or changes its settings.
    Set(IssuerSettings, IssuerKeys),
    Remove,
    /// Replaces the mapping with the same pattern, if there is one.
    Map(TokenPattern, MappingTarget),
    Unmap(TokenPattern),
    /// Replaces the secret of its temporary credentials.
    Rotate,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum MappingTarget {
    User(String),
    Roles(Roles),
}

impl MappingTarget {
    /// Exactly one of both must be given.
    pub fn parse(user: String, roles: &[String]) -> Result<Self, UserError> {
        let parse_role = |text: &String| {
            let role = Role::OF_USERS.into_iter().find(|role| role.to_string() == *text);
            role.ok_or_else(|| invalid("the roles are monitor, operate and admin; for data, map to a user"))
        };
        match (user.is_empty(), roles.is_empty()) {
            (false, true) => Ok(Self::User(user)),
            (true, false) => roles.iter().map(parse_role).collect::<Result<_, _>>().map(Self::Roles),
            _ => Err(invalid("a mapping needs either a user or roles")),
        }
    }
}

/// An issuer with the mappings that are in force.
#[derive(Debug)]
pub struct ListedIssuer {
    pub issuer: Issuer,
    pub mappings: Vec<(TokenPattern, MappingTarget)>,
}

fn invalid(text: impl Into<String>) -> UserError {
    UserError::InvalidIssuer(text.into())
}

fn row_key(issuer: &Issuer) -> Bytes {
    [USERS, &[ISSUER_TAG], &issuer.id].concat().into()
}

fn put(issuer: &Issuer) -> KeyUpdate {
    KeyUpdate::Put { key: row_key(issuer), value: record::encode(issuer), expiry: Expiry::Never }
}

fn listed(table: &UserTable, issuer: &Issuer) -> ListedIssuer {
    let with_target = |mapping: &Mapping| {
        let target = match &mapping.target {
            StoredTarget::User(_) => MappingTarget::User(table.user_of(mapping)?.name.clone()),
            StoredTarget::Roles(roles) => MappingTarget::Roles(roles.clone()),
        };
        Some((mapping.pattern.clone(), target))
    };
    ListedIssuer {
        issuer: issuer.clone(),
        mappings: issuer.mappings.iter().filter_map(with_target).collect(),
    }
}

/// In the order of their names.
pub(super) fn list(table: &UserTable) -> Vec<ListedIssuer> {
    let mut issuers = Vec::from_iter(table.issuers().map(|issuer| listed(table, issuer)));
    issuers.sort_by(|one, other| one.issuer.name.cmp(&other.issuer.name));
    issuers
}

impl UserRegistry {
    /// The current issuers, in the order of their names.
    pub async fn list_issuers(&self) -> Result<Vec<ListedIssuer>, StoreError> {
        Ok(list(&*self.load(Consistency::Linearizable).await?))
    }

    /// The copy on this node.
    pub fn issuers(&self) -> Vec<Issuer> {
        self.users().table().issuers().cloned().collect()
    }

    pub fn key_requests(&self) -> &KeyRequests {
        &self.users().key_requests
    }

    /// Returns after the members that answer have loaded the change.
    pub async fn change_issuer(&self, name: &str, change: &IssuerChange) -> Result<ChangedRules, UserError> {
        let plan = |table: &UserTable| {
            let old = table.issuers().find(|issuer| issuer.name == name);
            Ok(match self.plan_issuer(table, name, change)? {
                Some(new) => (Some(&new) != old).then(|| put(&new)),
                None => old.map(|old| KeyUpdate::Delete { key: row_key(old) }),
            })
        };
        let has_changed = self.update_row(plan).await?;
        Ok(ChangedRules { has_changed, unconfirmed: self.announce().await })
    }

    /// Does nothing if the issuer was changed or removed while a node fetched the keys.
    pub async fn store_issuer_keys(&self, fetched_for: &Issuer, keys: &IssuerKeys) -> Result<(), UserError> {
        let plan = |table: &UserTable| {
            let current =
                table.issuers().find(|it| it.id == fetched_for.id && it.settings == fetched_for.settings);
            let outdated = current.filter(|issuer| issuer.keys != *keys);
            Ok(outdated.map(|issuer| put(&Issuer { keys: keys.clone(), ..issuer.clone() })))
        };
        if self.update_row(plan).await? {
            tracing::info!(issuer = fetched_for.name, "stored new keys of an issuer");
            self.announce().await;
        }
        Ok(())
    }

    /// Ends all temporary credentials.
    pub async fn replace_session_secrets(&self) -> Result<(), UserError> {
        for ListedIssuer { issuer, .. } in self.list_issuers().await? {
            self.change_issuer(&issuer.name, &IssuerChange::Rotate).await?;
        }
        Ok(())
    }

    pub(super) fn check_settings(
        &self,
        table: &UserTable,
        name: &str,
        settings: &IssuerSettings,
    ) -> Result<(), UserError> {
        check_name(name).map_err(invalid)?;
        settings.check().map_err(invalid)?;
        match table.issuers().find(|issuer| (issuer.name == name) != (issuer.settings.url == settings.url)) {
            // A subject is unique only within its issuer, so the mappings must not pass to another URL.
            Some(issuer) if issuer.name == name => Err(invalid(format!(
                "the issuer {name} has the URL {}; use another name, or remove it first",
                issuer.settings.url
            ))),
            Some(issuer) => Err(invalid(format!("the issuer {} already has this URL", issuer.name))),
            None if table.issuers().filter(|issuer| issuer.name != name).count() >= MAX_ISSUERS => {
                Err(invalid(format!("a cluster can trust at most {MAX_ISSUERS} issuers")))
            }
            None => Ok(()),
        }
    }

    /// The issuer after the change. `None` after a removal.
    pub(super) fn plan_issuer(
        &self,
        table: &UserTable,
        name: &str,
        change: &IssuerChange,
    ) -> Result<Option<Issuer>, UserError> {
        let old = table.issuers().find(|issuer| issuer.name == name);
        let mut issuer = match (old, change) {
            (Some(old), _) => old.clone(),
            (None, IssuerChange::Set(settings, keys)) => Issuer {
                id: self.random.bytes16(),
                name: name.to_owned(),
                settings: settings.clone(),
                keys: keys.clone(),
                mappings: Vec::new(),
                session_secret: self.new_session_secret(),
            },
            (None, _) => return Err(UserError::UnknownIssuer(name.to_owned())),
        };
        match change {
            IssuerChange::Set(settings, keys) => {
                self.check_settings(table, name, settings)?;
                if issuer.settings != *settings {
                    issuer.settings = settings.clone();
                    issuer.keys = keys.clone();
                }
            }
            IssuerChange::Remove => return Ok(None),
            IssuerChange::Map(pattern, target) => self.add_mapping(table, &mut issuer, pattern, target)?,
            IssuerChange::Unmap(pattern) => {
                let count = issuer.mappings.len();
                issuer.mappings.retain(|mapping| mapping.pattern != *pattern);
                // A typing error must not look like a revocation.
                if issuer.mappings.len() == count {
                    return Err(invalid(format!("the issuer {name} has no mapping for {pattern}")));
                }
            }
            IssuerChange::Rotate => issuer.session_secret = self.new_session_secret(),
        }
        Ok(Some(issuer))
    }

    fn add_mapping(
        &self,
        table: &UserTable,
        issuer: &mut Issuer,
        pattern: &TokenPattern,
        target: &MappingTarget,
    ) -> Result<(), UserError> {
        pattern.check().map_err(invalid)?;
        let target = match target {
            MappingTarget::User(name) => {
                StoredTarget::User(table.get(name).ok_or_else(|| self.unknown_user(table, name))?.id)
            }
            MappingTarget::Roles(roles) => StoredTarget::Roles(roles.clone()),
        };
        if issuer.mappings.iter().any(|mapping| mapping.pattern == *pattern && mapping.target == target) {
            return Ok(());
        }
        // A user whose row is damaged may return.
        let is_in_force = |mapping: &Mapping| table.has_target(mapping) || !table.is_complete();
        issuer.mappings.retain(|mapping| mapping.pattern != *pattern && is_in_force(mapping));
        if issuer.mappings.len() >= MAX_MAPPINGS {
            return Err(invalid(format!("an issuer can have at most {MAX_MAPPINGS} mappings; use prefixes")));
        }
        issuer.mappings.push(Mapping { id: self.random.bytes16(), pattern: pattern.clone(), target });
        issuer.mappings.sort_by(|one, other| one.pattern.cmp(&other.pattern));
        Ok(())
    }

    fn new_session_secret(&self) -> SessionSecret {
        let mut bytes = [0; 32];
        self.random.fill(&mut bytes);
        SessionSecret { created_ms: self.now_ms(), bytes }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pattern_that_would_match_more_or_less_than_it_says_is_refused() {
        let pattern = |audience: &str, claims: &[(&str, &str)]| TokenPattern {
            audience: audience.to_owned(),
            claims: claims.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect(),
        };
        assert!(pattern("kv", &[("sub", "repo:shop/*")]).check().is_ok());
        for wrong in [
            pattern("kv", &[]),
            pattern("", &[("sub", "a")]),
            pattern("*", &[("sub", "a")]),
            pattern("kv", &[("email", "*@example.com")]),
            pattern("kv", &[("sub", "a\nb")]),
        ] {
            assert!(wrong.check().is_err(), "{wrong}");
        }
    }
}
