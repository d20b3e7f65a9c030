//! Identities, roles and the audit log. All client protocols use these rules.

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::net::SocketAddr;
use std::sync::Arc;

use elastickv_sys::safety_rules::SafetyRule;
use elastickv_tls::PresentedCertificate;
use elastickv_types::NodeName;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use zeroize::Zeroizing;

use crate::grants::NO_PERMISSIONS;
use crate::{Action, ActiveUser, Permissions, Store, StoreError, UNRESTRICTED, Users};

/// The log target of audit lines. They are written at any log level.
pub const AUDIT_TARGET: &str = "audit";

/// No role includes another role. For example, `admin` can manage keys but cannot read data.
#[derive(
    Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, derive_more::Display, Serialize, Deserialize,
)]
#[serde(rename_all = "lowercase")]
#[display(rename_all = "lowercase")]
pub enum Role {
    Read,
    Write,
    Operate,
    Admin,
    /// Reads metrics.
    Monitor,
}

pub type Roles = BTreeSet<Role>;

#[derive(Clone, Debug, Default, derive_more::Display)]
pub enum Identity {
    /// The credentials of the caller are not checked yet. It has no role and no grant.
    #[default]
    #[display("unidentified")]
    Unidentified,
    /// The node does not require authentication.
    #[display("anonymous")]
    Anonymous,
    /// A member, or a node that is about to join.
    #[display("node:{_0}")]
    Node(NodeName),
    #[display("certificate:{_0}")]
    Certificate(Arc<str>, Roles),
    #[display("token:{_0}")]
    Token(Arc<str>, Roles),
    #[display("access-key:{_0}")]
    AccessKey(Arc<str>, Roles),
    /// A user that the cluster stores. The three identities above come from the access file.
    #[display("user:{}", _0.name)]
    User(Arc<ActiveUser>),
}

/// A key with which the clients of the AWS protocols sign their requests.
#[derive(Clone, derive_more::Debug)]
#[debug("AccessKey({identity})")]
pub struct AccessKey {
    pub identity: Identity,
    pub secret: Arc<Zeroizing<Vec<u8>>>,
}

/// The client on whose behalf the store reads or writes.
#[derive(Clone, Copy, Debug)]
pub struct Requester<'a> {
    pub identity: &'a Identity,
    /// Identifies the request in the logs of all nodes that handle it.
    pub request_id: &'a str,
    /// The request comes from the code of this server, not from a client.
    pub is_internal: bool,
}

/// What a client has presented. A token takes precedence over a certificate.
#[derive(Clone, Default, derive_more::Debug)]
#[debug("Credentials(certificate: {}, token: {})", certificate.is_some(), token.is_some())]
pub struct Credentials {
    pub certificate: Option<Arc<PresentedCertificate>>,
    pub token: Option<String>,
}

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum AccessError {
    #[error("{0}")]
    Unauthenticated(String),
    #[error("{0}")]
    Denied(String),
}

#[derive(Debug)]
pub struct AuthenticationError {
    /// The stable name of the cause, such as "UnknownToken".
    pub why: &'static str,
    pub message: String,
    /// The caller, if its certificate is valid but the access file does not admit it.
    pub actor: Option<String>,
}

/// Identifies callers with the current certificates, access file and users.
pub trait Authenticator: Debug + Send + Sync {
    fn is_required(&self) -> bool;

    fn identify(
        &self,
        certificate: Option<&PresentedCertificate>,
        token: Option<&str>,
    ) -> Result<Identity, AuthenticationError>;

    fn access_key(&self, id: &str) -> Option<AccessKey>;

    fn users(&self) -> &Users;

    /// Whether the access file has an entry with this name.
    fn file_lists(&self, name: &str) -> bool;

    fn file_has_administrator(&self) -> bool;

    /// Signals each change of the access file or of the users. `None` without authentication.
    fn changes(&self) -> Option<watch::Receiver<()>>;

    /// Applies a rate limit to the audit lines of one actor about one subject.
    fn may_log(&self, actor: &str, subject: &str) -> bool;
}

/// One line of the audit log. It never contains the content of a call.
#[derive(Clone, Copy, Default, Debug)]
pub struct AuditLine<'a> {
    pub actor: &'a str,
    pub address: Option<SocketAddr>,
    pub call: &'a str,
    /// What the call is about, such as a member or a user. May be empty.
    pub subject: &'a str,
    pub request_id: &'a str,
    pub result: &'a str,
    /// The reason that the caller has given, or empty.
    pub reason: &'a str,
}

impl AuditLine<'_> {
    /// Without a rate limit, any client could fill the disk. Each actor has its own limit, so it cannot hide the
    /// lines of other actors.
    pub fn write_refusal(self, authenticator: &dyn Authenticator) {
        if authenticator.may_log(self.actor, "refused calls") {
            self.write();
        }
    }

    /// For a call that needs only the role `write`. Each call has its own rate limit, so a client cannot hide one call
    /// behind many others.
    pub fn write_change(self, authenticator: &dyn Authenticator) {
        if authenticator.may_log(self.actor, self.call) {
            self.write();
        }
    }

    /// Has no rate limit. Use it only if the caller has a privileged role.
    pub fn write(self) {
        let Self { actor, address, call, subject, request_id, result, reason } = self;
        let address = address.map(|address| address.to_string()).unwrap_or_default();
        let [subject, reason] = [subject, reason].map(|text| Some(text).filter(|text| !text.is_empty()));
        tracing::info!(target: AUDIT_TARGET, actor, address, call, subject, request_id, result, reason, "audit");
    }
}

impl Requester<'_> {
    /// The server itself. It has already checked the role of the client, if there is one.
    pub const INTERNAL: Self = Self { identity: &Identity::Anonymous, request_id: "", is_internal: true };
}

impl Role {
    /// For data, a user has grants instead of roles.
    pub const OF_USERS: [Self; 3] = [Self::Monitor, Self::Operate, Self::Admin];

    /// The role as text for error messages.
    pub fn requirement(self) -> &'static str {
        match self {
            Role::Read => "the role read",
            Role::Write => "the role write",
            Role::Operate => "the role operate",
            Role::Admin => "the role admin",
            Role::Monitor => "the role monitor",
        }
    }

    pub fn is_privileged(self) -> bool {
        matches!(self, Role::Operate | Role::Admin)
    }

    /// Whether an accepted call is logged. An ordinary write is logged only if its caller has given a reason.
    pub fn is_audited(self, reason: &str) -> bool {
        self.is_privileged() || (self == Role::Write && !reason.is_empty())
    }
}

impl Identity {
    /// `None` for an anonymous caller.
    pub fn name(&self) -> Option<&str> {
        match self {
            Identity::Unidentified | Identity::Anonymous => None,
            Identity::Node(name) => Some(name.as_str()),
            Identity::User(user) => Some(&user.name),
            Identity::Certificate(name, _) | Identity::Token(name, _) | Identity::AccessKey(name, _) => {
                Some(name)
            }
        }
    }

    /// Without authentication, every caller has all roles. A node has no role of its own.
    ///
    /// A user has `Read` and `Write` if any of its grants may apply. So the caller must also check
    /// [`Self::permissions`].
    pub fn has(&self, role: Role) -> bool {
        match self {
            Identity::Anonymous => true,
            Identity::Unidentified | Identity::Node(_) => false,
            Identity::User(user) => match role {
                Role::Read => user.permissions.allows_anything(),
                Role::Write => user.permissions.allows_changes(),
                _ => user.roles.contains(&role),
            },
            Identity::Certificate(_, roles) | Identity::Token(_, roles) | Identity::AccessKey(_, roles) => {
                roles.contains(&role)
            }
        }
    }

    pub fn require(&self, needs: Role) -> Result<(), StoreError> {
        if self.has(needs) || SafetyRule::Roles.is_disabled() {
            return Ok(());
        }
        Err(match (self, needs) {
            (Identity::User(user), Role::Read) => user.permissions.refusal(Action::Read, "data"),
            (Identity::User(user), Role::Write) => user.permissions.refusal(Action::Write, "data"),
            _ => StoreError::Denied { identity: self.to_string(), needs },
        })
    }

    pub fn permissions(&self) -> &Permissions {
        match self {
            Identity::User(user) => &user.permissions,
            Identity::Unidentified => &NO_PERMISSIONS,
            _ => &UNRESTRICTED,
        }
    }
}

impl Store {
    pub fn requires_authentication(&self) -> bool {
        self.parts.authenticator.is_required()
    }

    /// A request that waits must check its roles again after each change. `None` without authentication.
    pub fn access_changes(&self) -> Option<watch::Receiver<()>> {
        self.parts.authenticator.changes()
    }

    /// Logs an accepted call that deletes many keys, or that changes tables or stored code.
    pub fn audit_change(&self, identity: &Identity, address: SocketAddr, call: &str, request_id: &str) {
        let (actor, address) = (&identity.to_string(), Some(address));
        AuditLine { actor, address, call, request_id, result: "Accepted", ..AuditLine::default() }
            .write_change(&*self.parts.authenticator);
    }

    /// Logs a call for which a user has no grant.
    pub fn audit_refusal(&self, identity: &Identity, address: SocketAddr, call: &str) {
        let (actor, address) = (&identity.to_string(), Some(address));
        AuditLine { actor, address, call, result: "NotPermitted", ..AuditLine::default() }
            .write_refusal(&*self.parts.authenticator);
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
        let identified = self.parts.authenticator.identify(certificate.as_deref(), token.as_deref());
        self.authorize_identified(identified, needs, call, address)
    }

    /// The caller must check that the client knows the secret.
    pub fn access_key(&self, id: &str) -> Option<AccessKey> {
        self.parts.authenticator.access_key(id)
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
            AuditLine { actor, result, ..line }.write_refusal(&*self.parts.authenticator);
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_identity_may_do_nothing() {
        let identity = Identity::default();
        for role in [Role::Read, Role::Write, Role::Operate, Role::Admin, Role::Monitor] {
            assert!(identity.require(role).is_err());
        }
        assert!(!identity.permissions().allows_anything());
    }
}
