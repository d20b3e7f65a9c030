//! Makes a user match a complete description, with secrets that the operator supplies (ADR 124).

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::time::Duration;

use elastickv_access::{
    Grant, Identity, ResourceKind, StoredAccessKey, User, UserLimits, UserSecrets, UserTable, hash_token,
};
use elastickv_sys::safety_rules::SafetyRule;

use super::{Privileges, UserError, UserRegistry};

const SECRET_BYTES: RangeInclusive<usize> = 32..=256;
const KEY_ID_BYTES: RangeInclusive<usize> = 16..=128;
/// 32 random hexadecimal digits have almost 30 different triples.
const MIN_TRIPLES: usize = 22;
/// People put these into placeholders and invented secrets.
const COMMON_WORDS: [&str; 4] = ["changeme", "example", "password", "secret"];

#[derive(derive_more::Debug)]
#[debug("UserDefinition")]
pub struct UserDefinition {
    pub privileges: Privileges,
    pub certificate: bool,
    pub limits: UserLimits,
    /// Zero means forever.
    pub lifetime: Duration,
    /// `None` keeps the token.
    pub token: Option<String>,
    pub access_key: SuppliedAccessKey,
    /// How long replaced secrets stay valid.
    pub keep_old: Duration,
}

#[derive(derive_more::Debug)]
pub enum SuppliedAccessKey {
    None,
    Unchanged,
    #[debug("Given")]
    Given {
        id: String,
        secret: String,
    },
}

fn unusable<T>(text: impl Into<String>) -> Result<T, UserError> {
    Err(UserError::UnusableSecret(text.into()))
}

/// No test proves that a text is random. This one finds short texts, repetitions, sequences and phrases.
fn weakness(secret: &str) -> Option<&'static str> {
    let bytes = secret.as_bytes();
    let is_sequence = |[a, b, c]: &[u8; 3]| a.abs_diff(*b) <= 1 && b.wrapping_sub(*a) == c.wrapping_sub(*b);
    let triples = BTreeSet::from_iter(bytes.array_windows().filter(|triple| !is_sequence(triple)));
    let kinds = [u8::is_ascii_digit, u8::is_ascii_lowercase, u8::is_ascii_uppercase];
    let lowercase = secret.to_ascii_lowercase();
    if !SECRET_BYTES.contains(&bytes.len()) || !bytes.iter().all(u8::is_ascii_graphic) {
        Some("it needs 32 to 256 ASCII characters without spaces")
    } else if triples.len() < MIN_TRIPLES
        || kinds.into_iter().filter(|is_kind| bytes.iter().any(is_kind)).count() < 2
        || COMMON_WORDS.iter().any(|word| lowercase.contains(word))
    {
        Some("it does not look random")
    } else {
        None
    }
}

fn check_new_secret(user: &User, what: &str, secret: &str) -> Result<(), UserError> {
    if user.has_replaced(secret) && !SafetyRule::ReplacedSecrets.is_disabled() {
        return unusable(format!(
            "this {what} was replaced earlier, and may have leaked; put a new one into its source"
        ));
    }
    weakness(secret).map_or(Ok(()), |cause| unusable(format!("the {what} is weak: {cause}")))
}

fn has_same_grants(one: &[Grant], other: &[Grant]) -> bool {
    one.len() == other.len() && one.iter().all(|grant| other.contains(grant))
}

impl UserRegistry {
    pub(super) fn define(
        &self,
        all: &UserTable,
        user: &mut User,
        wanted: &UserDefinition,
    ) -> Result<(), UserError> {
        let was_suspended = user.are_scripts_suspended;
        let old_grants = std::mem::take(&mut user.grants);
        user.roles.clear();
        wanted.privileges.grant_to(user)?;
        // Only a grant that the user did not have ends a suspension.
        let is_new_for_scripts =
            |grant: &Grant| grant.kind() == ResourceKind::Scripts && !old_grants.contains(grant);
        user.are_scripts_suspended = was_suspended && !user.grants.iter().any(is_new_for_scripts);
        if has_same_grants(&user.grants, &old_grants) {
            user.grants = old_grants;
        }
        user.accepts_certificate = wanted.certificate;
        user.limits = wanted.limits;
        self.define_secrets(all, user, wanted)
    }

    fn define_secrets(
        &self,
        all: &UserTable,
        user: &mut User,
        wanted: &UserDefinition,
    ) -> Result<(), UserError> {
        let is_new_user = all.get(&user.name).is_none();
        if is_new_user {
            user.secrets.token_hash = user.hash_of_no_token();
        }
        let old = &user.secrets;
        let token_hash = match &wanted.token {
            Some(token) if hash_token(token) != old.token_hash => self.check_token(all, user, token)?,
            _ => old.token_hash,
        };
        let access_key = self.check_access_key(all, user, wanted)?;
        let has_new_token = token_hash != old.token_hash;
        let has_new_key = access_key.is_some() && access_key != old.access_key;
        let keeps_token = !has_new_token && token_hash != user.hash_of_no_token();
        let keeps_key = !has_new_key && access_key.is_some();
        // Both secrets have one time. That of the older one counts, so that a new secret does not renew the other one.
        let is_renewed = (has_new_token || has_new_key) && !keeps_token && !keeps_key;
        let created_ms = if is_renewed { self.now_ms() } else { old.created_ms };
        let expires_ms = super::change::end_of_secrets(created_ms, wanted.lifetime);
        if (has_new_token || has_new_key) && expires_ms.is_some_and(|end_ms| end_ms <= self.now_ms()) {
            return unusable(
                "the new secret would have expired with the unchanged one; replace both, or raise valid-for",
            );
        }
        let is_replacement = has_new_token || (has_new_key && old.access_key.is_some());
        let secrets = UserSecrets { created_ms, token_hash, access_key, expires_ms };
        if is_replacement && !is_new_user {
            self.replace_secrets(user, secrets, wanted.keep_old);
        } else {
            user.secrets = secrets;
        }
        // Only a replaced key stays valid for a while, not a removed one.
        if let Some(old) = user.old_secrets.as_mut().filter(|_| user.secrets.access_key.is_none()) {
            old.secrets.access_key = None;
        }
        Ok(())
    }

    /// Returns the hash of a new token.
    fn check_token(&self, all: &UserTable, user: &User, token: &str) -> Result<[u8; 32], UserError> {
        check_new_secret(user, "token", token)?;
        let hash = hash_token(token);
        let is_in_access_file =
            self.authenticator.identify(None, Some(token)).is_ok_and(|it| matches!(it, Identity::Token(..)));
        if is_in_access_file || all.owner_of_token(&hash).is_some_and(|owner| owner != user.name) {
            return unusable(
                "another user, or an entry of the access file, has the same token; to rename a user, first remove the old one",
            );
        }
        Ok(hash)
    }

    fn check_access_key(
        &self,
        all: &UserTable,
        user: &User,
        wanted: &UserDefinition,
    ) -> Result<Option<StoredAccessKey>, UserError> {
        let old = &user.secrets.access_key;
        let (id, secret) = match &wanted.access_key {
            SuppliedAccessKey::None => return Ok(None),
            SuppliedAccessKey::Unchanged if old.is_none() => {
                return unusable("the user has no access key yet");
            }
            SuppliedAccessKey::Unchanged => return Ok(old.clone()),
            SuppliedAccessKey::Given { id, secret } => (id, secret),
        };
        let new = Some(StoredAccessKey { id: id.clone(), secret: secret.clone() });
        if new == *old {
            return Ok(new);
        }
        if !KEY_ID_BYTES.contains(&id.len()) || !id.bytes().all(|byte| byte.is_ascii_alphanumeric()) {
            return unusable("the id of the access key needs 16 to 128 letters and digits");
        }
        check_new_secret(user, "secret access key", secret)?;
        if self.authenticator.file_lists(id)
            || all.owner_of_access_key(id).is_some_and(|owner| owner != user.name)
        {
            return unusable(
                "another user, or an entry of the access file, has an access key with the same id",
            );
        }
        if !wanted.keep_old.is_zero() && user.secrets.access_key_id() == Some(id) {
            return unusable("the old access key can stay valid only if the new one has another id");
        }
        Ok(new)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_long_and_random_secrets_pass() {
        for weak in [
            "hunter2",
            "9f86d081884c7d659a2feaa0c55ad01",
            "9f86d081884c7d65 9a2feaa0c55ad015",
            "aA1aA1aA1aA1aA1aA1aA1aA1aA1aA1aA1aA1",
            "9f86d081884c7d659f86d081884c7d65",
            "abcdefghijklmnopqrstuvwxyz0123456789",
            "correct-horse-battery-staple-and-more",
            "My-Secret-Token-For-The-Shop-In-2027",
        ] {
            assert!(weakness(weak).is_some(), "{weak}");
        }
        for seed in 0..10_000 {
            let random = hex::encode(&hash_token(&seed.to_string())[..16]);
            assert_eq!(weakness(&random), None, "{random}");
        }
        assert_eq!(weakness("0199c3a4-7b1e-4f60-9d52-c81e07aa35b9"), None);
    }
}
