//! Verifies the tokens of issuers, which are signed JSON Web Tokens (RFC 7519), and finds their users and roles.

use std::collections::HashMap;
use std::sync::Arc;

use elastickv_sys::safety_rules::SafetyRule;
use jsonwebtoken::{Algorithm, dangerous};
use parking_lot::Mutex;
use serde_json::Value;

use super::keys::VerifyingKey;
use super::{Issuer, Mapping, StoredTarget};
use crate::authenticator::AuthenticationError;
use crate::directory::{UserTable, Users};
use crate::identity::{ActiveUser, Identity};
use crate::privilege::Roles;
use crate::user::hash_token;

// The causes of an `AuthenticationError` that a protocol treats in a special way.
pub const UNMAPPED_TOKEN: &str = "UnmappedToken";
pub const UNKNOWN_ISSUER: &str = "UnknownIssuer";
pub const FETCHING_KEYS: &str = "FetchingKeys";
const UNKNOWN_KEY: &str = "UnknownKey";

const MAX_TOKEN_BYTES: usize = 16 << 10;
/// OpenID Connect has this limit.
const MAX_SUBJECT_BYTES: usize = 255;
/// The clock of the issuer may be ahead by this much.
const MAX_SKEW_MS: u64 = 60_000;
const MAX_CACHED_TOKENS: usize = 10_000;

/// Who is behind a token of an issuer, or behind temporary credentials.
#[derive(Clone, Debug)]
pub struct Login {
    /// `ISSUER:SUBJECT`. It is one printable word, and no user can have this name.
    pub name: String,
    /// The name that the client has given to its temporary credentials.
    pub session: Option<String>,
}

impl Login {
    pub(super) fn new(issuer: &Issuer, subject: &str, session: Option<String>) -> Self {
        let subject = subject.replace(char::is_control, "").replace(char::is_whitespace, "_");
        Self { name: format!("{}:{subject}", issuer.name), session }
    }

    /// For the audit log, if the caller is refused.
    pub fn actor(&self) -> String {
        format!("unknown ({})", self.name)
    }
}

/// An issuer with its decoded keys.
pub(crate) struct TrustedIssuer {
    pub record: Issuer,
    keys: Vec<VerifyingKey>,
}

impl TrustedIssuer {
    pub fn new(record: Issuer) -> Self {
        Self { keys: record.keys.verifying(), record }
    }

    /// A token may omit the id if the issuer has only one key.
    fn key(&self, id: Option<&str>) -> Option<&VerifyingKey> {
        match (id, self.keys.as_slice()) {
            (None, [only]) => Some(only),
            _ => self.keys.iter().find(|key| key.id.as_deref() == id),
        }
    }
}

/// The identities and the ends of recent tokens, by their hashes. Without this cache, each request would verify a
/// signature. It belongs to one table, so every change of a user or an issuer clears it.
#[derive(Default)]
pub(crate) struct VerifiedTokens(Mutex<HashMap<[u8; 32], (Identity, u64)>>);

/// A valid token that matches at least one mapping.
pub(super) struct MappedToken<'a> {
    pub issuer: &'a Issuer,
    pub subject: String,
    pub mappings: Vec<&'a Mapping>,
    expires_ms: u64,
}

/// Nothing in it is verified yet.
struct ParsedToken<'a> {
    issuer: &'a Issuer,
    key: &'a VerifyingKey,
    algorithm: Algorithm,
    claims: Value,
}

fn refusal(why: &'static str, message: impl Into<String>) -> AuthenticationError {
    AuthenticationError { why, message: message.into(), actor: None }
}

fn time_ms(claims: &Value, name: &str) -> Option<u64> {
    Some((claims.get(name)?.as_f64()? * 1000.0) as u64)
}

impl Users {
    /// `None` if the text is not a JSON Web Token.
    pub fn by_issuer_token(&self, token: &str, now_ms: u64) -> Option<Result<Identity, AuthenticationError>> {
        if token.split('.').count() != 3 {
            return None;
        }
        let table = self.table();
        let hash = hash_token(token);
        if let Some((identity, expires_ms)) = table.verified.0.lock().get(&hash)
            && now_ms < *expires_ms
        {
            return Some(Ok(identity.clone()));
        }
        Some(self.verify(&table, token, now_ms).and_then(|mapped| {
            let identity = table.identity_of(&mapped)?;
            let mut verified = table.verified.0.lock();
            if verified.len() >= MAX_CACHED_TOKENS {
                verified.clear();
            }
            verified.insert(hash, (identity.clone(), mapped.expires_ms));
            Ok(identity)
        }))
    }

    /// If the token names a key that this node does not know, waits until the node has fetched the keys again.
    pub(crate) async fn wait_for_key(&self, token: &str) {
        let lacks_key = self.table().parse(token).is_err_and(|error| error.why == UNKNOWN_KEY);
        if lacks_key && self.key_requests.request() {
            self.key_requests.wait_until_served().await;
        }
    }

    pub(super) fn verify<'a>(
        &self,
        table: &'a UserTable,
        token: &str,
        now_ms: u64,
    ) -> Result<MappedToken<'a>, AuthenticationError> {
        let parsed = table.parse(token).map_err(|error| {
            if error.why == UNKNOWN_KEY && self.key_requests.request() {
                return refusal(FETCHING_KEYS, "this node is fetching the keys of the token's issuer");
            }
            error
        })?;
        parsed.check_signature(token)?;
        // An issuer signs its notices of a logout with the same keys (RFC 8417).
        if parsed.claims.get("events").is_some() {
            return Err(refusal("InvalidToken", "the token reports an event, and is not for a login"));
        }
        let subject = parsed.claims.get("sub").and_then(Value::as_str).unwrap_or_default();
        if !(1..=MAX_SUBJECT_BYTES).contains(&subject.len()) {
            let text = format!("the token needs the claim sub, with at most {MAX_SUBJECT_BYTES} bytes");
            return Err(refusal("InvalidToken", text));
        }
        let with_actor = |error| AuthenticationError {
            actor: Some(Login::new(parsed.issuer, subject, None).actor()),
            ..error
        };
        Ok(MappedToken {
            issuer: parsed.issuer,
            subject: subject.to_owned(),
            expires_ms: parsed.check_times(now_ms).map_err(with_actor)?,
            mappings: parsed.mappings(table).map_err(with_actor)?,
        })
    }
}

impl<'a> ParsedToken<'a> {
    fn check_signature(&self, token: &str) -> Result<(), AuthenticationError> {
        if SafetyRule::IssuerTokens.is_disabled() {
            return Ok(());
        }
        if self.algorithm != self.key.algorithm {
            let text = format!("the token has the algorithm {:?}, but its key has another", self.algorithm);
            return Err(refusal("WrongAlgorithm", text));
        }
        if !self.key.has_signed(token) {
            return Err(refusal("WrongSignature", "the signature of the token is wrong"));
        }
        Ok(())
    }

    /// Returns the end of the token.
    fn check_times(&self, now_ms: u64) -> Result<u64, AuthenticationError> {
        let expires_ms = time_ms(&self.claims, "exp");
        let expires_ms =
            expires_ms.ok_or_else(|| refusal("InvalidToken", "the token needs the claim exp"))?;
        if now_ms >= expires_ms && !SafetyRule::IssuerTokens.is_disabled() {
            return Err(AuthenticationError::token_expired());
        }
        let start_ms = self.claims.get("nbf").map(|_| time_ms(&self.claims, "nbf").unwrap_or(u64::MAX));
        if start_ms > Some(now_ms.saturating_add(MAX_SKEW_MS)) {
            return Err(refusal("TokenNotYetValid", "the token is not valid yet; check the clocks"));
        }
        Ok(expires_ms)
    }

    fn mappings(&self, table: &UserTable) -> Result<Vec<&'a Mapping>, AuthenticationError> {
        let name = &self.issuer.name;
        let mut mappings = Vec::from_iter(self.issuer.mappings.iter().filter(|it| table.has_target(it)));
        if !SafetyRule::IssuerTokens.is_disabled() {
            mappings.retain(|mapping| mapping.pattern.accepts_audience(&self.claims));
        }
        if mappings.is_empty() {
            let text = format!("no mapping of the issuer {name} has the audience of the token");
            return Err(refusal("WrongAudience", text));
        }
        mappings.retain(|mapping| mapping.pattern.accepts_claims(&self.claims));
        if mappings.is_empty() {
            let text = format!("no mapping of the issuer {name} matches the claims of the token");
            return Err(refusal(UNMAPPED_TOKEN, text));
        }
        Ok(mappings)
    }
}

impl UserTable {
    fn parse(&self, token: &str) -> Result<ParsedToken<'_>, AuthenticationError> {
        // The errors of the library can quote the token.
        let decoded =
            (token.len() <= MAX_TOKEN_BYTES).then(|| dangerous::insecure_decode::<Value>(token).ok());
        let jsonwebtoken::TokenData { header, claims } = decoded
            .flatten()
            .ok_or_else(|| refusal("InvalidToken", "the token is not a signed JSON Web Token"))?;
        let url = claims.get("iss").and_then(Value::as_str);
        let issuer = self.issuers.iter().find(|issuer| Some(issuer.record.settings.url.as_str()) == url);
        let issuer = issuer
            .ok_or_else(|| refusal(UNKNOWN_ISSUER, "the cluster does not trust the issuer of the token"))?;
        let key = issuer.key(header.kid.as_deref()).ok_or_else(|| {
            refusal(UNKNOWN_KEY, format!("the key of the token is not a known key of {}", issuer.record.name))
        })?;
        Ok(ParsedToken { issuer: &issuer.record, key, algorithm: header.alg, claims })
    }

    /// A mapping ends with its user.
    pub fn has_target(&self, mapping: &Mapping) -> bool {
        matches!(mapping.target, StoredTarget::Roles(_)) || self.user_of(mapping).is_some()
    }

    pub fn user_of(&self, mapping: &Mapping) -> Option<&Arc<ActiveUser>> {
        match &mapping.target {
            StoredTarget::User(id) => self.by_id.get(id),
            StoredTarget::Roles(_) => None,
        }
    }

    /// All matching mappings apply, so their order does not matter. They must not name different users.
    fn identity_of(&self, token: &MappedToken<'_>) -> Result<Identity, AuthenticationError> {
        let login = Login::new(token.issuer, &token.subject, None);
        let mut roles = Roles::new();
        for mapping in &token.mappings {
            if let StoredTarget::Roles(mapped) = &mapping.target {
                roles.extend(mapped);
            }
        }
        let mut users = token.mappings.iter().filter_map(|mapping| self.user_of(mapping));
        let Some(user) = users.next() else { return Ok(Identity::Role(login.name.into(), roles)) };
        if let Some(other) = users.find(|other| other.name != user.name) {
            let text = format!(
                "the token is mapped to both {} and {}; give their mappings different audiences",
                user.name, other.name
            );
            let actor = Some(login.actor());
            return Err(AuthenticationError { actor, ..refusal("AmbiguousToken", text) });
        }
        roles.extend(&user.roles);
        Ok(Identity::User(Arc::new(ActiveUser { roles, login: Some(login), ..ActiveUser::clone(user) })))
    }
}
