//! Decides who may do what. All client protocols use these rules (ADR 80).
//!
//! A request passes three checks:
//!
//! 1. *Authentication.* The [`Authenticator`] turns a certificate, a token or an access key into an [`Identity`].
//! 2. *Roles.* [`AccessControl`] checks that the identity may make this kind of call, and writes the audit log.
//! 3. *Grants.* The code that uses a key, table, queue or bucket checks the [`Permissions`] of the identity.
//!
//! The first two checks run on the node of the client. The third may run on a leader, because a script finds its keys
//! only while it runs. This crate reads no rows and calls no other member. `store` loads the users, and writes the journal.

mod audit;
mod authenticator;
mod author;
mod backlog;
mod directory;
mod grants;
mod identity;
mod issuers;
mod journal_settings;
mod limits;
mod privilege;
mod quotas;
mod record;
mod refusal;
mod sharing;
mod user;
mod write_budgets;

use std::fmt::{self, Write};
use std::net::SocketAddr;
use std::sync::Arc;

use elastickv_sys::random::Random;
use tokio::sync::watch;

pub use audit::{AUDIT_TARGET, AuditLine, AuditedCall};
pub use authenticator::{AuthenticationError, Authenticator, Credentials};
pub use author::Author;
pub use backlog::{Backlog, Draft, DraftKind, IntentState, OpenEntry};
pub use directory::{ISSUER_TAG, USER_TAG, UserTable, Users};
pub use grants::{Grant, Permissions, Resource, ResourceKind, UNRESTRICTED};
pub use identity::{AccessKey, ActiveUser, Identity};
pub use issuers::{
    AccessKeyError, FETCHING_KEYS, Issuer, IssuerKeys, IssuerSettings, KeyRequests, Login, Mapping,
    SessionError, SessionRequest, SessionSecret, StoredTarget, TemporaryCredentials, TokenPattern,
    UNKNOWN_ISSUER, UNMAPPED_TOKEN,
};
pub use journal_settings::{JournalChange, JournalSettings, Marks};
pub use limits::ConnectionSlot;
pub use privilege::{Action, Role, Roles};
pub use quotas::{BytesByResource, Quotas, wait_for_budget};
pub use record::{CallEffect, CallRecord, CallerRank, Record, RecordKind, Subject};
pub use refusal::AccessRefusal;
pub use sharing::{REDIS_CODE_RESOURCE, SharingChange, SharingRules, redis_databases};
pub use user::{OldSecrets, StoredAccessKey, TOKEN_PREFIX, User, UserLimits, UserSecrets, hash_token};
pub use write_budgets::{Payer, ResourceKeys};

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum AccessError {
    #[error("{0}")]
    Unauthenticated(String),
    #[error("{0}")]
    Denied(String),
}

/// Admits the clients of the adapters, and audits their calls.
#[derive(Clone, Debug)]
pub struct AccessControl {
    authenticator: Arc<dyn Authenticator>,
}

impl AccessControl {
    pub fn new(authenticator: Arc<dyn Authenticator>) -> Self {
        Self { authenticator }
    }

    pub fn requires_authentication(&self) -> bool {
        self.authenticator.is_required()
    }

    /// A request that waits must check its roles again after each change. `None` without authentication.
    pub fn changes(&self) -> Option<watch::Receiver<()>> {
        self.authenticator.changes()
    }

    /// Call this before a destructive or access-changing call runs.
    pub fn begin_audit(
        &self,
        identity: &Identity,
        address: impl Into<Option<SocketAddr>>,
        call: &str,
        request_id: &str,
        subject: Subject,
    ) -> AuditedCall {
        let address = address.into();
        AuditedCall {
            authenticator: self.authenticator.clone(),
            address,
            call: CallRecord {
                request_id: request_id.to_owned(),
                ..CallRecord::new(identity, address, call)
            },
            subject,
            rank: identity.rank(),
            entry: None,
            is_logged: false,
        }
    }

    /// Counts a call for the summaries of the journal.
    pub fn summarize(&self, call: CallRecord, result: &str) {
        if let Some(backlog) = self.authenticator.backlog() {
            backlog.summarize(call, result);
        }
    }

    /// Call this for each authenticated request. The first one of an actor on a connection counts as a login.
    pub fn note_login(
        &self,
        slot: &ConnectionSlot,
        identity: &Identity,
        address: SocketAddr,
        protocol: &str,
    ) {
        if matches!(identity, Identity::Unidentified | Identity::Anonymous | Identity::Node(_)) {
            return;
        }
        let mut actor = slot.actor.lock();
        if !has_text(identity, &actor) {
            *actor = identity.to_string();
            self.summarize(CallRecord::new(identity, Some(address), "Login").about(&protocol.into()), "Ok");
        }
    }

    /// `None` unless an operator has marked a resource.
    pub fn marks(&self) -> Option<Marks<'_>> {
        let backlog = self.authenticator.backlog()?;
        Some(Marks { rules: self.authenticator.users().rules_with_marks()?, backlog })
    }

    /// Logs a call for which the caller has no role or no grant.
    pub fn audit_refusal(&self, identity: &Identity, address: SocketAddr, call: &str) {
        let actor = &identity.to_string();
        let address = Some(address);
        AuditLine { actor, address, call, result: "NotPermitted", ..AuditLine::default() }
            .write_refusal(&*self.authenticator);
    }

    /// Logs a call whose credentials were refused. `actor` is that of the [`AuthenticationError`].
    pub fn audit_failed_login(&self, actor: Option<&str>, address: SocketAddr, call: &str) {
        let actor = actor.unwrap_or("unknown");
        let address = Some(address);
        AuditLine { actor, address, call, result: "Unauthenticated", ..AuditLine::default() }
            .write_refusal(&*self.authenticator);
    }

    /// Identifies a client, and checks that it has all roles in `needs`. Refusals and privileged calls are written to
    /// the audit log, under the name `call`. An adapter must call this before it runs a procedure.
    pub fn authorize(
        &self,
        credentials: &Credentials,
        needs: &[Role],
        call: &str,
        address: SocketAddr,
    ) -> Result<Identity, AccessError> {
        let Credentials { certificate, token } = credentials;
        let identified = self.authenticator.identify(certificate.as_deref(), token.as_deref());
        let identity = identified.map_err(|AuthenticationError { message, actor, .. }| {
            self.audit_failed_login(actor.as_deref(), address, call);
            AccessError::Unauthenticated(message)
        })?;
        self.authorize_identified(identity, needs, call, address)
    }

    /// The caller must check that the client knows the secret.
    pub fn access_key(&self, id: &str, session_token: Option<&str>) -> Result<AccessKey, AccessKeyError> {
        self.authenticator.access_key(id, session_token)
    }

    /// Call this before a login. If an issuer has signed the token with a new key, this waits for that key.
    pub async fn wait_for_key(&self, token: &str) {
        self.authenticator.users().wait_for_key(token).await;
    }

    /// Exchanges the token of an issuer for temporary credentials.
    pub fn begin_session(
        &self,
        request: &SessionRequest<'_>,
        now_ms: u64,
        random: &dyn Random,
    ) -> Result<TemporaryCredentials, SessionError> {
        self.authenticator.users().begin_session(request, now_ms, random)
    }

    /// Like [`Self::authorize`], for an adapter that identifies its clients itself.
    pub fn authorize_identified(
        &self,
        identity: Identity,
        needs: &[Role],
        call: &str,
        address: SocketAddr,
    ) -> Result<Identity, AccessError> {
        if let Err(denied) = needs.iter().try_for_each(|role| identity.require(*role)) {
            self.audit_refusal(&identity, address, call);
            return Err(AccessError::Denied(denied.to_string()));
        }
        if needs.iter().any(|role| role.is_privileged()) {
            let actor = &identity.to_string();
            let address = Some(address);
            AuditLine { actor, address, call, result: "Accepted", ..AuditLine::default() }.write();
            self.summarize(CallRecord::new(&identity, address, call), "Accepted");
        }
        Ok(identity)
    }
}

/// Compares without an allocation, because each request does this.
fn has_text(identity: &Identity, text: &str) -> bool {
    struct Unmatched<'a>(&'a str);
    impl Write for Unmatched<'_> {
        fn write_str(&mut self, part: &str) -> fmt::Result {
            self.0 = self.0.strip_prefix(part).ok_or(fmt::Error)?;
            Ok(())
        }
    }
    let mut rest = Unmatched(text);
    write!(rest, "{identity}").is_ok() && rest.0.is_empty()
}
