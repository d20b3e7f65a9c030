//! Recovery keys: public keys in the format of `age`, whose private halves open backups without the KEK (ADR 115).
//!
//! ```text
//! ID/recovery/KEY-NAME.age     age(a random KEK of 32 bytes ‖ the key of the backup, wrapped by that KEK)
//! ```
//!
//! The random KEK exists because the crate `crypto` hands out a key only in its wrapped form.

use std::convert::Infallible;
use std::str::FromStr;

use age::secrecy::ExposeSecret;
use age::{pq, x25519};
use bytes::Bytes;
use elastickv_crypto::{KeyMaterial, WrapContext, WrappingKey};
use elastickv_sys::random::SystemRandom;
use elastickv_types::{ClusterId, Purpose, WrappedKey};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use zeroize::Zeroizing;

use crate::cipher::key_check;
use crate::{BackupHeader, Description, ErrorKind, Repository, Result, Verb};

const DIRECTORY: &str = "recovery";
const EXTENSION: &str = ".age";
/// The length of a public X25519 key.
const MAX_NAME_BYTES: usize = 62;
const PRIVATE_PREFIX: &str = "AGE-SECRET-KEY-";
/// The replicated state lists the keys of each backup.
pub const MAX_RECOVERY_KEYS: usize = 8;

/// The public half of a recovery key, such as `age1ql3z…`.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, derive_more::Display, Serialize, Deserialize)]
pub struct RecoveryKey(String);

/// Names a key in backups and reports. For X25519, this is the public key. A post-quantum key has 2,000 characters, so
/// its name is `age1pq-` and the start of their SHA-256.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, derive_more::Display, Serialize, Deserialize)]
pub struct RecoveryKeyName(String);

/// The private halves in one file of `age-keygen`.
#[derive(derive_more::Debug)]
#[debug("RecoverySecret")]
pub struct RecoverySecret(Vec<PrivateKey>);

#[expect(deprecated, reason = "operators have such keys already; we generate only post-quantum keys")]
type ClassicKey = x25519::Recipient;

enum PrivateKey {
    PostQuantum(Box<pq::Identity>),
    Classic(x25519::Identity),
}

/// The decrypted content of a recovery object. It opens one backup.
#[derive(Clone, derive_more::Debug)]
#[debug("RecoveredKey")]
pub struct RecoveredKey(Zeroizing<Vec<u8>>);

/// The errors do not repeat the text, because it may be a secret.
impl FromStr for RecoveryKey {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if text.to_ascii_uppercase().contains(PRIVATE_PREFIX) {
            return Err("this is a private key; use its public half, which `age-keygen -y` prints");
        }
        let classic = text.parse::<ClassicKey>().ok().map(|key| key.to_string());
        let key = classic.or_else(|| text.parse::<pq::Recipient>().ok().map(|key| key.to_string()));
        key.map(Self).ok_or("expected a public key of `age-keygen`, which begins with age1")
    }
}

impl RecoveryKey {
    pub fn name(&self) -> RecoveryKeyName {
        if self.0.len() <= MAX_NAME_BYTES {
            return RecoveryKeyName(self.0.clone());
        }
        RecoveryKeyName(format!("age1pq-{:.32}", hex::encode(Sha256::digest(&self.0))))
    }

    fn encrypt(&self, content: &[u8]) -> Option<Vec<u8>> {
        match self.0.parse::<ClassicKey>() {
            Ok(classic) => age::encrypt(&classic, content).ok(),
            Err(_) => age::encrypt(&self.0.parse::<pq::Recipient>().ok()?, content).ok(),
        }
    }
}

impl RecoveryKeyName {
    /// The target is not trusted, and the name appears in reports.
    fn of_object(name: &str) -> Option<Self> {
        let name = name.strip_suffix(EXTENSION)?;
        let is_plain = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
        (is_plain && name.len() <= MAX_NAME_BYTES).then(|| Self(name.to_owned()))
    }
}

impl PrivateKey {
    fn parse(line: &str) -> Option<Self> {
        let classic = line.parse().ok().map(Self::Classic);
        classic.or_else(|| Some(Self::PostQuantum(Box::new(line.parse().ok()?))))
    }

    fn public(&self) -> RecoveryKey {
        RecoveryKey(match self {
            Self::PostQuantum(identity) => identity.to_public().to_string(),
            Self::Classic(identity) => identity.to_public().to_string(),
        })
    }

    fn decrypt(&self, object: &[u8]) -> Option<Vec<u8>> {
        match self {
            Self::PostQuantum(identity) => age::decrypt(&**identity, object).ok(),
            Self::Classic(identity) => age::decrypt(identity, object).ok(),
        }
    }
}

impl FromStr for RecoverySecret {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let lines = text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'));
        let identities = lines.map(PrivateKey::parse).collect::<Option<Vec<_>>>();
        let expected = "expected a file of `age-keygen` without a passphrase, with a line AGE-SECRET-KEY-…";
        identities.filter(|all| !all.is_empty()).map(Self).ok_or(expected)
    }
}

impl RecoverySecret {
    /// Returns a new key, and the text of its file. It is a post-quantum key, because backups can live for years.
    pub fn generate() -> (RecoveryKey, Zeroizing<String>) {
        let identity = pq::Identity::generate();
        let public = identity.to_public();
        let text = format!("# public key: {public}\n{}\n", identity.to_string().expose_secret());
        (RecoveryKey(public.to_string()), Zeroizing::new(text))
    }
}

fn wrapping_key(secret: &[u8; WrappingKey::BYTES]) -> WrappingKey {
    let Ok(key) = WrappingKey::load(|bytes| {
        bytes.copy_from_slice(secret);
        Ok::<_, Infallible>(())
    });
    key
}

impl RecoveredKey {
    fn new(cluster: ClusterId, key: &KeyMaterial) -> Self {
        let random = SystemRandom::shared();
        let mut secret = Zeroizing::new([0; WrappingKey::BYTES]);
        random.fill(&mut *secret);
        let wrapped = wrapping_key(&secret).wrap(cluster, key, |nonce| random.fill(nonce));
        Self::from_bytes([&secret[..], wrapped.as_bytes()].concat())
    }

    pub fn from_bytes(bytes: Vec<u8>) -> Self {
        Self(Zeroizing::new(bytes))
    }

    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// Fails unless this is the key that the header names.
    pub(crate) fn unwrap(&self, header: &BackupHeader) -> Result<KeyMaterial> {
        let unwrapped = || {
            let identity = header.key.as_ref()?;
            let (secret, wrapped) = self.0.split_first_chunk()?;
            let context =
                WrapContext { cluster: header.cluster_id, key: identity.id, purpose: Purpose::Storage };
            let wrapped = WrappedKey::new(Bytes::copy_from_slice(wrapped))?;
            wrapping_key(secret).unwrap(context, &wrapped).ok().filter(|key| key_check(key) == identity.check)
        };
        let text = format!("the recovery object of backup {} has another key than its header", header.id);
        unwrapped().ok_or_else(|| ErrorKind::BackupAltered.with(text))
    }
}

fn object_name(id: &str, key: &RecoveryKey) -> String {
    format!("{id}/{DIRECTORY}/{}{EXTENSION}", key.name())
}

impl Repository {
    /// The keys that the names of the objects claim. Only a private half can show that an object is intact.
    pub(crate) async fn recovery_keys(&self, id: &str) -> Result<Vec<RecoveryKeyName>> {
        let names = self.execute(Verb::List, format!("{id}/{DIRECTORY}"), Bytes::new()).await?.names;
        let mut keys = Vec::from_iter(names.iter().filter_map(|name| RecoveryKeyName::of_object(name)));
        keys.sort();
        Ok(keys)
    }

    pub(crate) async fn write_recovery_object(
        &self,
        header: &BackupHeader,
        key: &KeyMaterial,
        recovery_key: &RecoveryKey,
    ) -> Result<()> {
        let content = RecoveredKey::new(header.cluster_id, key);
        let refused = || ErrorKind::KekRefused.with(format!("cannot encrypt for {}", recovery_key.name()));
        let object = recovery_key.encrypt(content.as_bytes()).ok_or_else(refused)?;
        self.execute(Verb::Create, object_name(&header.id, recovery_key), object.into()).await.map(drop)
    }

    /// Decrypts the key of a backup.
    pub async fn recover_key(
        &self,
        description: &Description,
        secret: &RecoverySecret,
    ) -> Result<RecoveredKey> {
        let header = &description.header;
        if header.key.is_none() {
            let text = format!("backup {} is not encrypted, so it has no recovery key", header.id);
            return Err(ErrorKind::BackupNotEncrypted.with(text));
        }
        for identity in &secret.0 {
            let name = object_name(&header.id, &identity.public());
            let Some(object) = self.get(&name).await? else { continue };
            let key = RecoveredKey::from_bytes(identity.decrypt(&object).ok_or_else(|| self.altered(&name))?);
            return key.unwrap(header).map(|_| key);
        }
        let known = match Vec::from_iter(description.recovery_keys.iter().map(ToString::to_string)) {
            keys if keys.is_empty() => "it has none".to_owned(),
            keys => format!("it has {}", keys.join(", ")),
        };
        let text = format!("backup {} was not wrapped for this recovery key; {known}", header.id);
        Err(ErrorKind::KekMismatch.with(text))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_private_key_is_refused_as_a_public_one_and_is_not_repeated() {
        let (public, file) = RecoverySecret::generate();
        assert_eq!(public.to_string().parse(), Ok(public.clone()));
        assert!(file.parse::<RecoverySecret>().is_ok());
        assert!(public.to_string().parse::<RecoverySecret>().is_err());
        let private = file.lines().last().unwrap();
        assert!(private.parse::<RecoveryKey>().unwrap_err().contains("private key"));
    }

    #[test]
    fn both_kinds_of_keys_decrypt_and_have_names_that_fit_a_file_name() {
        #[expect(deprecated, reason = "such keys are still accepted")]
        let classic = x25519::Identity::generate().to_string();
        let file = format!("{}{}", *RecoverySecret::generate().1, classic.expose_secret());
        for private in file.parse::<RecoverySecret>().unwrap().0 {
            let public: RecoveryKey = private.public().to_string().parse().unwrap();
            assert_eq!(private.decrypt(&public.encrypt(b"key").unwrap()).unwrap(), b"key");
            assert_eq!(
                RecoveryKeyName::of_object(&format!("{}{EXTENSION}", public.name())),
                Some(public.name())
            );
        }
    }
}
