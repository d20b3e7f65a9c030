//! Previews of changes of the users, the issuers and the sharing rules (ADR 123).

use std::sync::Arc;

use elastickv_access::{
    Grant, IssuerKeys, IssuerSettings, SharingChange, SharingRules, User, UserTable, Users,
};
use elastickv_txn::Consistency;
use elastickv_types::Timestamp;
use tokio::sync::watch;

use super::change::{check_name, plan_rules};
use super::{IssuerChange, ListedIssuer, UserChange, UserError, UserRegistry, check_complete, issuers};
use crate::error::StoreError;
use crate::restore::RowMap;

/// A private copy of the users. Its changes are planned like real ones, but are never written.
#[derive(Debug)]
pub struct UsersDraft {
    registry: UserRegistry,
    users: Users,
}

/// What a change does to a user.
#[derive(Default, Debug)]
pub struct UserOutcome {
    pub has_changed: bool,
    /// The grants that the remaining ones do not include.
    pub lost_grants: Vec<Grant>,
    pub replaces_token: bool,
    pub replaces_access_key: bool,
}

impl UserRegistry {
    /// A draft of the current users.
    pub async fn draft(&self) -> Result<UsersDraft, StoreError> {
        Ok(self.draft_of(self.load(Consistency::Linearizable).await?))
    }

    /// A draft of the users in a backup.
    pub fn draft_of_rows(&self, rows: &RowMap) -> UsersDraft {
        let mut table = UserTable::new(Timestamp::ZERO);
        for (key, row) in rows {
            table.add(key, &row.value, &UserTable::default());
        }
        self.draft_of(Arc::new(table))
    }

    fn draft_of(&self, table: Arc<UserTable>) -> UsersDraft {
        let users = Users::new(watch::Sender::new(()));
        users.replace(table);
        UsersDraft { registry: self.clone(), users }
    }
}

impl UserOutcome {
    fn between(old: &User, new: &User) -> Self {
        let keys = old.secrets.access_key.as_ref().zip(new.secrets.access_key.as_ref());
        Self {
            has_changed: old != new,
            lost_grants: old
                .grants
                .iter()
                .filter(|grant| !grant.is_included_in(&new.grants))
                .cloned()
                .collect(),
            replaces_token: old.secrets.token_hash != new.secrets.token_hash,
            replaces_access_key: keys.is_some_and(|(old, new)| old != new),
        }
    }
}

impl UsersDraft {
    /// Identifies clients as a node would after the changes.
    pub fn users(&self) -> &Users {
        &self.users
    }

    /// In the order of their names.
    pub fn list(&self) -> Result<Vec<User>, StoreError> {
        let table = self.users.table();
        check_complete(&table)?;
        Ok(table.users().cloned().collect())
    }

    pub fn issuers(&self) -> Vec<ListedIssuer> {
        issuers::list(&self.users.table())
    }

    pub fn rules(&self) -> Arc<SharingRules> {
        self.users.rules()
    }

    pub fn change_user(&self, name: &str, change: &UserChange) -> Result<UserOutcome, UserError> {
        check_name(name).map_err(UserError::Invalid)?;
        let changed = self.registry.plan_change(&self.users.table(), name, change)?;
        let outcome = match self.users.table().get(name).zip(changed.user.as_ref()) {
            Some((old, new)) => UserOutcome::between(old, new),
            None => UserOutcome { has_changed: changed.has_changed, ..UserOutcome::default() },
        };
        self.users.edit(|table| table.set_user(name, changed.user));
        Ok(outcome)
    }

    /// Makes the checks of [`IssuerChange::Set`] before a node contacts the issuer. Returns the stored keys if the
    /// settings are unchanged, because such a request must also work during an outage of the issuer.
    pub fn prepare_issuer(
        &self,
        name: &str,
        settings: &IssuerSettings,
    ) -> Result<Option<IssuerKeys>, UserError> {
        let table = self.users.table();
        self.registry.check_settings(&table, name, settings)?;
        let same = table.issuers().find(|issuer| issuer.name == name && issuer.settings == *settings);
        Ok(same.map(|issuer| issuer.keys.clone()))
    }

    /// Returns whether the issuer has changed.
    pub fn change_issuer(&self, name: &str, change: &IssuerChange) -> Result<bool, UserError> {
        let new = self.registry.plan_issuer(&self.users.table(), name, change)?;
        let has_changed = self.users.table().issuers().find(|old| old.name == name) != new.as_ref();
        if has_changed {
            self.users.edit(|table| table.set_issuer(name, new));
        }
        Ok(has_changed)
    }

    /// Returns whether the rules have changed.
    pub fn change_rules(&self, change: &SharingChange) -> Result<bool, UserError> {
        let rules = plan_rules(&self.users.table(), change)?;
        let has_changed = rules != *self.rules();
        self.users.edit(|table| table.rules = Arc::new(rules));
        Ok(has_changed)
    }
}
