//! Who a caller is, and which roles it has.
//!
//! An identity is the result of one authentication, and never changes. A request that waits must authenticate again to
//! notice a revocation.

use std::fmt;
use std::sync::Arc;

use elastickv_sys::safety_rules::SafetyRule;
use elastickv_sys::token_bucket::TokenBucket;
use elastickv_types::NodeName;
use parking_lot::Mutex;
use tokio::time::Instant;
use zeroize::Zeroizing;

use crate::author::Author;
use crate::grants::{NO_PERMISSIONS, Permissions, UNRESTRICTED};
use crate::issuers::Login;
use crate::privilege::{Action, Role, Roles};
use crate::record::CallerRank;
use crate::refusal::AccessRefusal;
use crate::user::UserLimits;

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
    #[display("user:{_0}")]
    User(Arc<ActiveUser>),
    /// The token of an issuer that is mapped only to roles. The text is the name of its [`Login`].
    #[display("role:{} ({_0})", listed(_1))]
    Role(Arc<str>, Roles),
}

fn listed(roles: &Roles) -> String {
    Vec::from_iter(roles.iter().map(Role::to_string)).join(",")
}

/// A key with which the clients of the AWS protocols sign their requests.
#[derive(Clone, derive_more::Debug)]
#[debug("AccessKey({identity})")]
pub struct AccessKey {
    pub identity: Identity,
    pub secret: Arc<Zeroizing<Vec<u8>>>,
}

/// A user as the identity of a client. It contains no secrets.
#[derive(Clone, Debug)]
pub struct ActiveUser {
    pub name: String,
    /// `None` if the client has used a credential of the user itself.
    pub login: Option<Login>,
    pub(crate) roles: Roles,
    pub(crate) permissions: Permissions,
    pub author: Author,
    pub(crate) limits: UserLimits,
    pub(crate) usage: Arc<UserUsage>,
}

impl ActiveUser {
    /// Random, and so it reveals nothing about the user.
    pub fn id(&self) -> [u8; 16] {
        self.author.id
    }
}

impl fmt::Display for ActiveUser {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.login {
            Some(login) => write!(f, "{} ({})", self.name, login.name),
            None => f.write_str(&self.name),
        }
    }
}

/// What a user consumes on this node. It survives changes of the user.
#[derive(Default, Debug)]
pub(crate) struct UserUsage {
    /// Each connection of the user has a clone.
    pub connections: Arc<()>,
    pub requests: Mutex<TokenBucket<Instant>>,
}

impl Identity {
    /// `None` for an anonymous caller.
    pub fn name(&self) -> Option<&str> {
        match self {
            Identity::Unidentified | Identity::Anonymous => None,
            Identity::Node(name) => Some(name.as_str()),
            Identity::User(user) => Some(&user.name),
            Identity::Certificate(name, _)
            | Identity::Token(name, _)
            | Identity::AccessKey(name, _)
            | Identity::Role(name, _) => Some(name),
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
            Identity::Certificate(_, roles)
            | Identity::Token(_, roles)
            | Identity::AccessKey(_, roles)
            | Identity::Role(_, roles) => roles.contains(&role),
        }
    }

    pub fn rank(&self) -> CallerRank {
        if self.has(Role::Admin) {
            CallerRank::Administrator
        } else if self.has(Role::Operate) {
            CallerRank::Operator
        } else {
            CallerRank::User
        }
    }

    pub fn require(&self, needs: Role) -> Result<(), AccessRefusal> {
        if self.has(needs) || SafetyRule::Roles.is_disabled() {
            return Ok(());
        }
        Err(match (self, needs) {
            (Identity::User(user), Role::Read) => user.permissions.refusal(Action::Read, "data"),
            (Identity::User(user), Role::Write) => user.permissions.refusal(Action::Write, "data"),
            _ => AccessRefusal::Denied { identity: self.to_string(), needs },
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
