//! Turns credentials into an identity. The server implements this, because it owns the certificates and the access file.

use std::fmt::Debug;
use std::sync::Arc;

use elastickv_tls::PresentedCertificate;
use tokio::sync::watch;

use crate::backlog::Backlog;
use crate::directory::Users;
use crate::identity::{AccessKey, Identity};
use crate::issuers::AccessKeyError;

/// What a client has presented. A token takes precedence over a certificate.
#[derive(Clone, Default, derive_more::Debug)]
#[debug("Credentials(certificate: {}, token: {})", certificate.is_some(), token.is_some())]
pub struct Credentials {
    pub certificate: Option<Arc<PresentedCertificate>>,
    pub token: Option<String>,
}

#[derive(Debug)]
pub struct AuthenticationError {
    /// The stable name of the cause, such as "UnknownToken".
    pub why: &'static str,
    pub message: String,
    /// The caller, if its certificate or the signature of its token is valid.
    pub actor: Option<String>,
}

impl AuthenticationError {
    pub const TOKEN_EXPIRED: &str = "TokenExpired";

    pub fn token_expired() -> Self {
        Self { why: Self::TOKEN_EXPIRED, message: "the token has expired".to_owned(), actor: None }
    }
}

/// Identifies callers with the current certificates, access file and users.
pub trait Authenticator: Debug + Send + Sync {
    fn is_required(&self) -> bool;

    fn identify(
        &self,
        certificate: Option<&PresentedCertificate>,
        token: Option<&str>,
    ) -> Result<Identity, AuthenticationError>;

    /// Only temporary credentials need their session token.
    fn access_key(&self, id: &str, session_token: Option<&str>) -> Result<AccessKey, AccessKeyError>;

    fn users(&self) -> &Users;

    /// The records for the journal. `None` without authentication.
    fn backlog(&self) -> Option<&Arc<Backlog>>;

    /// Whether the access file has an entry with this name.
    fn file_lists(&self, name: &str) -> bool;

    fn file_has_administrator(&self) -> bool;

    /// Signals each change of the access file or of the users. `None` without authentication.
    fn changes(&self) -> Option<watch::Receiver<()>>;

    /// Applies a rate limit to the audit lines of one actor about one subject.
    fn may_log(&self, actor: &str, subject: &str) -> bool;
}
