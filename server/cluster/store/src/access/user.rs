//! The stored record of a user. `docs/formats/users.md` describes its bytes.

use std::num::NonZeroU32;

use aws_lc_rs::digest;
use serde::{Deserialize, Serialize};

use super::grants::Grant;
use crate::privilege::Roles;

/// Lets secret scanners recognize a token.
pub(crate) const TOKEN_PREFIX: &str = "ekv_";

#[derive(Clone, PartialEq, derive_more::Debug, Serialize, Deserialize)]
#[debug("User({name})")]
pub struct User {
    /// The key of the row contains this random id, because keys are not encrypted.
    pub(crate) id: [u8; 16],
    pub name: String,
    pub roles: Roles,
    pub grants: Vec<Grant>,
    /// Whether a client certificate with the name of the user identifies the user.
    pub accepts_certificate: bool,
    pub limits: UserLimits,
    pub created_ms: u64,
    pub secrets: Secrets,
    /// The secrets before the last rotation, and the Unix time in milliseconds at which they expire.
    pub old_secrets: Option<(Secrets, u64)>,
}

#[derive(Clone, PartialEq, derive_more::Debug, Serialize, Deserialize)]
#[debug("Secrets")]
pub struct Secrets {
    pub created_ms: u64,
    /// A token is random and cannot be guessed, so no slow hash is needed.
    pub(crate) token_hash: [u8; 32],
    /// The id and the secret. A node needs the secret itself to check a signature.
    pub(crate) access_key: Option<(String, String)>,
}

#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct UserLimits {
    pub connections: Option<NonZeroU32>,
    pub requests_per_second: Option<NonZeroU32>,
}

pub(crate) fn hash_token(token: &str) -> [u8; 32] {
    let mut hash = [0; 32];
    hash.copy_from_slice(digest::digest(&digest::SHA256, token.as_bytes()).as_ref());
    hash
}

impl Secrets {
    pub fn access_key_id(&self) -> Option<&str> {
        self.access_key.as_ref().map(|(id, _)| id.as_str())
    }
}
