//! Hardware security modules (HSMs), through the PKCS#11 module of their vendor.
//!
//! Each call opens a new session and logs in. A restart of the HSM therefore leaves no stale handles.

use std::collections::BTreeMap;

use aws_lc_rs::digest::{SHA256, digest};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use cryptoki::context::{CInitializeArgs, CInitializeFlags, Function, Pkcs11};
use cryptoki::error::{Error, RvError};
use cryptoki::mechanism::Mechanism;
use cryptoki::mechanism::aead::GcmParams;
use cryptoki::object::{Attribute, AttributeType, KeyType, ObjectClass, ObjectHandle};
use cryptoki::session::{Session, UserType};
use cryptoki::slot::{Slot, TokenInfo};
use cryptoki::types::AuthPin;
use elastickv_crypto::WrapContext;
use elastickv_sys::random::SharedRandom;
use elastickv_sys::task;
use futures_util::future::BoxFuture;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode};
use tokio::sync::{Mutex, oneshot};
use zeroize::Zeroizing;

use super::error::{KmsError, KmsProblem, KmsResult};
use super::pkcs11_uri::Pkcs11Uri;
use super::{Encrypted, KmsClient, KmsDescription, Plaintext, read_credential};

const NONCE_BYTES: usize = 12;
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.');

/// This lock serializes all calls. A process may initialize a module only once, and its sessions share one login.
static MODULES: Mutex<Modules> =
    Mutex::const_new(Modules { loaded: BTreeMap::new(), rejected_pins: BTreeMap::new() });

struct Modules {
    /// The loaded modules, by path. Modules are never unloaded.
    loaded: BTreeMap<String, Pkcs11>,
    /// Failed logins. The map key is a hash of the HSM token and the PIN. A token locks itself after a few wrong PINs,
    /// so this process tries each PIN only once.
    rejected_pins: BTreeMap<Vec<u8>, KmsError>,
}

impl Modules {
    fn load(&mut self, path: &str) -> KmsResult<Pkcs11> {
        if let Some(module) = self.loaded.get(path) {
            return Ok(module.clone());
        }
        let module = Pkcs11::new(path).map_err(|error| KmsProblem::NoModule.because(error.to_string()))?;
        match module.initialize(CInitializeArgs::new(CInitializeFlags::OS_LOCKING_OK)) {
            // Two paths can lead to the same module.
            Ok(()) | Err(Error::Pkcs11(RvError::CryptokiAlreadyInitialized, _)) => {}
            Err(error) => return Err(KmsProblem::NoModule.because(KmsError::from(error).detail)),
        }
        self.loaded.insert(path.to_owned(), module.clone());
        Ok(module)
    }

    fn log_in(&mut self, session: &Session, token: &TokenInfo, pin_file: &str) -> KmsResult<()> {
        let pin = Zeroizing::new(read_credential(pin_file)?);
        if pin.is_empty() {
            return Err(KmsProblem::NoCredentials.because(format!("{pin_file} is empty")));
        }
        let attempt = Zeroizing::new([token.serial_number(), token.label(), pin.as_str()].join("\0"));
        let attempt = digest(&SHA256, attempt.as_bytes()).as_ref().to_vec();
        if let Some(KmsError { problem, detail }) = self.rejected_pins.get(&attempt) {
            return Err(problem.because(format!(
                "{detail}; this process does not try the same PIN again: restart the node if this PIN is now correct"
            )));
        }
        // One more wrong PIN would lock the token, so do not try. Other processes may have used the earlier attempts.
        if token.user_pin_final_try() {
            return Err(KmsProblem::PinLocked.because("one attempt is left, and nodes do not use it"));
        }
        let error = match session.login(UserType::User, Some(&AuthPin::from(pin.as_str()))) {
            Ok(()) | Err(Error::Pkcs11(RvError::UserAlreadyLoggedIn, _)) => return Ok(()),
            Err(error) => KmsError::from(error),
        };
        // Treat `Rejected` like a wrong PIN, because a vendor may use its own error code for a wrong PIN.
        if matches!(error.problem, KmsProblem::WrongPin | KmsProblem::Rejected) {
            self.rejected_pins.insert(attempt, error.clone());
        }
        Err(error)
    }

    fn open(&mut self, hsm: Hsm) -> KmsResult<HsmKey> {
        let module = self.load(hsm.uri.module())?;
        let (slot, token) = find_token(&module, &hsm.uri)?;
        let session = module.open_ro_session(slot)?;
        self.log_in(&session, &token, hsm.uri.pin_file())?;
        Ok(HsmKey { handle: find_key(&session, &hsm.uri)?, session, token, random: hsm.random })
    }
}

fn find_token(module: &Pkcs11, uri: &Pkcs11Uri) -> KmsResult<(Slot, TokenInfo)> {
    let (mut matching, mut labels) = (Vec::new(), Vec::new());
    for slot in module.get_slots_with_initialized_token()? {
        let token = module.get_token_info(slot)?;
        labels.push(token.label().to_owned());
        let attributes = [
            ("token", token.label()),
            ("serial", token.serial_number()),
            ("manufacturer", token.manufacturer_id()),
            ("model", token.model()),
        ];
        if attributes.into_iter().all(|(name, value)| uri.text(name).is_none_or(|wanted| wanted == value)) {
            matching.push((slot, token));
        }
    }
    if matching.len() > 1 {
        return Err(KmsProblem::Ambiguous.because(format!("{} tokens match", matching.len())));
    }
    matching.pop().ok_or_else(|| KmsProblem::NoToken.because(format!("the module has the tokens {labels:?}")))
}

fn find_key(session: &Session, uri: &Pkcs11Uri) -> KmsResult<ObjectHandle> {
    let label = uri.bytes("object").map(|label| Attribute::Label(label.to_vec()));
    let name: Vec<_> =
        label.into_iter().chain(uri.bytes("id").map(|id| Attribute::Id(id.to_vec()))).collect();
    let aes = [Attribute::Class(ObjectClass::SECRET_KEY), Attribute::KeyType(KeyType::AES)];
    match session.find_objects(&[&name[..], &aes[..]].concat())?[..] {
        [key] => Ok(key),
        [] if session.find_objects(&name)?.is_empty() => {
            Err(KmsProblem::KeyNotFound.because("no object in the token matches"))
        }
        [] => Err(KmsProblem::WrongKeyType.because("expected an AES key")),
        ref keys => Err(KmsProblem::Ambiguous.because(format!("{} keys match", keys.len()))),
    }
}

/// A key in a session that is logged in.
struct HsmKey {
    handle: ObjectHandle,
    session: Session,
    token: TokenInfo,
    random: SharedRandom,
}

impl HsmKey {
    /// Returns nonce ‖ ciphertext ‖ tag.
    fn encrypt(&self, plaintext: &[u8], aad: &[u8]) -> Result<Vec<u8>, Error> {
        // Some HSMs overwrite the nonce with their own.
        let mut nonce = vec![0; NONCE_BYTES];
        self.random.fill(&mut nonce);
        let ciphertext = self.session.encrypt(&aes_gcm(&mut nonce, aad)?, self.handle, plaintext)?;
        Ok([nonce, ciphertext].concat())
    }

    fn decrypt(&self, encrypted: &[u8], aad: &[u8]) -> Result<Plaintext, Error> {
        let too_short = Error::Pkcs11(RvError::EncryptedDataLenRange, Function::Decrypt);
        let (nonce, ciphertext) = encrypted.split_at_checked(NONCE_BYTES).ok_or(too_short)?;
        self.session.decrypt(&aes_gcm(&mut nonce.to_vec(), aad)?, self.handle, ciphertext).map(Zeroizing::new)
    }

    /// Returns the path part of a URI for this key. It prefers the key's id to its label, because a label can move to
    /// another key. It omits the token's serial number, because replicas of a token have different serial numbers.
    fn permanent_id(&self) -> KmsResult<String> {
        let attributes =
            self.session.get_attributes(self.handle, &[AttributeType::Id, AttributeType::Label])?;
        let name = attributes.iter().find_map(|attribute| match attribute {
            Attribute::Id(id) if !id.is_empty() => {
                Some(id.iter().fold(";id=".to_owned(), |text, byte| format!("{text}%{byte:02X}")))
            }
            Attribute::Label(label) => Some(format!(";object={}", percent_encode(label, ESCAPED))),
            _ => None,
        });
        let token = percent_encode(self.token.label().as_bytes(), ESCAPED);
        Ok(format!("token={token}{}", name.unwrap_or_default()))
    }

    fn state(&self) -> KmsResult<String> {
        let wanted = [AttributeType::Sensitive, AttributeType::Extractable];
        let attributes = self.session.get_attributes(self.handle, &wanted)?;
        let words = attributes.iter().filter_map(|attribute| match *attribute {
            Attribute::Sensitive(is) => Some(if is { "sensitive" } else { "not sensitive" }),
            Attribute::Extractable(is) => Some(if is { "extractable" } else { "not extractable" }),
            _ => None,
        });
        Ok(["AES"].into_iter().chain(words).collect::<Vec<_>>().join(", "))
    }
}

fn aes_gcm<'a>(nonce: &'a mut [u8], aad: &'a [u8]) -> Result<Mechanism<'a>, Error> {
    GcmParams::new(nonce, aad, 128.into()).map(Mechanism::AesGcm)
}

#[derive(Clone)]
pub(super) struct Hsm {
    uri: Pkcs11Uri,
    random: SharedRandom,
}

impl Hsm {
    pub fn new(key: &str, random: SharedRandom) -> Self {
        Self { uri: Pkcs11Uri::parse(key).unwrap_or_default(), random }
    }

    /// Runs `work` on a separate thread, because a module can block forever. That thread does not delay process exit.
    async fn with_key<T: Send + 'static>(
        &self,
        work: impl FnOnce(HsmKey) -> KmsResult<T> + Send + 'static,
    ) -> KmsResult<T> {
        let (hsm, (sender, receiver)) = (self.clone(), oneshot::channel());
        let mut modules = MODULES.lock().await;
        task::thread("pkcs11", move || drop(sender.send(modules.open(hsm).and_then(work))))
            .map_err(|error| KmsProblem::Unreachable.because(format!("cannot start a thread: {error}")))?;
        receiver.await.map_err(|_| KmsProblem::Unreachable.because("the call did not finish"))?
    }
}

impl KmsClient for Hsm {
    fn encrypt<'a>(
        &'a self,
        plaintext: &'a [u8],
        context: WrapContext,
    ) -> BoxFuture<'a, KmsResult<Encrypted>> {
        let plaintext = Zeroizing::new(plaintext.to_vec());
        Box::pin(self.with_key(move |key| {
            let ciphertext = BASE64_STANDARD.encode(key.encrypt(&plaintext, &context.aad())?);
            Ok(Encrypted { ciphertext, key_id: key.permanent_id()? })
        }))
    }

    fn decrypt<'a>(
        &'a self,
        ciphertext: &'a str,
        context: WrapContext,
    ) -> BoxFuture<'a, KmsResult<Plaintext>> {
        let (encrypted, aad) = (BASE64_STANDARD.decode(ciphertext).unwrap_or_default(), context.aad());
        Box::pin(self.with_key(move |key| match key.decrypt(&encrypted, &aad) {
            // The error code does not show whether the ciphertext or the HSM is faulty. So check the HSM with a test
            // message, and then retry. If only the retry fails, the ciphertext is faulty.
            Err(Error::Pkcs11(_, Function::Decrypt)) => {
                key.decrypt(&key.encrypt(b"probe", &aad)?, &aad)?;
                let foreign = |error| KmsProblem::ForeignCiphertext.because(KmsError::from(error).detail);
                key.decrypt(&encrypted, &aad).map_err(foreign)
            }
            result => Ok(result?),
        }))
    }

    fn describe(&self) -> BoxFuture<'_, KmsDescription> {
        Box::pin(async {
            let description = self.with_key(|key| {
                let (label, model, serial) =
                    (key.token.label(), key.token.model(), key.token.serial_number());
                Ok(KmsDescription::new(
                    Ok(format!("user of token {label} ({model}, serial {serial})")),
                    key.state(),
                ))
            });
            description.await.unwrap_or_else(|error| KmsDescription::new(Err(error.clone()), Err(error)))
        })
    }
}

impl From<Error> for KmsError {
    fn from(error: Error) -> Self {
        use RvError::*;
        let Error::Pkcs11(code, function) = error else {
            return KmsProblem::Rejected.because(error.to_string());
        };
        let problem = match code {
            PinIncorrect | PinInvalid | PinLenRange => KmsProblem::WrongPin,
            PinLocked => KmsProblem::PinLocked,
            PinExpired | UserPinNotInitialized => KmsProblem::CredentialsRejected,
            KeyFunctionNotPermitted | MechanismInvalid => KmsProblem::PermissionDenied,
            KeyTypeInconsistent | KeySizeRange => KmsProblem::WrongKeyType,
            SessionCount => KmsProblem::Throttled,
            DeviceError | DeviceMemory | DeviceRemoved | TokenNotPresent | SessionClosed
            | SessionHandleInvalid | GeneralError | FunctionFailed => KmsProblem::Unreachable,
            _ => KmsProblem::Rejected,
        };
        problem.because(format!("C_{function:?} returned {code:?}"))
    }
}
