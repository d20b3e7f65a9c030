//! The users of a cluster (ADR 80). Each user is a row, and each node has a copy of all users in memory.
//!
//! Every change also writes a *version row*. That row orders the changes, and shows whether a copy is current.

mod change;
#[path = "../access/limits.rs"]
mod limits;

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use aws_lc_rs::digest;
use bytes::Bytes;
use elastickv_fsm::serialized;
use elastickv_sys::periodic;
use elastickv_types::Timestamp;
use elastickv_types::key_spaces::USERS;
use parking_lot::RwLock;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use crate::{
    AccessKey, Call, Consistency, Direction, Grant, Identity, Permissions, Procedure, RangeScan, ReadAt,
    Requester, Roles, Store, StoreError,
};
use limits::UserUsage;

pub use change::{ChangedUser, NewSecrets, Privileges, UserChange, UserError};
pub use limits::{ConnectionSlot, UserLimits};

/// Lets secret scanners recognize a token.
const TOKEN_PREFIX: &str = "ekv_";
const VERSION_KEY: Bytes = Bytes::from_static(USERS);
const USER_TAG: u8 = b'u';
/// A node that has missed the announcement of a change finds the change after this time.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
const FIRST_LOAD_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Clone, PartialEq, derive_more::Debug, Serialize, Deserialize)]
#[debug("User({name})")]
pub struct User {
    /// The key of the row contains this random id, because keys are not encrypted.
    id: [u8; 16],
    pub name: String,
    pub roles: Roles,
    pub grants: Vec<Grant>,
    /// Whether a client certificate with the name of the user identifies the user.
    pub accepts_certificate: bool,
    pub limits: UserLimits,
    pub created_ms: u64,
    pub secrets: Secrets,
    /// The secrets before the last rotation, and the Unix time in milliseconds at which they expire.
    pub old_secrets: Option<(Secrets, u64)>,
}

#[derive(Clone, PartialEq, derive_more::Debug, Serialize, Deserialize)]
#[debug("Secrets")]
pub struct Secrets {
    pub created_ms: u64,
    /// A token is random and cannot be guessed, so no slow hash is needed.
    token_hash: [u8; 32],
    /// The id and the secret. A node needs the secret itself to check a signature.
    access_key: Option<(String, String)>,
}

/// A user as the identity of a client. It contains no secrets.
#[derive(Debug)]
pub struct ActiveUser {
    pub name: String,
    pub(crate) roles: Roles,
    pub(crate) permissions: Permissions,
    limits: UserLimits,
    usage: Arc<UserUsage>,
}

/// The copy of the users on this node.
#[derive(derive_more::Debug)]
#[debug("Users")]
pub struct Users {
    directory: RwLock<Arc<UserTable>>,
    loading: tokio::sync::Mutex<()>,
    changes: watch::Sender<()>,
}

#[derive(Default)]
struct UserTable {
    /// When the version row was written, or zero if it is missing. `None` until the users are loaded.
    version: Option<Timestamp>,
    by_name: BTreeMap<String, (User, Arc<ActiveUser>)>,
    /// The values include the time of expiry.
    by_token: HashMap<[u8; 32], (Identity, u64)>,
    by_access_key: HashMap<String, (AccessKey, u64)>,
}

fn hash_token(token: &str) -> [u8; 32] {
    let mut hash = [0; 32];
    hash.copy_from_slice(digest::digest(&digest::SHA256, token.as_bytes()).as_ref());
    hash
}

impl Secrets {
    pub fn access_key_id(&self) -> Option<&str> {
        self.access_key.as_ref().map(|(id, _)| id.as_str())
    }
}

impl UserTable {
    fn insert(&mut self, user: User, earlier: &Self) {
        let same = earlier.by_name.get(&user.name).filter(|(known, _)| known.id == user.id);
        let active = Arc::new(ActiveUser {
            name: user.name.clone(),
            roles: user.roles.clone(),
            permissions: Permissions::of_user(user.name.clone(), user.grants.clone()),
            limits: user.limits,
            usage: same.map(|(_, active)| active.usage.clone()).unwrap_or_default(),
        });
        let old = user.old_secrets.iter().map(|(secrets, until)| (secrets, *until));
        for (secrets, until) in old.chain([(&user.secrets, u64::MAX)]) {
            let identity = Identity::User(active.clone());
            self.by_token.insert(secrets.token_hash, (identity.clone(), until));
            if let Some((id, secret)) = &secrets.access_key {
                let secret = Arc::new(secret.as_bytes().to_vec().into());
                self.by_access_key.insert(id.clone(), (AccessKey { identity, secret }, until));
            }
        }
        self.by_name.insert(user.name.clone(), (user, active));
    }
}

impl Users {
    /// `changes` gets a signal after each change.
    pub fn new(changes: watch::Sender<()>) -> Self {
        Self { directory: RwLock::default(), loading: tokio::sync::Mutex::default(), changes }
    }

    pub fn by_token(&self, token: &str, now_ms: u64) -> Option<Identity> {
        let hash = token.starts_with(TOKEN_PREFIX).then(|| hash_token(token))?;
        let directory = self.directory.read();
        directory
            .by_token
            .get(&hash)
            .filter(|(_, until)| now_ms < *until)
            .map(|(identity, _)| identity.clone())
    }

    pub fn by_access_key(&self, id: &str, now_ms: u64) -> Option<AccessKey> {
        let directory = self.directory.read();
        directory.by_access_key.get(id).filter(|(_, until)| now_ms < *until).map(|(key, _)| key.clone())
    }

    pub fn by_certificate(&self, common_name: &str) -> Option<Identity> {
        let directory = self.directory.read();
        let (_, active) = directory.by_name.get(common_name).filter(|(user, _)| user.accepts_certificate)?;
        Some(Identity::User(active.clone()))
    }

    pub fn count(&self) -> usize {
        self.directory.read().by_name.len()
    }

    fn is_loaded(&self) -> bool {
        self.directory.read().version.is_some()
    }
}

/// Makes a member load the current users.
struct ReloadUsers;

impl Procedure for ReloadUsers {
    const NAME: &'static str = "users.reload";
    type Request = ();
    type Response = ();

    async fn execute(&self, Call { store, .. }: Call<'_>, (): &()) -> Result<(), StoreError> {
        store.load_users(Consistency::Linearizable).await.map(drop)
    }
}

pub(crate) fn start(store: &Store) {
    store.register(Arc::new(ReloadUsers));
    if store.requires_authentication() {
        store.supervisor().start("users", store.clone().load_users_regularly());
    }
}

impl Store {
    fn users(&self) -> &Users {
        self.parts.authenticator.users()
    }

    /// Waits until this node knows the users, for at most the request timeout. Until then, it would reject them.
    pub async fn wait_for_users(&self) {
        let mut changes = self.users().changes.subscribe();
        let loaded = changes.wait_for(|()| !self.requires_authentication() || self.users().is_loaded());
        drop(tokio::time::timeout(self.request_timeout(), loaded).await);
    }

    /// The current users, in the order of their names.
    pub async fn list_users(&self) -> Result<Vec<User>, StoreError> {
        let directory = self.load_users(Consistency::Linearizable).await?;
        Ok(directory.by_name.values().map(|(user, _)| user.clone()).collect())
    }

    pub async fn user(&self, name: &str) -> Result<User, UserError> {
        let directory = self.load_users(Consistency::Linearizable).await?;
        directory.by_name.get(name).map(|(user, _)| user.clone()).ok_or_else(|| self.unknown_user(name))
    }

    /// While the group of the users is down, the node keeps its copy. So the keys of other groups stay available.
    async fn load_users_regularly(self) {
        loop {
            if self.load_users(Consistency::Linearizable).await.is_err() && !self.users().is_loaded() {
                drop(self.load_users(Consistency::Stale).await);
            }
            periodic::sleep(if self.users().is_loaded() { CHECK_INTERVAL } else { FIRST_LOAD_INTERVAL })
                .await;
        }
    }

    async fn load_users(&self, consistency: Consistency) -> Result<Arc<UserTable>, StoreError> {
        let read = self.get(Requester::INTERNAL, &VERSION_KEY, ReadAt::Newest, consistency).await?;
        let version = Some(read.found.map_or(Timestamp::ZERO, |row| row.commit_ts));
        let _loading = self.users().loading.lock().await;
        let earlier = self.users().directory.read().clone();
        if version <= earlier.version {
            return Ok(earlier);
        }
        let mut directory = UserTable { version, ..UserTable::default() };
        let mut scan = RangeScan {
            start: [USERS, &[USER_TAG]].concat().into(),
            end: [USERS, &[USER_TAG + 1]].concat().into(),
            at: ReadAt::Newest,
            direction: Direction::Forward,
            keys_only: false,
            limit: None,
            token: None,
            resumes: true,
            hold: None,
        };
        // The rows may be newer than the version. The next check then loads them again.
        loop {
            let page = self.scan(Requester::INTERNAL, &scan, consistency).await?.found;
            for row in page.pairs {
                match serialized::decode(&row.value) {
                    Some(user) => directory.insert(user, &earlier),
                    None => tracing::error!("the row of a user is invalid; this user is rejected"),
                }
            }
            (scan.at, scan.token) = (ReadAt::Timestamp(page.at), page.next);
            if scan.token.is_none() {
                break;
            }
        }
        let directory = Arc::new(directory);
        *self.users().directory.write() = directory.clone();
        self.users().changes.send_replace(());
        Ok(directory)
    }
}
