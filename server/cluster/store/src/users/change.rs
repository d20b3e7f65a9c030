//! Adds, changes and removes users, with optimistic concurrency.
//!
//! Some rules concern all users: names are unique, and one administrator must remain. A change is therefore planned on
//! the whole table, and commits only if the version row is unchanged. After a conflict, the node plans it again.

use std::num::NonZeroU32;
use std::time::Duration;

use elastickv_access::{
    Grant, ResourceKind, Role, Roles, SharingChange, SharingRules, StoredAccessKey, TOKEN_PREFIX, User,
    UserLimits, UserSecrets, UserTable, hash_token,
};
use elastickv_fsm::record;
use elastickv_txn::{Consistency, ExpectedKeyState, KeyCondition};
use elastickv_types::key_spaces::{SHARING_RULES, USERS};
use elastickv_types::{NodeName, Timestamp, millis};
use futures_util::future::join_all;
use tokio::time::Instant;

use super::{ReloadUsers, USER_TAG, UserDefinition, UserRegistry, VERSION_KEY, check_complete};
use crate::calls::MemberInfo;
use crate::error::{ErrorKind, StoreError};
use crate::kv::Requester;
use crate::kv::{AtomicWrite, Expiry, KeyUpdate};

const MAX_USERS: usize = 10_000;
/// Each request of a user carries all its grants.
const MAX_GRANTS: usize = 64;
const MAX_NAME_BYTES: usize = 64;
/// How long a change waits until all members have loaded it.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug, thiserror::Error)]
pub enum UserError {
    #[error("{0}")]
    Unknown(String),
    #[error("{0}")]
    Exists(String),
    #[error("{0}")]
    Invalid(String),
    #[error("{0} is the last user with the role admin, and the access file lists no administrator")]
    LastAdministrator(String),
    /// The text never has the secret.
    #[error("{0}")]
    UnusableSecret(String),
    #[error("there is no issuer {0:?}")]
    UnknownIssuer(String),
    #[error("{0}")]
    InvalidIssuer(String),
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// A lifetime of zero means forever.
pub(super) fn end_of_secrets(created_ms: u64, lifetime: Duration) -> Option<u64> {
    (!lifetime.is_zero()).then(|| created_ms.saturating_add(millis(lifetime)))
}

/// Roles and grants.
#[derive(Default, Debug)]
pub struct Privileges {
    roles: Roles,
    grants: Vec<Grant>,
}

#[derive(Debug)]
pub enum UserChange {
    Add {
        privileges: Privileges,
        certificate: bool,
        access_key: bool,
        /// How long the secrets are valid. Zero means forever.
        lifetime: Duration,
    },
    /// Adds the user, or makes it match.
    Set(UserDefinition),
    Remove,
    Grant(Privileges),
    Revoke(Privileges),
    SuspendScripts,
    /// A user that has an access key always gets a new one.
    Rotate {
        access_key: bool,
        keep_old: Duration,
        /// As for `Add`. `None` gives the new secrets the lifetime that the old ones had.
        lifetime: Option<Duration>,
    },
    /// `None` keeps a limit, and zero removes it.
    Limit {
        connections: Option<u32>,
        requests_per_second: Option<u32>,
    },
}

/// The cluster never shows these secrets again.
#[derive(derive_more::Debug)]
#[debug("NewSecrets")]
pub struct NewSecrets {
    pub token: String,
    pub secret_access_key: Option<String>,
}

#[derive(Debug)]
pub struct ChangedUser {
    /// `None` after a removal.
    pub user: Option<User>,
    pub has_changed: bool,
    pub secrets: Option<NewSecrets>,
    /// The members that may still use the earlier state.
    pub unconfirmed: Vec<NodeName>,
}

#[derive(Debug)]
pub struct ChangedRules {
    pub has_changed: bool,
    /// The members that may still use the earlier rules.
    pub unconfirmed: Vec<NodeName>,
}

impl Privileges {
    /// Each text is a role or a grant.
    pub fn parse(texts: &[String]) -> Result<Self, UserError> {
        if texts.len() > MAX_GRANTS + Role::OF_USERS.len() {
            return Err(too_many_grants());
        }
        let mut privileges = Self::default();
        for text in texts {
            match Role::OF_USERS.into_iter().find(|role| role.to_string() == *text) {
                Some(role) => {
                    privileges.roles.insert(role);
                }
                None => privileges.grants.push(text.parse().map_err(UserError::Invalid)?),
            }
        }
        Ok(privileges)
    }

    pub(super) fn grant_to(&self, user: &mut User) -> Result<(), UserError> {
        user.roles.extend(&self.roles);
        for grant in &self.grants {
            grant.add_to(&mut user.grants);
            // Provisioning that repeats `all=*` must not end a suspension.
            if grant.kind() == ResourceKind::Scripts {
                user.are_scripts_suspended = false;
            }
        }
        if user.grants.len() > MAX_GRANTS { Err(too_many_grants()) } else { Ok(()) }
    }

    /// There are no exceptions to a grant. So a revocation that would leave the access in place is refused.
    fn revoke_from(&self, user: &mut User) -> Result<(), UserError> {
        user.roles.retain(|role| !self.roles.contains(role));
        for grant in &self.grants {
            grant.remove_from(&mut user.grants);
        }
        match self.grants.iter().find_map(|grant| Some((grant, grant.remains_in(&user.grants)?))) {
            Some((revoked, other)) => Err(UserError::Invalid(format!(
                "revoking {revoked} would have no full effect, because {} also has {other}; revoke that grant too",
                user.name
            ))),
            None => Ok(()),
        }
    }
}

pub(super) fn plan_rules(table: &UserTable, change: &SharingChange) -> Result<SharingRules, UserError> {
    let mut rules = SharingRules::clone(&table.rules);
    rules.apply(change).map_err(UserError::Invalid)?;
    Ok(rules)
}

fn too_many_grants() -> UserError {
    UserError::Invalid(format!(
        "a user can have at most {MAX_GRANTS} grants; use prefixes, such as table:shop-*"
    ))
}

/// Names appear in logs and in the history. Redis clients use `default` for any user.
pub(super) fn check_name(name: &str) -> Result<(), String> {
    let is_allowed = |letter: char| letter.is_ascii_alphanumeric() || matches!(letter, '.' | '_' | '-' | '@');
    let begins_well = name.starts_with(|letter: char| letter.is_ascii_alphanumeric());
    if begins_well && name.len() <= MAX_NAME_BYTES && name.chars().all(is_allowed) && name != "default" {
        return Ok(());
    }
    Err(format!(
        "{name:?} is not a valid name: use up to {MAX_NAME_BYTES} letters, digits and . _ - @, but not \"default\""
    ))
}

impl UserRegistry {
    /// Returns after the members that answer have loaded the change.
    pub async fn change(&self, name: &str, change: &UserChange) -> Result<ChangedUser, UserError> {
        check_name(name).map_err(UserError::Invalid)?;
        let deadline = Instant::now() + self.kv.router().request_timeout();
        let mut changed = loop {
            let table = self.load(Consistency::Linearizable).await?;
            let changed = self.plan_change(&table, name, change)?;
            match self.write_user(&table, name, &changed).await {
                Err(error) if error.kind() == ErrorKind::Conflict && Instant::now() < deadline => {}
                result => break result.map(|()| changed)?,
            }
        };
        changed.unconfirmed = self.announce().await;
        Ok(changed)
    }

    /// Like [`Self::change`], for the rules.
    pub async fn change_rules(&self, change: &SharingChange) -> Result<ChangedRules, UserError> {
        let plan = |table: &UserTable| {
            let rules = plan_rules(table, change)?;
            let value = record::encode(&rules);
            let put = KeyUpdate::Put { key: SHARING_RULES.into(), value, expiry: Expiry::Never };
            Ok((rules != *table.rules).then_some(put))
        };
        Ok(ChangedRules { has_changed: self.update_row(plan).await?, unconfirmed: self.announce().await })
    }

    /// Writes the row that `plan` returns for the current table. Returns false if there is none.
    pub(super) async fn update_row(
        &self,
        plan: impl Fn(&UserTable) -> Result<Option<KeyUpdate>, UserError>,
    ) -> Result<bool, UserError> {
        let deadline = Instant::now() + self.kv.router().request_timeout();
        loop {
            let table = self.load(Consistency::Linearizable).await?;
            let Some(update) = plan(&table)? else { return Ok(false) };
            match self.write_row(&table, update).await {
                Err(error) if error.kind() == ErrorKind::Conflict && Instant::now() < deadline => {}
                result => return Ok(result.map(|()| true)?),
            }
        }
    }

    /// Makes all members load a change. Returns those that have not confirmed it.
    pub(super) async fn announce(&self) -> Vec<NodeName> {
        let reload = ReloadUsers(self.clone());
        let confirm = async |member: MemberInfo| {
            self.kv
                .router()
                .call_member(&reload, member.id, &(), CONFIRMATION_TIMEOUT)
                .await
                .is_err()
                .then_some(member.name)
        };
        join_all(self.kv.router().members().into_iter().map(confirm)).await.into_iter().flatten().collect()
    }

    pub(super) fn unknown_user(&self, all: &UserTable, name: &str) -> UserError {
        if let Err(damage) = check_complete(all) {
            return damage.into();
        }
        UserError::Unknown(if self.authenticator.file_lists(name) {
            format!(
                "{name} is not a user of the cluster, but an entry of the access file; edit that file instead"
            )
        } else {
            format!("there is no user {name:?}")
        })
    }

    pub(super) fn plan_change(
        &self,
        all: &UserTable,
        name: &str,
        change: &UserChange,
    ) -> Result<ChangedUser, UserError> {
        let now_ms = self.now_ms();
        let old = all.get(name);
        let (mut user, mut secrets) = match change {
            UserChange::Add { certificate, access_key, lifetime, .. } => {
                let (user, shown) = self.new_user(all, name, *access_key, *lifetime)?;
                (User { accepts_certificate: *certificate, ..user }, Some(shown))
            }
            UserChange::Set(_) if old.is_none() => (self.new_user(all, name, false, Duration::ZERO)?.0, None),
            _ => (old.cloned().ok_or_else(|| self.unknown_user(all, name))?, None),
        };
        match change {
            UserChange::Add { privileges, .. } | UserChange::Grant(privileges) => {
                privileges.grant_to(&mut user)?
            }
            UserChange::Set(definition) => self.define(all, &mut user, definition)?,
            UserChange::Revoke(privileges) => privileges.revoke_from(&mut user)?,
            UserChange::Rotate { access_key, keep_old, lifetime } => {
                let has_access_key = *access_key || user.secrets.access_key.is_some();
                let lifetime = lifetime.unwrap_or(user.secrets.lifetime());
                let (stored, shown) = self.new_secrets(has_access_key, now_ms, lifetime)?;
                self.replace_secrets(&mut user, stored, *keep_old);
                secrets = Some(shown);
            }
            UserChange::Limit { connections, requests_per_second } => {
                let limits = &mut user.limits;
                limits.connections = connections.map_or(limits.connections, NonZeroU32::new);
                limits.requests_per_second =
                    requests_per_second.map_or(limits.requests_per_second, NonZeroU32::new);
            }
            UserChange::SuspendScripts => user.are_scripts_suspended = true,
            UserChange::Remove => {}
        }
        let user = (!matches!(change, UserChange::Remove)).then_some(user);
        self.check_administrator_remains(all, name, user.as_ref())?;
        Ok(ChangedUser { has_changed: user.as_ref() != old, user, secrets, unconfirmed: Vec::new() })
    }

    /// `new` is the user after the change, or `None` after a removal.
    fn check_administrator_remains(
        &self,
        all: &UserTable,
        name: &str,
        new: Option<&User>,
    ) -> Result<(), UserError> {
        let is_admin = |user: &User| user.roles.contains(&Role::Admin);
        let has_other_admin = || {
            self.authenticator.file_has_administrator()
                || all
                    .users()
                    .any(|other| other.name != name && is_admin(other) && other.can_log_in(self.now_ms()))
        };
        if all.get(name).is_some_and(is_admin) && !new.is_some_and(is_admin) && !has_other_admin() {
            return Err(UserError::LastAdministrator(name.to_owned()));
        }
        Ok(())
    }

    /// The user has no privileges yet.
    fn new_user(
        &self,
        all: &UserTable,
        name: &str,
        has_access_key: bool,
        lifetime: Duration,
    ) -> Result<(User, NewSecrets), UserError> {
        self.check_new_user(all, name)?;
        let now_ms = self.now_ms();
        let (stored, shown) = self.new_secrets(has_access_key, now_ms, lifetime)?;
        let user = User {
            id: self.random.bytes16(),
            name: name.to_owned(),
            roles: Roles::new(),
            grants: Vec::new(),
            accepts_certificate: false,
            limits: UserLimits::default(),
            created_ms: now_ms,
            secrets: stored,
            old_secrets: None,
            are_scripts_suspended: false,
            replaced_secrets: Vec::new(),
        };
        Ok((user, shown))
    }

    fn check_new_user(&self, all: &UserTable, name: &str) -> Result<(), UserError> {
        if all.get(name).is_some() {
            Err(UserError::Exists(format!("the user {name} already exists")))
        } else if self.authenticator.file_lists(name) {
            Err(UserError::Exists(format!("the access file already lists {name}")))
        } else if all.users().len() >= MAX_USERS {
            Err(UserError::Invalid(format!("a cluster can have at most {MAX_USERS} users")))
        } else {
            Ok(())
        }
    }

    pub(super) fn now_ms(&self) -> u64 {
        self.kv.router().groups().control().clock().wall_time().unix_ms()
    }

    pub(super) fn replace_secrets(&self, user: &mut User, new: UserSecrets, keep_old: Duration) {
        user.remember_replaced(&new);
        user.replace_secrets(new, self.now_ms(), keep_old);
    }

    fn new_secrets(
        &self,
        has_access_key: bool,
        created_ms: u64,
        lifetime: Duration,
    ) -> Result<(UserSecrets, NewSecrets), UserError> {
        let expires_ms = end_of_secrets(created_ms, lifetime);
        let random = |length| {
            let mut bytes = vec![0; length];
            self.random.fill(&mut bytes);
            hex::encode(bytes)
        };
        let token = format!("{TOKEN_PREFIX}{}", random(24));
        // The id and the secret have the same lengths as on AWS.
        let access_key = has_access_key
            .then(|| StoredAccessKey { id: format!("EK{}", random(9).to_uppercase()), secret: random(20) });
        let secret_access_key = access_key.as_ref().map(|key| key.secret.clone());
        let stored = UserSecrets { created_ms, token_hash: hash_token(&token), access_key, expires_ms };
        Ok((stored, NewSecrets { token, secret_access_key }))
    }

    async fn write_user(&self, all: &UserTable, name: &str, changed: &ChangedUser) -> Result<(), StoreError> {
        let key = |user: &User| [USERS, &[USER_TAG], &user.id].concat().into();
        let change = match (&changed.user, all.get(name)) {
            (Some(user), _) if changed.has_changed => {
                KeyUpdate::Put { key: key(user), value: record::encode(user), expiry: Expiry::Never }
            }
            (None, Some(removed)) => KeyUpdate::Delete { key: key(removed) },
            _ => return Ok(()),
        };
        self.write_row(all, change).await
    }

    /// Fails with a conflict if the table is outdated.
    async fn write_row(&self, all: &UserTable, change: KeyUpdate) -> Result<(), StoreError> {
        let version = all.version.filter(|version| *version > Timestamp::ZERO);
        let expected = version.map_or(ExpectedKeyState::Absent, ExpectedKeyState::Version);
        let conditions = &[KeyCondition { key: VERSION_KEY, expected }];
        let changes =
            &[KeyUpdate::Put { key: VERSION_KEY, value: bytes::Bytes::new(), expiry: Expiry::Never }, change];
        self.kv
            .write(Requester::INTERNAL, &AtomicWrite { conditions, changes, ..AtomicWrite::default() })
            .await
            .map(drop)
    }
}
