//! The stored record of a user. `docs/internals/formats/users.md` describes its bytes.

use std::num::NonZeroU32;
use std::time::Duration;

use aws_lc_rs::digest;
use elastickv_types::millis;
use serde::{Deserialize, Serialize};
use serde_bytes::ByteArray;

use crate::grants::Grant;
use crate::privilege::Roles;

/// Lets secret scanners recognize a token.
pub const TOKEN_PREFIX: &str = "ekv_";
const REMEMBERED_SECRETS: usize = 16;

#[derive(Clone, PartialEq, derive_more::Debug, Serialize, Deserialize)]
#[debug("User({name})")]
pub struct User {
    /// The key of the row contains this random id, because keys are not encrypted.
    #[serde(with = "serde_bytes")]
    pub id: [u8; 16],
    pub name: String,
    pub roles: Roles,
    pub grants: Vec<Grant>,
    /// Whether a client certificate with the name of the user identifies the user.
    pub accepts_certificate: bool,
    pub limits: UserLimits,
    pub created_ms: u64,
    pub secrets: UserSecrets,
    pub old_secrets: Option<OldSecrets>,
    /// A script of this user could not be stopped. A new grant for scripts ends the suspension.
    pub are_scripts_suspended: bool,
    /// The hashes of the last replaced tokens and secret access keys, newest first.
    pub replaced_secrets: Vec<ByteArray<32>>,
}

impl User {
    /// When the oldest access key that is still valid was created.
    pub fn oldest_access_key_ms(&self, now_ms: u64) -> Option<u64> {
        let mut valid = self.secrets_with_ends().filter(|(_, end_ms)| now_ms < *end_ms);
        valid.find(|(secrets, _)| secrets.access_key.is_some()).map(|(secrets, _)| secrets.created_ms)
    }

    /// The old secrets come first. Secrets without an end have the highest time.
    pub(crate) fn secrets_with_ends(&self) -> impl Iterator<Item = (&UserSecrets, u64)> {
        let old = self.old_secrets.iter().map(|old| (&old.secrets, old.expires_ms));
        old.chain([(&self.secrets, self.secrets.expires_ms.unwrap_or(u64::MAX))])
    }

    /// The replaced secrets stay valid for `keep_old`, but not beyond their own end.
    pub fn replace_secrets(&mut self, new: UserSecrets, now_ms: u64, keep_old: Duration) {
        let replaced = std::mem::replace(&mut self.secrets, new);
        let expires_ms = now_ms.saturating_add(millis(keep_old)).min(replaced.expires_ms.unwrap_or(u64::MAX));
        self.old_secrets = (!keep_old.is_zero()).then_some(OldSecrets { secrets: replaced, expires_ms });
    }

    /// Remembers the secrets that `new` replaces, so that an old settings file cannot bring them back.
    pub fn remember_replaced(&mut self, new: &UserSecrets) {
        let pairs = self.secrets.hashes().zip(new.hashes());
        let replaced = pairs.filter(|(old, new)| old != new).map(|(old, _)| ByteArray::new(old));
        let earlier = std::mem::take(&mut self.replaced_secrets);
        self.replaced_secrets = replaced.chain(earlier).take(REMEMBERED_SECRETS).collect();
    }

    pub fn has_replaced(&self, secret: &str) -> bool {
        self.replaced_secrets.iter().any(|hash| **hash == hash_token(secret))
    }

    /// A user without a token has this in place of a hash. It is unique, and no known text has this hash.
    pub fn hash_of_no_token(&self) -> [u8; 32] {
        std::array::from_fn(|position| self.id.get(position).copied().unwrap_or(0))
    }

    pub fn can_log_in(&self, now_ms: u64) -> bool {
        self.accepts_certificate || self.secrets_with_ends().any(|(_, end_ms)| now_ms < end_ms)
    }
}

#[derive(Clone, PartialEq, derive_more::Debug, Serialize, Deserialize)]
#[debug("UserSecrets")]
pub struct UserSecrets {
    pub created_ms: u64,
    /// A token is long and random, so no slow hash is needed.
    #[serde(with = "serde_bytes")]
    pub token_hash: [u8; 32],
    pub access_key: Option<StoredAccessKey>,
    /// The end of the token and of the access key.
    pub expires_ms: Option<u64>,
}

/// The secrets before the last rotation. They stay valid for a while, so that clients can switch without downtime.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct OldSecrets {
    pub secrets: UserSecrets,
    /// Unix time in milliseconds.
    pub expires_ms: u64,
}

#[derive(Clone, PartialEq, derive_more::Debug, Serialize, Deserialize)]
#[debug("StoredAccessKey")]
pub struct StoredAccessKey {
    pub id: String,
    /// A hash would not be enough, because a node needs the secret itself to check a signature.
    pub secret: String,
}

#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct UserLimits {
    pub connections: Option<NonZeroU32>,
    pub requests_per_second: Option<NonZeroU32>,
}

pub fn hash_token(token: &str) -> [u8; 32] {
    let mut hash = [0; 32];
    hash.copy_from_slice(digest::digest(&digest::SHA256, token.as_bytes()).as_ref());
    hash
}

impl UserSecrets {
    fn hashes(&self) -> impl Iterator<Item = [u8; 32]> + use<> {
        let key = self.access_key.as_ref().map(|key| hash_token(&key.secret));
        [self.token_hash].into_iter().chain(key)
    }

    /// Zero if the secrets have no end.
    pub fn lifetime(&self) -> Duration {
        Duration::from_millis(self.expires_ms.map_or(0, |end_ms| end_ms.saturating_sub(self.created_ms)))
    }

    pub fn access_key_id(&self) -> Option<&str> {
        self.access_key.as_ref().map(|key| key.id.as_str())
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use elastickv_fsm::record::assert_format;

    use super::*;
    use crate::privilege::Role;

    const ACCESS_KEY: &[u8] = b"\x92\xa3EK1\xa6secret";
    const GRANT: &[u8] = b"\x94\x03\x81\xa5Redis\x02\xa4cart\xc3";
    const LIMITS: &[u8] = b"\x92\x0a\xc0";

    pub fn shop() -> User {
        let access_key = Some(StoredAccessKey { id: "EK1".into(), secret: "secret".into() });
        let secrets = UserSecrets { created_ms: 5, token_hash: [0xaa; 32], access_key, expires_ms: None };
        User {
            id: *b"0123456789abcdef",
            name: "shop".into(),
            roles: [Role::Monitor].into(),
            grants: vec!["read,write=redis/2:cart*".parse().unwrap()],
            accepts_certificate: true,
            limits: UserLimits { connections: NonZeroU32::new(10), requests_per_second: None },
            created_ms: 4,
            secrets: secrets.clone(),
            old_secrets: Some(OldSecrets { secrets, expires_ms: 9 }),
            are_scripts_suspended: false,
            replaced_secrets: vec![ByteArray::new([0xbb; 32])],
        }
    }

    #[test]
    fn a_user_and_its_parts_keep_their_format() {
        let user = shop();
        assert_format(&user.grants[0], GRANT);
        assert_format(&user.limits, LIMITS);
        assert_format(user.secrets.access_key.as_ref().unwrap(), ACCESS_KEY);

        let secrets = [&b"\x94\x05\xc4\x20"[..], &[0xaa; 32], ACCESS_KEY, b"\xc0"].concat();
        assert_format(&user.secrets, &secrets);
        let old_secrets = [&b"\x92"[..], &secrets, b"\x09"].concat();
        assert_format(user.old_secrets.as_ref().unwrap(), &old_secrets);

        let start: &[u8] = b"\x9b\xc4\x100123456789abcdef\xa4shop\x91\xa7monitor\x91";
        let bytes = [start, GRANT, b"\xc3", LIMITS, b"\x04", &secrets, &old_secrets, b"\xc2"].concat();
        assert_format(&user, &[&bytes[..], b"\x91\xc4\x20", &[0xbb; 32]].concat());
    }
}
