//! Data keys.
//!
//! A key starts as [`KeyMaterial`]: random bytes, or bytes that were unwrapped. A [`Dek`] is made from key material and
//! contains only the key schedule of the cipher, and a secret for files. The purpose of a `Dek` is part of its type, so
//! encrypting a row with a Raft key does not compile. Neither `KeyMaterial` nor `Dek` can be cloned, printed or read.

use std::borrow::Borrow;
use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;

use elastickv_types::{Commitment, KeyId, Purpose};
use hkdf::Hkdf;
use sha2::Sha256;
use zeroize::Zeroizing;

use crate::aead::{Aead, AwsLc, KEY_BYTES, clear_key_from_stack};
use crate::context::{Context, EntryContext, RowContext};
use crate::file::FileSecret;
use crate::{CryptoError, Result};

const COMMITMENT_LABEL: &[u8] = b"elastickv commit";

/// Secret bytes that never move in memory and are zeroed when dropped.
pub(crate) type SecretBytes = Box<Zeroizing<[u8; KEY_BYTES]>>;

pub(crate) fn empty_secret() -> SecretBytes {
    Box::new(Zeroizing::new([0; KEY_BYTES]))
}

/// Derives a value that identifies a secret without revealing it.
pub(crate) fn derive(secret: &SecretBytes, label: &[u8]) -> [u8; 32] {
    let derived = hkdf(secret, label);
    clear_key_from_stack();
    derived
}

/// This function must not be inlined. It needs its own stack frame, so that the caller can zero that frame afterwards.
#[inline(never)]
fn hkdf(secret: &SecretBytes, label: &[u8]) -> [u8; 32] {
    let mut derived = [0; 32];
    let expanded = Hkdf::<Sha256>::new(None, secret.as_slice()).expand(label, &mut derived);
    expanded.expect("HKDF can always output one block");
    derived
}

/// The bytes of a data key, before it is used.
#[expect(missing_debug_implementations, reason = "a key must not be printed")]
pub struct KeyMaterial {
    id: KeyId,
    purpose: Purpose,
    secret: SecretBytes,
}

impl KeyMaterial {
    /// Creates a new key from the given source of randomness.
    ///
    /// # Panics
    /// If the source returns only zeroes. Such a source is broken, and a predictable key must not be used.
    pub fn generate(id: KeyId, purpose: Purpose, random: impl FnOnce(&mut [u8])) -> Self {
        let mut secret = empty_secret();
        random(secret.as_mut_slice());
        assert!(secret.iter().any(|byte| *byte != 0), "the random source returned only zeros");
        Self { id, purpose, secret }
    }

    pub(crate) fn unwrapped(id: KeyId, purpose: Purpose, secret: SecretBytes) -> Self {
        Self { id, purpose, secret }
    }

    pub fn id(&self) -> KeyId {
        self.id
    }

    pub fn purpose(&self) -> Purpose {
        self.purpose
    }

    pub fn commitment(&self) -> Commitment {
        Commitment::new(derive(&self.secret, COMMITMENT_LABEL))
    }

    /// `None` unless this is a storage key.
    pub fn file_secret(&self) -> Option<Arc<FileSecret>> {
        (self.purpose == Purpose::Storage).then(|| Arc::new(FileSecret::of(self)))
    }

    pub(crate) fn secret(&self) -> &SecretBytes {
        &self.secret
    }
}

mod sealed {
    pub trait Sealed {}
}

/// The purpose of a data key, as a type.
pub trait Usage: sealed::Sealed + fmt::Debug + Send + Sync + 'static {
    const PURPOSE: Purpose;
    #[doc(hidden)]
    const FLAGS: u8;
    /// The context that envelopes of this kind are bound to.
    #[doc(hidden)]
    type Context<'a>: Context;
}

/// Marks keys that encrypt rows.
#[derive(Debug)]
pub enum Storage {}

/// Marks keys that encrypt Raft log entries.
#[derive(Debug)]
pub enum Raft {}

impl sealed::Sealed for Storage {}
impl sealed::Sealed for Raft {}

impl Usage for Storage {
    const PURPOSE: Purpose = Purpose::Storage;
    const FLAGS: u8 = 0b0000_0001;
    type Context<'a> = RowContext<'a>;
}

impl Usage for Raft {
    const PURPOSE: Purpose = Purpose::Raft;
    const FLAGS: u8 = 0;
    type Context<'a> = EntryContext;
}

/// A data encryption key, ready for use.
#[expect(missing_debug_implementations, reason = "a key must not be printed")]
pub struct Dek<U: Usage> {
    id: KeyId,
    pub(crate) aead: Aead<AwsLc>,
    /// Only a storage key has one.
    files: Option<Arc<FileSecret>>,
    usage: PhantomData<fn() -> U>,
}

impl<U: Usage> Dek<U> {
    /// Prepares a key. Fails if the material was created for the other purpose.
    pub fn new(material: impl Borrow<KeyMaterial>) -> Result<Self> {
        let material: &KeyMaterial = material.borrow();
        let (key, found) = (material.id, material.purpose);
        if found != U::PURPOSE {
            return Err(CryptoError::OtherPurpose { key, asked: U::PURPOSE, found });
        }
        Ok(Self {
            id: key,
            aead: Aead::new(&material.secret),
            files: material.file_secret(),
            usage: PhantomData,
        })
    }

    pub fn id(&self) -> KeyId {
        self.id
    }
}

impl Dek<Storage> {
    pub fn file_secret(&self) -> Option<Arc<FileSecret>> {
        self.files.clone()
    }
}
