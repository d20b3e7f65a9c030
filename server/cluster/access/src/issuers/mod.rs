//! OpenID Connect: the issuers that the cluster trusts, and the mappings from their tokens to users and roles (ADR 119).
//!
//! A token only names an existing user or role. It carries no grant. `docs/internals/formats/users.md` describes the
//! bytes of the records.

mod key_requests;
mod keys;
mod sessions;
mod tokens;

use std::collections::BTreeMap;
use std::fmt;
use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::privilege::Roles;

pub use key_requests::KeyRequests;
pub use keys::IssuerKeys;
pub use sessions::{AccessKeyError, SessionError, SessionRequest, TemporaryCredentials};
pub use tokens::{FETCHING_KEYS, Login, UNKNOWN_ISSUER, UNMAPPED_TOKEN};
pub(crate) use tokens::{TrustedIssuer, VerifiedTokens};

const MAX_PATTERN_BYTES: usize = 1024;
const MAX_URL_BYTES: usize = 512;
const MAX_CA_BYTES: usize = 64 << 10;
/// The upper limit is that of AWS.
const SESSION_SECONDS: RangeInclusive<u32> = 1..=12 * 3600;

#[derive(Clone, PartialEq, derive_more::Debug, Serialize, Deserialize)]
#[debug("Issuer({name})")]
pub struct Issuer {
    #[serde(with = "serde_bytes")]
    pub id: [u8; 16],
    pub name: String,
    pub settings: IssuerSettings,
    pub keys: IssuerKeys,
    /// In the order of their patterns.
    pub mappings: Vec<Mapping>,
    pub session_secret: SessionSecret,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct IssuerSettings {
    /// The claim `iss` of its tokens.
    pub url: String,
    /// The CAs of its HTTPS server, in PEM format. If this is empty, a node uses the CAs of its system.
    pub ca: String,
    /// The longest life of temporary credentials.
    pub max_session_seconds: u32,
}

/// All temporary credentials for the tokens of one issuer derive from this secret.
#[derive(Clone, PartialEq, derive_more::Debug, Serialize, Deserialize)]
#[debug("SessionSecret")]
pub struct SessionSecret {
    pub created_ms: u64,
    #[serde(with = "serde_bytes")]
    pub bytes: [u8; 32],
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Mapping {
    /// Temporary credentials contain this random id, so they end with their mapping.
    #[serde(with = "serde_bytes")]
    pub id: [u8; 16],
    pub pattern: TokenPattern,
    pub target: StoredTarget,
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum StoredTarget {
    /// The id of the user. A new user with the same name does not inherit the mapping.
    User(#[serde(with = "serde_bytes")] [u8; 16]),
    Roles(Roles),
}

/// What a token must say to match a mapping.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct TokenPattern {
    pub audience: String,
    /// A name that begins with `/` is a JSON pointer. A value that ends with `*` is a prefix.
    pub claims: BTreeMap<String, String>,
}

impl TokenPattern {
    /// Many issuers let anyone choose the audience, so a pattern also needs a claim.
    pub fn check(&self) -> Result<(), String> {
        let has_empty_part = self.claims.iter().any(|(name, value)| name.is_empty() || value.is_empty());
        if self.audience.is_empty() || self.claims.is_empty() || has_empty_part {
            return Err("a mapping needs an audience, and at least one claim with a value".to_owned());
        }
        let has_inner_star = |value: &String| value.trim_suffix('*').contains('*');
        if self.audience.contains('*') || self.claims.values().any(has_inner_star) {
            return Err("only the value of a claim can contain *, and only at its end".to_owned());
        }
        let text = self.to_string();
        if text.len() > MAX_PATTERN_BYTES || text.contains(char::is_control) {
            return Err(format!(
                "the audience and the claims must be printable, and have at most {MAX_PATTERN_BYTES} bytes"
            ));
        }
        Ok(())
    }

    fn accepts_audience(&self, claims: &Value) -> bool {
        has_value(claims.get("aud"), &|audience| audience == self.audience)
    }

    fn accepts_claims(&self, claims: &Value) -> bool {
        self.claims.iter().all(|(name, expected)| {
            let claim = if name.starts_with('/') { claims.pointer(name) } else { claims.get(name) };
            match expected.strip_suffix('*') {
                Some(prefix) => has_value(claim, &|value| value.starts_with(prefix)),
                None => has_value(claim, &|value| value == expected),
            }
        })
    }
}

/// A list matches if one of its elements does.
fn has_value(claim: Option<&Value>, is_wanted: &dyn Fn(&str) -> bool) -> bool {
    match claim {
        Some(Value::String(text)) => is_wanted(text),
        Some(scalar @ (Value::Bool(_) | Value::Number(_))) => is_wanted(&scalar.to_string()),
        Some(Value::Array(elements)) => elements.iter().any(|element| has_value(Some(element), is_wanted)),
        Some(Value::Null | Value::Object(_)) | None => false,
    }
}

impl fmt::Display for TokenPattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "aud={}", self.audience)?;
        self.claims.iter().try_for_each(|(name, value)| write!(f, " {name}={value}"))
    }
}

impl IssuerSettings {
    pub fn check(&self) -> Result<(), String> {
        let is_plain = |byte: u8| byte.is_ascii_graphic() && !b"?#@".contains(&byte);
        let has_host = self.url.strip_prefix("https://").is_some_and(|rest| !rest.is_empty());
        if !has_host || self.url.len() > MAX_URL_BYTES || !self.url.bytes().all(is_plain) {
            return Err("the URL of an issuer must begin with https://, and have no query or user".to_owned());
        }
        if self.ca.len() > MAX_CA_BYTES || self.ca.contains("PRIVATE KEY") {
            return Err("the CA file must contain only certificates, and at most 64 KiB".to_owned());
        }
        if !SESSION_SECONDS.contains(&self.max_session_seconds) {
            return Err("temporary credentials can last between 1 second and 12 hours".to_owned());
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
