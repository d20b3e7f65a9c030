//! The users of a cluster (ADR 80). Each user is a row, and each node has a copy of all users in memory.
//!
//! Every change also writes a *version row*. That row orders the changes, and shows whether a copy is current.

mod change;
mod definition;
mod draft;
mod issuers;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use elastickv_access::{Authenticator, ISSUER_TAG, SharingRules, USER_TAG, User, UserTable, Users};
use elastickv_sys::periodic;
use elastickv_sys::random::SharedRandom;
use elastickv_txn::{Consistency, RangeScan, ReadAt};
use elastickv_types::key_spaces::{SHARING_RULES, USERS};
use elastickv_types::{Span, Timestamp};
use tokio::time::timeout;

use crate::calls::{Call, Procedure};
use crate::error::StoreError;
use crate::kv::KeyValues;
use crate::kv::Requester;

pub use change::{ChangedRules, ChangedUser, NewSecrets, Privileges, UserChange, UserError};
pub use definition::{SuppliedAccessKey, UserDefinition};
pub use draft::{UserOutcome, UsersDraft};
pub use issuers::{IssuerChange, ListedIssuer, MappingTarget};

const VERSION_KEY: Bytes = Bytes::from_static(USERS);
/// A node that has missed the announcement of a change finds the change after this time.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
const RULES_INTERVAL: Duration = Duration::from_secs(10);
const FIRST_LOAD_INTERVAL: Duration = Duration::from_millis(50);

/// Fails if a user is missing because its row cannot be decoded.
fn check_complete(table: &UserTable) -> Result<(), StoreError> {
    if table.is_complete() { Ok(()) } else { Err(StoreError::undecodable("a user")) }
}

/// Makes a member load the current users.
struct ReloadUsers(UserRegistry);

impl Procedure for ReloadUsers {
    const NAME: &'static str = "users.reload";
    type Request = ();
    type Response = ();

    async fn execute(&self, _: Call<'_>, (): &()) -> Result<(), StoreError> {
        self.0.load(Consistency::Linearizable).await.map(drop)
    }
}

/// Reads and changes the stored users, and keeps the copy of this node current.
#[derive(Clone, derive_more::Debug)]
#[debug("UserRegistry")]
pub struct UserRegistry {
    kv: KeyValues,
    authenticator: Arc<dyn Authenticator>,
    random: SharedRandom,
    /// Only one load runs at a time, so that an older table never replaces a newer one.
    loading: Arc<tokio::sync::Mutex<()>>,
}

impl UserRegistry {
    pub(crate) fn start(kv: &KeyValues, authenticator: Arc<dyn Authenticator>, random: SharedRandom) -> Self {
        let registry = Self { kv: kv.clone(), authenticator, random, loading: Arc::default() };
        kv.router().register(Arc::new(ReloadUsers(registry.clone())));
        if registry.authenticator.is_required() {
            kv.router().supervisor().start("users", registry.clone().load_regularly());
        }
        registry
    }

    fn users(&self) -> &Users {
        self.authenticator.users()
    }

    /// Waits until this node knows the users, for at most the request timeout. Until then, it would reject them.
    pub async fn wait_until_loaded(&self) {
        if self.authenticator.is_required() {
            let _ = timeout(self.kv.router().request_timeout(), self.users().wait_until_loaded()).await;
        }
    }

    /// The copy on this node.
    pub fn rules(&self) -> Arc<SharingRules> {
        self.users().rules()
    }

    /// Also brings the copy on this node up to date.
    pub async fn load_rules(&self) -> Result<Arc<SharingRules>, StoreError> {
        Ok(self.load(Consistency::Linearizable).await?.rules.clone())
    }

    /// A node without authentication does not load the users regularly. This loads them rarely, for their rules, and lets
    /// an idle group stay idle.
    pub fn follow_rules(&self) {
        if self.authenticator.is_required() {
            return;
        }
        let registry = self.clone();
        self.kv.router().supervisor().start("sharing rules", async move {
            loop {
                let is_loaded = registry.load(Consistency::Stale).await.is_ok();
                periodic::sleep(if is_loaded { RULES_INTERVAL } else { CHECK_INTERVAL }).await;
            }
        });
    }

    pub fn are_scripts_suspended(&self, name: &str) -> bool {
        self.users().table().get(name).is_some_and(|user| user.are_scripts_suspended)
    }

    /// The current users, in the order of their names.
    pub async fn list(&self) -> Result<Vec<User>, StoreError> {
        let table = self.load(Consistency::Linearizable).await?;
        check_complete(&table)?;
        Ok(table.users().cloned().collect())
    }

    pub async fn get(&self, name: &str) -> Result<User, UserError> {
        let table = self.load(Consistency::Linearizable).await?;
        table.get(name).cloned().ok_or_else(|| self.unknown_user(&table, name))
    }

    /// While the group of the users is down, the node keeps its copy. So the keys of other groups stay available.
    async fn load_regularly(self) {
        let worker = self.kv.router().supervisor().worker("users");
        loop {
            let loaded = self.load(Consistency::Linearizable).await;
            worker.record_round(loaded.and_then(|table| check_complete(&table)));
            if !self.users().is_loaded() {
                drop(self.load(Consistency::Stale).await);
            }
            periodic::sleep(if self.users().is_loaded() { CHECK_INTERVAL } else { FIRST_LOAD_INTERVAL })
                .await;
        }
    }

    /// Brings the copy of this node up to date, and returns it. Without a change, this reads only the version row.
    async fn load(&self, consistency: Consistency) -> Result<Arc<UserTable>, StoreError> {
        let read = self.kv.get(Requester::INTERNAL, &VERSION_KEY, ReadAt::Newest, consistency).await?;
        let version = read.found.map_or(Timestamp::ZERO, |row| row.commit_ts);
        let _loading = self.loading.lock().await;
        let earlier = self.users().table();
        if Some(version) <= earlier.version {
            return Ok(earlier);
        }
        let mut table = UserTable::new(version);
        // The rules and the issuers come directly before the users.
        let end = [USERS, &[USER_TAG + 1]].concat().into();
        let mut scan = RangeScan::of(Span { start: Bytes::from_static(SHARING_RULES), end });
        // The rows may be newer than the version. The next check then loads them again.
        loop {
            let page = self.kv.scan(Requester::INTERNAL, &scan, consistency).await?.found;
            for row in page.pairs {
                table.add(&row.key, &row.value, &earlier);
            }
            scan.at = ReadAt::Timestamp(page.at);
            scan.token = page.next;
            if scan.token.is_none() {
                break;
            }
        }
        let table = Arc::new(table);
        self.users().replace(table.clone());
        Ok(table)
    }
}
