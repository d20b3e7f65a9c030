//! KEKs that stay in a key management service (KMS).
//!
//! ```text
//! wrapped   format 1 ‖ service u8 ‖ DEK, wrapped by a one-time key 60 ‖ one-time key, encrypted by the KMS
//! ```
//!
//! The KMS does not encrypt the data key (DEK) directly. It encrypts a random one-time key, and the one-time key wraps
//! the DEK. The wrapping authenticates the cluster, id and purpose of the DEK, in the same way for every service. So if
//! the KMS returns a wrong one-time key, unwrapping fails and never produces a wrong DEK.

mod aws;
mod azure;
mod error;
mod gcp;
mod http;
#[cfg(feature = "pkcs11")]
mod pkcs11;
mod pkcs11_uri;
mod signing;
mod uri;
mod variables;
mod vault;

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use elastickv_crypto::{KeyMaterial, WrapContext, WrappingKey};
use elastickv_sys::backoff::Backoff;
use elastickv_sys::random::SharedRandom;
use elastickv_sys::task;
use elastickv_types::{ClusterId, KekLabel, WrappedKey};
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::time::Instant;
use zeroize::Zeroizing;

use self::error::KmsResult;
pub use self::error::{KmsError, KmsProblem};
pub use self::uri::{KmsService, KmsUri};
pub use self::variables::{KmsVariables, StaticCredential};
use self::variables::{OVERRIDES, variable};
use crate::{KekError, KekProvider, Result, WrappedDataKey};

const FORMAT: u8 = 1;
/// After this time, the client is replaced. The new client reads the credentials and CA files again, and logs in.
const CLIENT_LIFETIME: Duration = Duration::from_mins(1);
/// The time limit of a call. The call continues even if its caller gives up, so the next call can reuse the login.
const CALL_TIMEOUT: Duration = Duration::from_secs(15);
/// The time limit of `describe`. It is short, because a command should not wait long for optional information.
const DESCRIBE_TIMEOUT: Duration = Duration::from_secs(4);
const MAX_THROTTLED_RETRIES: u32 = 4;

type Plaintext = Zeroizing<Vec<u8>>;

/// A ciphertext from the KMS, and the permanent id of the KMS key that produced the ciphertext.
struct Encrypted {
    ciphertext: String,
    key_id: String,
}

/// What a KMS reports about the caller and the key. `Err` contains the reason why a value is unknown.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct KmsDescription {
    pub identity: Result<String, String>,
    pub key_state: Result<String, String>,
}

impl KmsDescription {
    fn new(identity: KmsResult<String>, key_state: KmsResult<String>) -> Self {
        Self { identity: identity.map_err(KmsError::cause), key_state: key_state.map_err(KmsError::cause) }
    }

    fn unknown(reason: &str) -> Self {
        Self { identity: Err(reason.to_owned()), key_state: Err(reason.to_owned()) }
    }
}

/// The API of one service, with the credentials for it.
trait KmsClient: Send + Sync {
    fn encrypt<'a>(
        &'a self,
        plaintext: &'a [u8],
        context: WrapContext,
    ) -> BoxFuture<'a, KmsResult<Encrypted>>;

    fn decrypt<'a>(
        &'a self,
        ciphertext: &'a str,
        context: WrapContext,
    ) -> BoxFuture<'a, KmsResult<Plaintext>>;

    /// Describes the caller and the key, if the node's permissions allow it. The texts must not contain secrets.
    fn describe(&self) -> BoxFuture<'_, KmsDescription>;
}

struct CachedClient {
    client: Arc<dyn KmsClient>,
    expires: Instant,
}

pub(crate) struct KmsKek {
    uri: KmsUri,
    random: SharedRandom,
    variables: Option<Arc<KmsVariables>>,
    cached: Mutex<Option<CachedClient>>,
}

impl KmsKek {
    /// Checks the settings in the environment, without calling the KMS.
    pub(crate) fn open(
        uri: &KmsUri,
        random: SharedRandom,
        variables: Option<Arc<KmsVariables>>,
    ) -> Result<Self> {
        let kek = Self { uri: uri.clone(), random, variables, cached: Mutex::default() };
        kek.client().map_err(|error| kek.error(error))?;
        Ok(kek)
    }

    fn client(&self) -> KmsResult<Arc<dyn KmsClient>> {
        OVERRIDES.sync_scope(self.variables.clone(), || self.cached_or_new_client())
    }

    fn cached_or_new_client(&self) -> KmsResult<Arc<dyn KmsClient>> {
        let mut cached = self.cached.lock();
        if let Some(cached) = cached.as_ref().filter(|cached| Instant::now() < cached.expires) {
            return Ok(cached.client.clone());
        }
        let key = self.uri.key();
        let client: Arc<dyn KmsClient> = match self.uri.service() {
            KmsService::Aws => Arc::new(aws::AwsKms::new(key)?),
            KmsService::Gcp => Arc::new(gcp::GcpKms::new(key)?),
            KmsService::Vault => Arc::new(vault::VaultTransit::new(key)?),
            KmsService::Azure => Arc::new(azure::AzureKeyVault::new(key)?),
            #[cfg(feature = "pkcs11")]
            KmsService::Pkcs11 => Arc::new(pkcs11::Hsm::new(key, self.random.clone())),
            #[cfg(not(feature = "pkcs11"))]
            KmsService::Pkcs11 => return Err(KmsProblem::NotBuilt.because("the cargo feature is off")),
        };
        *cached = Some(CachedClient { client: client.clone(), expires: Instant::now() + CLIENT_LIFETIME });
        Ok(client)
    }

    /// Makes a call, and retries it while the KMS throttles it.
    async fn call<T, F>(&self, call: impl Fn(Arc<dyn KmsClient>) -> F) -> KmsResult<T>
    where
        T: Send + 'static,
        F: Future<Output = KmsResult<T>> + Send + 'static,
    {
        let mut backoff = Backoff::new(Duration::from_millis(50), Duration::from_millis(400));
        let mut retries = 0;
        loop {
            let attempt = OVERRIDES.scope(self.variables.clone(), call(self.client()?));
            let error = match task::spawn(tokio::time::timeout(CALL_TIMEOUT, attempt)).await {
                Ok(Ok(Ok(result))) => return Ok(result),
                Ok(Ok(Err(error))) => error,
                Ok(Err(_)) | Err(_) => KmsProblem::Unreachable.because("the call did not finish"),
            };
            if matches!(
                error.problem,
                KmsProblem::CredentialsRejected | KmsProblem::WrongAccount | KmsProblem::PermissionDenied
            ) {
                // Drop the client, so that the next call reads the credentials again. They may have been replaced.
                *self.cached.lock() = None;
            }
            if error.problem != KmsProblem::Throttled || retries == MAX_THROTTLED_RETRIES {
                return Err(error);
            }
            retries += 1;
            backoff.sleep().await;
        }
    }

    async fn encrypt(&self, plaintext: &Plaintext, context: WrapContext) -> KmsResult<Encrypted> {
        self.call(|client| {
            let plaintext = plaintext.clone();
            async move { client.encrypt(&plaintext, context).await }
        })
        .await
    }

    async fn decrypt(&self, ciphertext: &str, context: WrapContext) -> KmsResult<Plaintext> {
        self.call(|client| {
            let ciphertext = ciphertext.to_owned();
            async move { client.decrypt(&ciphertext, context).await }
        })
        .await
    }

    async fn wrap_key(&self, cluster: ClusterId, key: &KeyMaterial) -> KmsResult<WrappedDataKey> {
        let context = key.context(cluster);
        let mut secret = Zeroizing::new(vec![0; WrappingKey::BYTES]);
        self.random.fill(&mut secret);
        let Encrypted { ciphertext, key_id } = self.encrypt(&secret, context).await?;
        // Check that decryption works before the key is stored. The node may have permission only to encrypt.
        let not_reversible = || KmsProblem::BadResponse.because("it cannot decrypt its own ciphertext");
        match self.decrypt(&ciphertext, context).await {
            Ok(decrypted) if decrypted == secret => {}
            Err(error) if error.problem != KmsProblem::ForeignCiphertext => return Err(error),
            Ok(_) | Err(_) => return Err(not_reversible()),
        }
        let dek = one_time_key(&secret)?.wrap(cluster, key, |nonce| self.random.fill(nonce));
        let wrapped = [&self.header()[..], dek.as_bytes(), ciphertext.as_bytes()].concat();
        let too_long = || KmsProblem::BadResponse.because("the ciphertext is too long");
        let key = WrappedKey::new(wrapped.into()).ok_or_else(too_long)?;
        Ok(WrappedDataKey { key, by: KekLabel { key: key_id, ..self.label() } })
    }

    async fn unwrap_key(&self, context: WrapContext, wrapped: &WrappedKey) -> KmsResult<KeyMaterial> {
        let foreign = || KmsProblem::ForeignCiphertext.because("it does not match the wrapped key");
        // If another provider wrapped this key, fail without calling the KMS. An outage here must not block that key.
        let (dek, ciphertext) = self.split(wrapped).ok_or_else(foreign)?;
        let secret = self.decrypt(ciphertext, context).await?;
        one_time_key(&secret)?.unwrap(context, &dek).map_err(|_| foreign())
    }

    fn header(&self) -> [u8; 2] {
        [FORMAT, self.uri.service() as u8]
    }

    fn split<'a>(&self, wrapped: &'a WrappedKey) -> Option<(WrappedKey, &'a str)> {
        let parts = wrapped.as_bytes().strip_prefix(&self.header())?;
        let (dek, ciphertext) = parts.split_at_checked(WrappingKey::WRAPPED_BYTES)?;
        Some((WrappedKey::new(dek.to_vec().into())?, str::from_utf8(ciphertext).ok()?))
    }

    fn error(&self, error: KmsError) -> KekError {
        KekError::Kms { uri: self.uri.clone(), error }
    }
}

fn one_time_key(secret: &[u8]) -> KmsResult<WrappingKey> {
    if secret.len() != WrappingKey::BYTES {
        return Err(KmsProblem::BadResponse.because("the plaintext has the wrong length"));
    }
    let Ok(key) = WrappingKey::load(|bytes| {
        bytes.copy_from_slice(secret);
        Ok::<_, Infallible>(())
    });
    Ok(key)
}

impl KekProvider for KmsKek {
    /// Returns the key name from the URI, without calling the KMS. `wrap` uses the permanent key id instead.
    fn label(&self) -> KekLabel {
        let (provider, key) = (self.uri.service().scheme().to_owned(), self.uri.key().to_owned());
        KekLabel { provider, key, version: self.uri.fingerprint() }
    }

    fn wrap<'a>(&'a self, cluster: ClusterId, key: &'a KeyMaterial) -> BoxFuture<'a, Result<WrappedDataKey>> {
        Box::pin(async move { self.wrap_key(cluster, key).await.map_err(|error| self.error(error)) })
    }

    fn unwrap<'a>(
        &'a self,
        context: WrapContext,
        wrapped: &'a WrappedKey,
    ) -> BoxFuture<'a, Result<KeyMaterial>> {
        Box::pin(async move {
            self.unwrap_key(context, wrapped).await.map_err(|error| match error.problem {
                KmsProblem::ForeignCiphertext => {
                    KekError::Mismatch { key: context.key, purpose: context.purpose }
                }
                _ => self.error(error),
            })
        })
    }

    fn describe(&self) -> BoxFuture<'_, Option<KmsDescription>> {
        Box::pin(async move {
            let call = self.call(|client| async move { Ok(client.describe().await) });
            Some(match tokio::time::timeout(DESCRIBE_TIMEOUT, call).await {
                Ok(result) => result.unwrap_or_else(|error| KmsDescription::unknown(&error.cause())),
                Err(_) => KmsDescription::unknown("the KMS did not answer in time"),
            })
        })
    }
}

/// Reads a credential. If the variable `NAME_FILE` is set, this function reads that file. Otherwise, the credential is
/// in the variable `NAME`.
fn credential(name: &str) -> KmsResult<Option<String>> {
    match variable(&format!("{name}_FILE")) {
        Some(path) => read_credential(&path).map(Some),
        None => Ok(variable(name)),
    }
}

#[expect(clippy::disallowed_methods, reason = "the file is not in the data directory")]
fn read_credential(path: &str) -> KmsResult<String> {
    let text = std::fs::read_to_string(path);
    let text =
        text.map_err(|error| KmsProblem::NoCredentials.because(format!("cannot read {path}: {error}")))?;
    Ok(text.trim().to_owned())
}
