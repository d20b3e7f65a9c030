//! Decides who may do what. All client protocols use these rules (ADR 80).
//!
//! A request passes three checks:
//!
//! 1. *Authentication.* The [`Authenticator`] turns a certificate, a token or an access key into an [`Identity`].
//! 2. *Roles.* [`AccessControl`] checks that the identity may make this kind of call, and writes the audit log.
//! 3. *Grants.* The code that uses a key, table, queue or bucket checks the [`Permissions`] of the identity.
//!
//! The first two checks run on the node of the client. The third may run on a leader, because a script finds its keys
//! only while it runs. This module reads no rows and calls no other member.

mod audit;
mod authenticator;
mod directory;
mod grants;
mod identity;
mod limits;
mod quotas;
mod requester;
mod sharing;
mod user;
mod write_budgets;

use std::net::SocketAddr;
use std::sync::Arc;

use tokio::sync::watch;

use crate::privilege::Role;

pub use audit::{AUDIT_TARGET, AuditLine, AuditedCall};
pub use authenticator::{AuthenticationError, Authenticator, Credentials};
pub(crate) use directory::UserTable;
pub use directory::Users;
pub use grants::{Grant, Permissions, Resource, ResourceKind, UNRESTRICTED};
pub use identity::{AccessKey, ActiveUser, Identity};
pub use limits::ConnectionSlot;
pub(crate) use quotas::wait_for_budget;
pub use quotas::{BytesByResource, Quotas};
pub use requester::Requester;
pub use sharing::{REDIS_CODE_RESOURCE, SharingChange, SharingRules, redis_databases};
pub use user::{OldSecrets, User, UserLimits, UserSecrets};
pub(crate) use user::{StoredAccessKey, TOKEN_PREFIX, hash_token};
pub use write_budgets::{Payer, ResourceKeys};

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum AccessError {
    #[error("{0}")]
    Unauthenticated(String),
    #[error("{0}")]
    Denied(String),
}

/// Admits the clients of the adapters, and audits their calls.
#[derive(Debug)]
pub struct AccessControl {
    authenticator: Arc<dyn Authenticator>,
}

impl AccessControl {
    pub(crate) fn new(authenticator: Arc<dyn Authenticator>) -> Self {
        Self { authenticator }
    }

    pub fn requires_authentication(&self) -> bool {
        self.authenticator.is_required()
    }

    /// A request that waits must check its roles again after each change. `None` without authentication.
    pub fn changes(&self) -> Option<watch::Receiver<()>> {
        self.authenticator.changes()
    }

    /// Call this before a destructive or access-changing call runs. `subject` must contain no secret name.
    pub fn begin_audit(
        &self,
        identity: &Identity,
        address: SocketAddr,
        call: &str,
        request_id: &str,
        subject: String,
    ) -> AuditedCall {
        AuditedCall {
            authenticator: self.authenticator.clone(),
            actor: identity.to_string(),
            address,
            call: call.to_owned(),
            request_id: request_id.to_owned(),
            subject,
            is_logged: false,
        }
    }

    /// Logs a call for which a user has no grant.
    pub fn audit_refusal(&self, identity: &Identity, address: SocketAddr, call: &str) {
        let actor = &identity.to_string();
        let address = Some(address);
        AuditLine { actor, address, call, result: "NotPermitted", ..AuditLine::default() }
            .write_refusal(&*self.authenticator);
    }

    /// Identifies a client, and checks that it has all roles in `needs`. Refusals and privileged calls are written to
    /// the audit log, under the name `call`. An adapter must call this before it runs a [`crate::Procedure`].
    pub fn authorize(
        &self,
        credentials: &Credentials,
        needs: &[Role],
        call: &str,
        address: SocketAddr,
    ) -> Result<Identity, AccessError> {
        let Credentials { certificate, token } = credentials;
        let identified = self.authenticator.identify(certificate.as_deref(), token.as_deref());
        self.authorize_identified(identified, needs, call, address)
    }

    /// The caller must check that the client knows the secret.
    pub fn access_key(&self, id: &str) -> Option<AccessKey> {
        self.authenticator.access_key(id)
    }

    /// Like [`Self::authorize`], for an adapter that identifies its clients itself.
    pub fn authorize_identified(
        &self,
        identified: Result<Identity, AuthenticationError>,
        needs: &[Role],
        call: &str,
        address: SocketAddr,
    ) -> Result<Identity, AccessError> {
        let line = AuditLine { address: Some(address), call, ..AuditLine::default() };
        let log_refusal = |actor: &str, result: &str| {
            AuditLine { actor, result, ..line }.write_refusal(&*self.authenticator);
        };
        let identity = identified.map_err(|AuthenticationError { message, actor, .. }| {
            log_refusal(actor.as_deref().unwrap_or("unknown"), "Unauthenticated");
            AccessError::Unauthenticated(message)
        })?;
        if let Err(denied) = needs.iter().try_for_each(|role| identity.require(*role)) {
            log_refusal(&identity.to_string(), "NotPermitted");
            return Err(AccessError::Denied(denied.to_string()));
        }
        if needs.iter().any(|role| role.is_privileged()) {
            AuditLine { actor: &identity.to_string(), result: "Accepted", ..line }.write();
        }
        Ok(identity)
    }
}
