//! Authentication and authorization of calls.

use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use arc_swap::ArcSwap;
use elastickv_access::{
    AUDIT_TARGET, AccessKey, AccessKeyError, AuthenticationError, Authenticator, Backlog, FETCHING_KEYS,
    Identity, Role, UNKNOWN_ISSUER, Users,
};
use elastickv_sys::clock::SharedClock;
use elastickv_sys::safety_rules::SafetyRule;
use elastickv_tls::{PresentedCertificate, ReloadingCertificates};
use elastickv_types::NodeName;
use http::{HeaderMap, header};
use parking_lot::Mutex;
use tokio::sync::watch;

use super::access_file::AccessFile;
use super::connection::ConnectionInfo;
use crate::config::{ClientProtocol, Config, TlsSettings};
use crate::error_response::ErrorResponse;
use crate::exit::StopReason;
use crate::listener::access::{AccessClass, SNAPSHOT_RPC};
use crate::logging::LogLimit;

/// Further actors share one rate limit for audit lines.
const MAX_AUDIT_LIMITS: usize = 10_000;

/// Checks that the caller is the node with the name `node`. Without authentication, every caller may claim to be any
/// node.
pub fn check_is_node(actor: &Identity, node: &str) -> Result<(), ErrorResponse> {
    match actor {
        Identity::Anonymous => Ok(()),
        Identity::Node(name) if name.as_str() == node => Ok(()),
        other => Err(ErrorResponse::not_permitted(other, format!("{other} may not act as node {node:?}"))),
    }
}

/// Why a node is not ready for a caller that it cannot identify.
pub const USERS_NOT_LOADED: &str = "UsersNotLoaded";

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

    /// `KeyValues` checks the same roles. But this check rejects a call before its body is read.
    fn is_allowed_for(&self, actor: &Identity) -> bool {
        match (actor, self.class) {
            (_, AccessClass::Open) => true,
            (Identity::Unidentified | Identity::Anonymous, _) => false,
            (_, AccessClass::Known | AccessClass::State) | (Identity::Node(_), AccessClass::Peer) => true,
            // Before the leader retires a key, it may have to ask a member to take a snapshot.
            (Identity::Node(_), AccessClass::Operate) => self.path == SNAPSHOT_RPC,
            (_, class) => class.role().is_some_and(|role| actor.has(role)),
        }
    }
}

/// The end of a token, an access key or a client certificate.
#[derive(Debug)]
pub struct CredentialExpiry {
    /// A user, or an entry of the access file.
    pub name: String,
    pub in_access_file: bool,
    pub expires_ms: u64,
}

/// The certificates and the access file of a node with authentication.
#[derive(Debug)]
pub struct Authentication {
    pub certificates: Arc<ReloadingCertificates>,
    pub behind_proxy: Vec<ClientProtocol>,
    pub access: ArcSwap<AccessFile>,
    /// Signals the changes of the access file and of the users.
    pub access_changes: watch::Sender<()>,
    pub access_file: PathBuf,
    /// The access file has changed and is invalid, so the previous version is in use.
    pub access_file_invalid: AtomicBool,
}

#[derive(Debug)]
pub struct Authorizer {
    pub clock: SharedClock,
    /// `None` without authentication.
    pub authentication: Option<Authentication>,
    users: Users,
    backlog: Arc<Backlog>,
    /// By actor and subject.
    audit_limits: Mutex<HashMap<(String, String), LogLimit>>,
}

impl Authorizer {
    pub fn new(config: &Config, clock: SharedClock) -> Result<Self, StopReason> {
        let changes = watch::Sender::new(());
        let load = |files| Authentication::new(files, &config.node_name, &clock, changes.clone());
        let authentication = config.tls.as_ref().map(load).transpose()?;
        Ok(Self {
            clock,
            authentication,
            users: Users::new(changes),
            backlog: Arc::default(),
            audit_limits: Mutex::default(),
        })
    }

    pub fn authentication(&self) -> Option<&Authentication> {
        self.authentication.as_ref()
    }

    pub fn certificates(&self) -> Option<Arc<ReloadingCertificates>> {
        self.authentication.as_ref().map(|authentication| authentication.certificates.clone())
    }

    /// Whether the access file is invalid, and whether the certificates are invalid.
    pub fn invalid_files(&self) -> (bool, bool) {
        let Some(files) = &self.authentication else { return (false, false) };
        (files.access_file_invalid.load(Ordering::Relaxed), files.certificates.has_rejected_files())
    }

    /// The earliest comes first.
    pub fn expiries(&self) -> Vec<CredentialExpiry> {
        let of_user = |(name, expires_ms)| CredentialExpiry { name, in_access_file: false, expires_ms };
        let mut all = Vec::from_iter(self.users.expiries().into_iter().map(of_user));
        if let Some(authentication) = &self.authentication {
            for (name, expires_ms) in authentication.access.load().expiries() {
                all.push(CredentialExpiry { name: name.to_owned(), in_access_file: true, expires_ms });
            }
        }
        all.sort_by_key(|expiry| expiry.expires_ms);
        all
    }

    /// The newest certificate that each client has presented to this node. Clients that were removed are omitted.
    pub fn certificate_expiries(&self) -> Vec<CredentialExpiry> {
        let seen = self.certificates().map_or_default(|files| files.client_expiries().all());
        let if_known = |(name, expires_ms): (String, u64)| {
            let in_access_file = self.users.by_certificate(&name).is_none();
            let is_known = !in_access_file || self.file_lists(&name);
            is_known.then_some(CredentialExpiry { name, in_access_file, expires_ms })
        };
        seen.into_iter().filter_map(if_known).collect()
    }

    /// The end of the token of a call. The token of an issuer does not count, because its client renews it.
    pub fn own_expiry(&self, headers: &HeaderMap) -> Option<CredentialExpiry> {
        let token = bearer(headers.get(header::AUTHORIZATION)?.to_str().ok()?)?;
        let (identity, expires_ms) = self.authentication.as_ref()?.stored_token(&self.users, token)?;
        let in_access_file = !matches!(identity, Identity::User(_));
        let name = identity.name()?.to_owned();
        (expires_ms < u64::MAX).then_some(CredentialExpiry { name, in_access_file, expires_ms })
    }

    pub fn authorize(&self, call: &AuthorizationRequest<'_>) -> Result<Identity, ErrorResponse> {
        self.authorize_among(&self.users, call)
    }

    /// Like [`Self::authorize`], as if the cluster had these users.
    pub fn authorize_among(
        &self,
        users: &Users,
        call: &AuthorizationRequest<'_>,
    ) -> Result<Identity, ErrorResponse> {
        let Some(authentication) = &self.authentication else { return Ok(Identity::Anonymous) };
        if call.class == AccessClass::Open {
            return Ok(Identity::Anonymous);
        }
        let certificate = call.connection.and_then(|info| info.certificate.as_deref());
        let token = call.headers.get(header::AUTHORIZATION).map(|value| value.to_str().ok().and_then(bearer));
        let token = token.map(|token| token.ok_or_else(unknown_token)).transpose()?;
        let actor = match authentication.identify(users, certificate, token, self.clock.unix_ms()) {
            // The caller may be a user. `Unauthenticated` would make it give up, instead of calling another node.
            Err(error)
                if matches!(error.why, "UnknownToken" | "UnknownCertificate" | UNKNOWN_ISSUER)
                    && !users.is_loaded() =>
            {
                return Err(ErrorResponse::not_ready(
                    USERS_NOT_LOADED,
                    "this node does not know the users yet",
                ));
            }
            Err(error) if error.why == FETCHING_KEYS => {
                return Err(ErrorResponse::not_ready(FETCHING_KEYS, error.message));
            }
            result => result?,
        };
        if let Some(info) = call.connection {
            info.set_authenticated();
        }
        if call.is_allowed_for(&actor) || SafetyRule::Roles.is_disabled() {
            return Ok(actor);
        }
        let needs = match (&actor, call.class.role()) {
            (Identity::User(_), Some(Role::Read)) => "a grant to read",
            (Identity::User(_), Some(Role::Write)) => "a grant to write",
            (_, role) => role.map_or("a node certificate", Role::requirement),
        };
        Err(ErrorResponse::not_permitted(&actor, format!("permission denied: {actor} needs {needs}"))
            .with("needs", needs))
    }
}

impl Authenticator for Authorizer {
    fn is_required(&self) -> bool {
        self.authentication.is_some()
    }

    fn identify(
        &self,
        certificate: Option<&PresentedCertificate>,
        token: Option<&str>,
    ) -> Result<Identity, AuthenticationError> {
        let Some(authentication) = &self.authentication else { return Ok(Identity::Anonymous) };
        authentication.identify(&self.users, certificate, token, self.clock.unix_ms())
    }

    fn access_key(&self, id: &str, session_token: Option<&str>) -> Result<AccessKey, AccessKeyError> {
        let access = self.authentication.as_ref().ok_or(AccessKeyError::Unknown)?.access.load();
        let now_ms = self.clock.unix_ms();
        let in_file = access.access_key(id).filter(|_| now_ms < access.end_of(id)).cloned();
        match in_file.or_else(|| self.users.by_access_key(id, now_ms)) {
            Some(key) => Ok(key),
            None => self.users.by_session(id, session_token.ok_or(AccessKeyError::Unknown)?, now_ms),
        }
    }

    fn users(&self) -> &Users {
        &self.users
    }

    fn backlog(&self) -> Option<&Arc<Backlog>> {
        self.authentication.is_some().then_some(&self.backlog)
    }

    fn file_lists(&self, name: &str) -> bool {
        self.authentication.iter().any(|it| it.access.load().entries().any(|(listed, _)| listed == name))
    }

    fn file_has_administrator(&self) -> bool {
        let Some(authentication) = &self.authentication else { return false };
        let access = authentication.access.load();
        let is_valid = |name: &str| self.clock.unix_ms() < access.end_of(name);
        access.entries().any(|(name, roles)| roles.contains(&Role::Admin) && is_valid(name))
    }

    fn changes(&self) -> Option<watch::Receiver<()>> {
        Some(self.authentication.as_ref()?.access_changes.subscribe())
    }

    fn may_log(&self, actor: &str, subject: &str) -> bool {
        let mut limits = self.audit_limits.lock();
        let key = Some((actor.to_owned(), subject.to_owned()));
        let key = key.filter(|key| limits.len() < MAX_AUDIT_LIMITS || limits.contains_key(key));
        let admitted = limits.entry(key.unwrap_or_default()).or_default().admit(self.clock.now());
        drop(limits);
        if let Some(suppressed @ 1..) = admitted {
            tracing::info!(target: AUDIT_TARGET, actor, subject, suppressed, "omitted audit lines");
        }
        admitted.is_some()
    }
}

impl Authentication {
    fn new(
        files: &TlsSettings,
        me: &NodeName,
        clock: &SharedClock,
        access_changes: watch::Sender<()>,
    ) -> Result<Self, StopReason> {
        let remedy = "correct the file in the message, then start the node again";
        let refused = |error: String| StopReason::refused("TlsFilesUnusable", error, remedy);
        let certificates =
            ReloadingCertificates::load(files.certificates.clone(), me.clone(), clock.unix_ms())
                .map_err(|error| refused(error.to_string()))?;
        let access = AccessFile::load(&files.access).map_err(refused)?;
        Ok(Self {
            certificates: Arc::new(certificates),
            behind_proxy: files.behind_proxy.clone(),
            access: ArcSwap::from_pointee(access),
            access_changes,
            access_file: files.access.clone(),
            access_file_invalid: AtomicBool::new(false),
        })
    }

    /// The owner and the end of a token that belongs to a user or to the access file.
    fn stored_token(&self, users: &Users, token: &str) -> Option<(Identity, u64)> {
        users.by_token(token).or_else(|| {
            let access = self.access.load();
            let (name, roles) = access.token(token)?;
            Some((Identity::Token(name.into(), roles.clone()), access.end_of(name)))
        })
    }

    /// Identifies the caller. A token takes precedence over the certificate of the connection.
    fn identify(
        &self,
        users: &Users,
        certificate: Option<&PresentedCertificate>,
        token: Option<&str>,
        now_ms: u64,
    ) -> Result<Identity, AuthenticationError> {
        if let Some(token) = token {
            return match self.stored_token(users, token) {
                Some((identity, end_ms)) if now_ms < end_ms => Ok(identity),
                Some((identity, _)) => Err(AuthenticationError {
                    actor: Some(identity.to_string()),
                    ..AuthenticationError::token_expired()
                }),
                None => users.by_issuer_token(token, now_ms).unwrap_or_else(|| Err(unknown_token())),
            };
        }
        let access = self.access.load();
        let Some(certificate) = certificate else {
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
        if let Some(uri) = &certificate.names.node {
            let is_ours = uri.check_cluster(&self.certificates.me().cluster);
            is_ours.map_err(|text| unauthenticated("ForeignCertificate", text))?;
            let node = &uri.name;
            let actor = Identity::Node(node.clone());
            if access.refuses(node) {
                let text = format!("the access file blocks node {node}");
                let actor = Some(actor.to_string());
                return Err(AuthenticationError { actor, ..unauthenticated("RefusedNode", text) });
            }
            return Ok(actor);
        }
        let common = certificate.names.common.as_deref().unwrap_or_default();
        let in_file =
            access.certificate(common).map(|roles| Identity::Certificate(common.into(), roles.clone()));
        in_file.or_else(|| users.by_certificate(common)).ok_or_else(|| {
            let text = format!(
                "the certificate name {common:?} belongs to no user, and the access file does not list it"
            );
            let actor = Some(format!("certificate:{common}"));
            AuthenticationError { actor, ..unauthenticated("UnknownCertificate", text) }
        })
    }
}

fn bearer(text: &str) -> Option<&str> {
    let (scheme, token) = text.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then(|| token.trim())
}

fn unauthenticated(why: &'static str, text: impl ToString) -> AuthenticationError {
    AuthenticationError { why, message: text.to_string(), actor: None }
}

fn unknown_token() -> AuthenticationError {
    unauthenticated("UnknownToken", "unknown token")
}

/// The error for a node that is not a member. Only members may call procedures and request snapshots.
pub fn not_a_member(actor: &Identity) -> ErrorResponse {
    let node = if actor.name().is_some() {
        actor.to_string()
    } else {
        "the node that forwarded this call".to_owned()
    };
    ErrorResponse::not_permitted(actor, format!("{node} is not a member of this cluster"))
        .with("needs", "cluster membership")
}

#[cfg(test)]
mod tests {
    use elastickv_access::Roles;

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

    fn allowed_for(actor: &Identity, path: &str, headers: &HeaderMap) -> Vec<AccessClass> {
        let call = |class| AuthorizationRequest { class, path, connection: None, headers };
        ALL.into_iter().filter(|class| call(*class).is_allowed_for(actor)).collect()
    }

    fn allowed(actor: &Identity) -> Vec<AccessClass> {
        allowed_for(actor, "/RawKV/RawGet", &HeaderMap::new())
    }

    #[test]
    fn each_role_allows_only_its_own_calls() {
        use AccessClass::*;
        let of = |role| Identity::Token("t".into(), Roles::from([role]));
        for (role, class) in
            [(Role::Read, Read), (Role::Write, Write), (Role::Operate, Operate), (Role::Admin, Admin)]
        {
            assert_eq!(allowed(&of(role)), [Open, Known, State, class]);
        }
        assert_eq!(allowed(&Identity::Anonymous), [Open]);
    }

    #[test]
    fn nodes_have_no_role() {
        use AccessClass::*;
        let node = Identity::Node("n1".parse().unwrap());
        assert_eq!(allowed(&node), [Open, Known, Peer, State]);
        assert_eq!(allowed_for(&node, SNAPSHOT_RPC, &HeaderMap::new()), [Open, Known, Peer, State, Operate]);
        let client = Identity::Certificate("c".into(), Roles::new());
        assert_eq!(allowed_for(&client, SNAPSHOT_RPC, &HeaderMap::new()), [Open, Known, State]);
    }

    #[test]
    fn tokens_use_the_bearer_scheme() {
        assert_eq!(bearer("Bearer abc"), Some("abc"));
        assert_eq!(bearer("bearer  abc "), Some("abc"));
        assert_eq!(bearer("Basic abc"), None);
        assert_eq!(bearer("abc"), None);
    }
}
