//! The copy of all users in the memory of a node. With it, authentication needs neither a disk nor a leader.
//!
//! The copy is an immutable table. After a change, the node builds a new table and replaces the old one.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use elastickv_fsm::record;
use elastickv_types::Timestamp;
use elastickv_types::key_spaces::{SHARING_RULES, tag_of};
use parking_lot::RwLock;
use tokio::sync::watch;

use crate::author::Author;
use crate::grants::Permissions;
use crate::identity::{AccessKey, ActiveUser, Identity};
use crate::issuers::{Issuer, KeyRequests, TrustedIssuer, VerifiedTokens};
use crate::sharing::SharingRules;
use crate::user::{StoredAccessKey, User, hash_token};

pub const ISSUER_TAG: u8 = b't';
pub const USER_TAG: u8 = b'u';

/// The copy of the users on this node.
#[derive(derive_more::Debug)]
#[debug("Users")]
pub struct Users {
    table: RwLock<Arc<UserTable>>,

    changes: watch::Sender<()>,
    pub key_requests: KeyRequests,
}

/// All users at one version, with an index for each kind of credential.
#[derive(Default, derive_more::Debug)]
#[debug("UserTable")]
pub struct UserTable {
    /// When the version row was written, or zero if it is missing. `None` until the users are loaded.
    pub version: Option<Timestamp>,
    by_name: BTreeMap<String, (User, Arc<ActiveUser>)>,
    pub(crate) by_id: HashMap<[u8; 16], Arc<ActiveUser>>,
    /// The values include the time of expiry.
    by_token: HashMap<[u8; 32], (Identity, u64)>,
    by_access_key: HashMap<String, (AccessKey, u64)>,
    has_damaged_row: bool,
    pub rules: Arc<SharingRules>,
    pub(crate) issuers: Vec<TrustedIssuer>,
    pub(crate) verified: VerifiedTokens,
}

/// The copy has no verified tokens.
impl Clone for UserTable {
    fn clone(&self) -> Self {
        Self {
            version: self.version,
            by_name: self.by_name.clone(),
            by_id: self.by_id.clone(),
            by_token: self.by_token.clone(),
            by_access_key: self.by_access_key.clone(),
            has_damaged_row: self.has_damaged_row,
            rules: self.rules.clone(),
            issuers: self.issuers().cloned().map(TrustedIssuer::new).collect(),
            verified: VerifiedTokens::default(),
        }
    }
}

impl UserTable {
    pub fn new(version: Timestamp) -> Self {
        Self { version: Some(version), ..Self::default() }
    }

    pub fn get(&self, name: &str) -> Option<&User> {
        self.by_name.get(name).map(|(user, _)| user)
    }

    /// Adds a row of the users, the issuers or the rules.
    pub fn add(&mut self, key: &[u8], row: &[u8], earlier: &Self) {
        match tag_of(key) {
            _ if key == SHARING_RULES => self.set_rules(row, earlier),
            Some(ISSUER_TAG) => self.add_issuer_row(row),
            Some(USER_TAG) => self.add_row(row, earlier),
            _ => {}
        }
    }

    /// The users in the order of their names.
    pub fn users(&self) -> impl ExactSizeIterator<Item = &User> {
        self.by_name.values().map(|(user, _)| user)
    }

    /// The current grants of an author. `None` if this table is too old or too damaged to know them.
    pub fn permissions_of(&self, author: &Author) -> Option<Permissions> {
        if self.version < Some(author.users_version) {
            return None;
        }
        match self.by_name.get(&author.name) {
            Some((user, active)) if user.id == author.id => Some(active.permissions.clone()),
            None if self.has_damaged_row => None,
            _ => Some(Permissions::default()),
        }
    }

    /// False if a user is missing because its row cannot be decoded.
    pub fn is_complete(&self) -> bool {
        !self.has_damaged_row
    }

    /// A damaged row locks out only its own user. If it stopped the whole load, no revocation would take effect.
    pub fn add_row(&mut self, row: &[u8], earlier: &Self) {
        match record::decode(row) {
            Ok(user) => self.insert(user, earlier),
            Err(_) => {
                tracing::error!("the row of a user is invalid; this user is rejected");
                self.has_damaged_row = true;
            }
        }
    }

    pub fn issuers(&self) -> impl Iterator<Item = &Issuer> {
        self.issuers.iter().map(|issuer| &issuer.record)
    }

    pub fn add_issuer_row(&mut self, row: &[u8]) {
        match record::decode(row) {
            Ok(issuer) => self.issuers.push(TrustedIssuer::new(issuer)),
            Err(_) => tracing::error!(
                "the row of an issuer is invalid; its tokens are rejected until you set it again"
            ),
        }
    }

    /// If the row is damaged, the earlier rules stay in force until an operator changes them.
    pub fn set_rules(&mut self, row: &[u8], earlier: &Self) {
        self.rules = record::decode(row).map(Arc::new).unwrap_or_else(|_| {
            tracing::error!(
                "the row with the quotas and the switch for public data is invalid; set them again"
            );
            earlier.rules.clone()
        });
    }

    /// The name of the user that has this token.
    pub fn owner_of_token(&self, hash: &[u8; 32]) -> Option<&str> {
        self.by_token.get(hash)?.0.name()
    }

    pub fn owner_of_access_key(&self, id: &str) -> Option<&str> {
        self.by_access_key.get(id)?.0.identity.name()
    }

    /// Only a draft changes its table. `None` removes the user.
    pub fn set_user(&mut self, name: &str, user: Option<User>) {
        if let Some((old, _)) = self.by_name.remove(name) {
            self.by_id.remove(&old.id);
            for (secrets, _) in old.secrets_with_ends() {
                self.by_token.remove(&secrets.token_hash);
                self.by_access_key.remove(secrets.access_key_id().unwrap_or_default());
            }
        }
        if let Some(user) = user {
            self.insert(user, &Self::default());
        }
    }

    /// Like [`Self::set_user`].
    pub fn set_issuer(&mut self, name: &str, issuer: Option<Issuer>) {
        self.issuers.retain(|old| old.record.name != name);
        self.issuers.extend(issuer.map(TrustedIssuer::new));
    }

    /// If `earlier` has the same user, its connections and requests still count towards the limits.
    fn insert(&mut self, user: User, earlier: &Self) {
        let same = earlier.by_name.get(&user.name).filter(|(known, _)| known.id == user.id);
        let active = Arc::new(ActiveUser {
            name: user.name.clone(),
            login: None,
            roles: user.roles.clone(),
            permissions: Permissions::of_user(user.name.clone(), user.grants.clone()),
            author: Author {
                id: user.id,
                name: user.name.clone(),
                users_version: self.version.unwrap_or_default(),
            },
            limits: user.limits,
            usage: same.map_or_default(|(_, active)| active.usage.clone()),
        });
        for (secrets, until) in user.secrets_with_ends() {
            let identity = Identity::User(active.clone());
            self.by_token.insert(secrets.token_hash, (identity.clone(), until));
            if let Some(StoredAccessKey { id, secret }) = &secrets.access_key {
                let secret = Arc::new(secret.as_bytes().to_vec().into());
                self.by_access_key.insert(id.clone(), (AccessKey { identity, secret }, until));
            }
        }
        self.by_id.insert(user.id, active.clone());
        self.by_name.insert(user.name.clone(), (user, active));
    }
}

impl Users {
    /// `changes` gets a signal after each change.
    pub fn new(changes: watch::Sender<()>) -> Self {
        Self { table: RwLock::default(), changes, key_requests: KeyRequests::default() }
    }

    /// Also returns the end of the token, which the caller must check.
    pub fn by_token(&self, token: &str) -> Option<(Identity, u64)> {
        self.table.read().by_token.get(&hash_token(token)).cloned()
    }

    pub fn by_access_key(&self, id: &str, now_ms: u64) -> Option<AccessKey> {
        let table = self.table.read();
        table.by_access_key.get(id).filter(|(_, until)| now_ms < *until).map(|(key, _)| key.clone())
    }

    pub fn by_certificate(&self, common_name: &str) -> Option<Identity> {
        let table = self.table.read();
        let (_, active) = table.by_name.get(common_name).filter(|(user, _)| user.accepts_certificate)?;
        Some(Identity::User(active.clone()))
    }

    /// The name of each user whose secrets have an end, and that end.
    pub fn expiries(&self) -> Vec<(String, u64)> {
        self.table().users().filter_map(|user| Some((user.name.clone(), user.secrets.expires_ms?))).collect()
    }

    pub fn rules(&self) -> Arc<SharingRules> {
        self.table.read().rules.clone()
    }

    /// The rules, if they mark any resource. Each read asks for this.
    pub(crate) fn rules_with_marks(&self) -> Option<Arc<SharingRules>> {
        let rules = &self.table.read().rules;
        rules.journal.as_ref()?.has_marks().then(|| rules.clone())
    }

    pub fn count(&self) -> usize {
        self.table.read().by_name.len()
    }

    pub fn table(&self) -> Arc<UserTable> {
        self.table.read().clone()
    }

    pub fn replace(&self, table: Arc<UserTable>) {
        *self.table.write() = table;
        self.changes.send_replace(());
    }

    /// Changes the table of a draft. The first change copies it.
    pub fn edit(&self, change: impl FnOnce(&mut UserTable)) {
        let mut shared = self.table.write();
        let table = Arc::make_mut(&mut shared);
        change(table);
        table.verified = VerifiedTokens::default();
    }

    pub async fn wait_until_loaded(&self) {
        // The wait cannot fail, because `self` owns the sender.
        let _ = self.changes.subscribe().wait_for(|()| self.is_loaded()).await;
    }

    pub fn is_loaded(&self) -> bool {
        self.table.read().version.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::user::tests::shop;

    #[test]
    fn an_author_loses_its_grants_only_by_evidence() {
        let table = |version, row: &[u8]| {
            let mut table = UserTable::new(Timestamp::from_u64(version));
            table.add_row(row, &UserTable::default());
            table
        };
        let first = table(5, &record::encode(&shop()));
        let (_, active) = &first.by_name["shop"];
        let author = &active.author;
        assert_eq!(first.permissions_of(author).as_ref(), Some(&active.permissions));

        let nothing = Some(Permissions::default());
        let namesake = record::encode(&User { id: [1; 16], ..shop() });
        assert_eq!(table(6, &namesake).permissions_of(author), nothing);
        assert_eq!(UserTable::new(Timestamp::from_u64(6)).permissions_of(author), nothing);

        assert_eq!(UserTable::default().permissions_of(author), None);
        assert_eq!(table(4, &namesake).permissions_of(author), None);
        assert_eq!(table(6, b"damaged").permissions_of(author), None);
    }

    #[test]
    fn a_damaged_row_is_an_error_but_other_users_are_loaded() {
        let row = record::encode(&shop());
        let mut table = UserTable::default();
        assert!(table.is_complete());
        table.add_row(&row[1..], &UserTable::default());
        table.add_row(&row, &UserTable::default());
        assert!(!table.is_complete());
        assert_eq!(Vec::from_iter(table.users()), [&shop()]);
    }
}
