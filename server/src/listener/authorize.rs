//! Authentication and authorization of calls.

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use arc_swap::ArcSwap;
use elastickv_sys::clock::SharedClock;
use elastickv_sys::safety_rules::SafetyRule;
use elastickv_tls::ReloadingCertificates;
use elastickv_types::NodeName;
use http::{HeaderMap, header};
use tonic::Code;

use super::access_file::{AccessFile, AccessRole, AccessRoles};
use super::connection::ConnectionInfo;
use crate::access::{AccessClass, FORWARDED_HEADER, SNAPSHOT_RPC};
use crate::config::{Config, TlsSettings};
use crate::error_response::ErrorResponse;
use crate::exit::StopReason;
use crate::log_limit::LogLimit;

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub enum CallerIdentity {
    /// The node does not require authentication.
    #[default]
    Anonymous,
    /// A member, or a node that is about to join.
    Node(NodeName),
    Certificate(Arc<str>, AccessRoles),
    Token(Arc<str>, AccessRoles),
}

impl fmt::Display for CallerIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            CallerIdentity::Anonymous => write!(f, "anonymous"),
            CallerIdentity::Node(name) => write!(f, "node:{name}"),
            CallerIdentity::Certificate(name, _) => write!(f, "certificate:{name}"),
            CallerIdentity::Token(name, _) => write!(f, "token:{name}"),
        }
    }
}

impl CallerIdentity {
    /// Checks that the caller is the node with the name `node`. Without authentication, every caller may claim to be
    /// any node.
    pub fn check_is(&self, node: &str) -> Result<(), ErrorResponse> {
        match self {
            CallerIdentity::Anonymous => Ok(()),
            CallerIdentity::Node(name) if name.as_str() == node => Ok(()),
            other => Err(not_permitted(other, format!("{other} may not act as node {node:?}"))),
        }
    }

    /// Whether the caller may make this call. Nodes may call each other. A node may also forward a client's request
    /// after it has authorized the client. A node cannot read or write data on its own behalf.
    fn is_allowed(&self, call: &AuthorizationRequest<'_>) -> bool {
        match (self, call.class) {
            (_, AccessClass::Open) => true,
            (CallerIdentity::Anonymous, _) => false,
            (_, AccessClass::Known | AccessClass::State) => true,
            (CallerIdentity::Node(_), AccessClass::Peer) => true,
            (CallerIdentity::Node(_), AccessClass::Read | AccessClass::Write) => {
                call.headers.contains_key(FORWARDED_HEADER)
            }
            // Before the leader retires a key, it may have to ask a member to take a snapshot.
            (CallerIdentity::Node(_), AccessClass::Operate) => call.path == SNAPSHOT_RPC,
            (CallerIdentity::Node(_), AccessClass::Admin) => false,
            (CallerIdentity::Certificate(_, roles) | CallerIdentity::Token(_, roles), class) => match class {
                AccessClass::Read => roles.contains(&AccessRole::Read),
                AccessClass::Write => roles.contains(&AccessRole::Write),
                AccessClass::Operate => roles.contains(&AccessRole::Operate),
                AccessClass::Admin => roles.contains(&AccessRole::Admin),
                AccessClass::Open | AccessClass::Known | AccessClass::State | AccessClass::Peer => false,
            },
        }
    }
}

/// The parts of a request that matter for authorization.
#[derive(Debug)]
pub struct AuthorizationRequest<'a> {
    pub class: AccessClass,
    pub path: &'a str,
    pub connection: Option<&'a ConnectionInfo>,
    pub headers: &'a HeaderMap,
}

impl<'a> AuthorizationRequest<'a> {
    pub fn of<B>(class: AccessClass, request: &'a http::Request<B>) -> Self {
        let connection = request.extensions().get();
        Self { class, path: request.uri().path(), connection, headers: request.headers() }
    }
}

/// The certificates and the access file of a node with authentication.
#[derive(Debug)]
pub struct Authentication {
    pub certificates: Arc<ReloadingCertificates>,
    pub access: ArcSwap<AccessFile>,
    pub access_file: PathBuf,
    /// The access file has changed and is invalid, so the previous version is in use.
    pub access_file_invalid: AtomicBool,
}

#[derive(Debug)]
pub struct Authorizer {
    pub clock: SharedClock,
    /// `None` without authentication.
    pub authentication: Option<Authentication>,
    /// Limits the log lines about unknown callers.
    pub unknown_callers: LogLimit,
}

impl Authorizer {
    pub fn new(config: &Config, clock: SharedClock) -> Result<Self, StopReason> {
        let load = |files| Authentication::new(files, &config.node_name, &clock);
        let authentication = config.tls.as_ref().map(load).transpose()?;
        Ok(Self { clock, authentication, unknown_callers: LogLimit::default() })
    }

    pub fn certificates(&self) -> Option<Arc<ReloadingCertificates>> {
        self.authentication.as_ref().map(|authentication| authentication.certificates.clone())
    }

    /// Whether the access file is invalid, and whether the certificates are invalid.
    pub fn invalid_files(&self) -> (bool, bool) {
        let Some(files) = &self.authentication else { return (false, false) };
        (files.access_file_invalid.load(Ordering::Relaxed), files.certificates.has_rejected_files())
    }

    pub fn authorize(&self, call: &AuthorizationRequest<'_>) -> Result<CallerIdentity, ErrorResponse> {
        let Some(authentication) = &self.authentication else { return Ok(CallerIdentity::Anonymous) };
        if call.class == AccessClass::Open {
            return Ok(CallerIdentity::Anonymous);
        }
        let actor = authentication.identify(call.connection, call.headers, self.clock.unix_ms())?;
        if let Some(info) = call.connection {
            info.set_authenticated();
        }
        if actor.is_allowed(call) || SafetyRule::Roles.is_disabled() {
            return Ok(actor);
        }
        let needs = call.class.needs();
        Err(not_permitted(&actor, format!("permission denied: {actor} needs {needs}")).with("needs", needs))
    }
}

impl Authentication {
    fn new(files: &TlsSettings, me: &NodeName, clock: &SharedClock) -> Result<Self, StopReason> {
        let remedy = "correct the file in the message, then start the node again";
        let refused = |error: String| StopReason::refused("DoorsUnusable", error, remedy);
        let certificates =
            ReloadingCertificates::load(files.certificates.clone(), me.clone(), clock.unix_ms())
                .map_err(|error| refused(error.to_string()))?;
        let access = AccessFile::load(&files.access).map_err(refused)?;
        Ok(Self {
            certificates: Arc::new(certificates),
            access: ArcSwap::from_pointee(access),
            access_file: files.access.clone(),
            access_file_invalid: AtomicBool::new(false),
        })
    }

    /// Identifies the caller. A token takes precedence over the certificate of the connection.
    fn identify(
        &self,
        info: Option<&ConnectionInfo>,
        headers: &HeaderMap,
        now_ms: u64,
    ) -> Result<CallerIdentity, ErrorResponse> {
        let access = self.access.load();
        if let Some(credentials) = headers.get(header::AUTHORIZATION) {
            let token = credentials.to_str().ok().and_then(bearer);
            let entry = token.and_then(|token| access.token(token));
            let (name, roles) = entry.ok_or_else(|| unauthenticated("UnknownToken", "unknown token"))?;
            return Ok(CallerIdentity::Token(name.into(), roles.clone()));
        }
        let Some(certificate) = info.and_then(|info| info.certificate.as_ref()) else {
            return Err(unauthenticated("NoCredentials", "a client certificate or a token is required"));
        };
        if certificate.names.not_after_ms <= now_ms {
            let text = "the certificate of this connection has expired";
            return Err(unauthenticated("CertificateExpired", text));
        }
        if !certificate.is_accepted_by(&self.certificates, now_ms) {
            let text = "the certificate authority of this connection is no longer trusted";
            return Err(unauthenticated("AuthorityGone", text));
        }
        if let Some(node) = &certificate.names.node {
            let actor = CallerIdentity::Node(node.clone());
            if access.refuses(node) {
                let text = format!("the access file blocks node {node}");
                return Err(unauthenticated("RefusedNode", text).with("actor", actor));
            }
            return Ok(actor);
        }
        let common = certificate.names.common.as_deref().unwrap_or_default();
        let Some(roles) = access.certificate(common) else {
            let text = format!("the access file does not list the certificate name {common:?}");
            return Err(
                unauthenticated("UnknownCertificate", text).with("actor", format!("certificate:{common}"))
            );
        };
        Ok(CallerIdentity::Certificate(common.into(), roles.clone()))
    }
}

fn bearer(text: &str) -> Option<&str> {
    let (scheme, token) = text.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then(|| token.trim())
}

fn unauthenticated(why: &str, text: impl ToString) -> ErrorResponse {
    ErrorResponse::new(Code::Unauthenticated, "Unauthenticated", text).with("why", why)
}

/// The error for a node that is not a member. Only members may forward requests and request snapshots.
pub fn not_a_member(actor: &CallerIdentity) -> ErrorResponse {
    not_permitted(actor, format!("{actor} is not a member of this cluster"))
        .with("needs", "cluster membership")
}

fn not_permitted(actor: &CallerIdentity, text: String) -> ErrorResponse {
    ErrorResponse::new(Code::PermissionDenied, "NotPermitted", text).with("actor", actor)
}

#[cfg(test)]
mod tests {
    use super::*;

    const ALL: [AccessClass; 8] = [
        AccessClass::Open,
        AccessClass::Known,
        AccessClass::Peer,
        AccessClass::State,
        AccessClass::Read,
        AccessClass::Write,
        AccessClass::Operate,
        AccessClass::Admin,
    ];

    fn allowed_for(actor: &CallerIdentity, path: &str, headers: &HeaderMap) -> Vec<AccessClass> {
        let call = |class| AuthorizationRequest { class, path, connection: None, headers };
        ALL.into_iter().filter(|class| actor.is_allowed(&call(*class))).collect()
    }

    fn allowed(actor: &CallerIdentity) -> Vec<AccessClass> {
        allowed_for(actor, "/RawKV/RawGet", &HeaderMap::new())
    }

    #[test]
    fn each_role_allows_only_its_own_calls() {
        use AccessClass::*;
        let of = |role| CallerIdentity::Token("t".into(), AccessRoles::from([role]));
        for (role, class) in [
            (AccessRole::Read, Read),
            (AccessRole::Write, Write),
            (AccessRole::Operate, Operate),
            (AccessRole::Admin, Admin),
        ] {
            assert_eq!(allowed(&of(role)), [Open, Known, State, class]);
        }
        assert_eq!(allowed(&CallerIdentity::Anonymous), [Open]);
    }

    #[test]
    fn nodes_may_only_forward_reads_and_writes() {
        use AccessClass::*;
        let node = CallerIdentity::Node("n1".parse().unwrap());
        assert_eq!(allowed(&node), [Open, Known, Peer, State]);
        let forwarded = HeaderMap::from_iter([(FORWARDED_HEADER.parse().unwrap(), "1".parse().unwrap())]);
        assert_eq!(allowed_for(&node, "/RawKV/RawGet", &forwarded), [Open, Known, Peer, State, Read, Write]);
        assert_eq!(allowed_for(&node, SNAPSHOT_RPC, &HeaderMap::new()), [Open, Known, Peer, State, Operate]);
        let client = CallerIdentity::Certificate("c".into(), AccessRoles::new());
        assert_eq!(allowed_for(&client, SNAPSHOT_RPC, &forwarded), [Open, Known, State]);
    }

    #[test]
    fn tokens_use_the_bearer_scheme() {
        assert_eq!(bearer("Bearer abc"), Some("abc"));
        assert_eq!(bearer("bearer  abc "), Some("abc"));
        assert_eq!(bearer("Basic abc"), None);
        assert_eq!(bearer("abc"), None);
    }
}
