//! The envelope, common to rows and log entries.
//!
//! ```text
//! offset 0        1      2             6            18               len-16      len
//!       +---------+------+-------------+------------+----------------+-----------+
//!       | 01      | flag | key id u32  | nonce 12 B | ciphertext     | tag 16 B  |
//!       +---------+------+-------------+------------+----------------+-----------+
//! ```
//!
//! The header is not encrypted, because it names the key that the reader needs. The header can be trusted only after
//! successful decryption.

use std::marker::PhantomData;

use bytes::{Buf, BufMut, BytesMut};
use elastickv_types::{KeyId, LocalEpoch, ShortNodeId};

use crate::aead::{MAX_MESSAGE_BYTES, MessageTooLong, NONCE_BYTES, TAG_BYTES, TagMismatch};
use crate::context::{Context, PREFIX_BYTES};
use crate::key::{Dek, Usage};
use crate::nonce::FreshNonce;
use crate::{CryptoError, Result};

/// Version 01 means AES-256-GCM. The values up to 0F are reserved for other ciphers.
const VERSION: u8 = 0x01;

const HEADER_BYTES: usize = PREFIX_BYTES + NONCE_BYTES;

/// How many bytes an envelope adds to its content.
pub const ENVELOPE_OVERHEAD_BYTES: usize = HEADER_BYTES + TAG_BYTES;

/// The part of an envelope that is readable without the key.
#[derive(derive_more::Debug)]
#[debug("EnvelopeHeader({} key {key}, flag {flag:#04x})", U::PURPOSE)]
pub struct EnvelopeHeader<U: Usage> {
    flag: u8,
    key: KeyId,
    nonce: [u8; NONCE_BYTES],
    usage: PhantomData<fn() -> U>,
}

impl<U: Usage> EnvelopeHeader<U> {
    pub fn parse(envelope: &[u8]) -> Result<Self> {
        let short = CryptoError::ShortEnvelope { len: envelope.len() };
        let (mut header, rest) = envelope.split_at_checked(HEADER_BYTES).ok_or(short)?;
        if rest.len() < TAG_BYTES {
            return Err(short);
        }
        let (version, flag) = (header.get_u8(), header.get_u8());
        if version != VERSION {
            return Err(CryptoError::EnvelopeVersion { found: version });
        }
        if flag & !U::FLAGS != 0 {
            return Err(CryptoError::EnvelopeFlags { found: flag });
        }
        let key = KeyId::from_u32(header.get_u32()).ok_or(CryptoError::NoKey)?;
        let nonce = header.try_into().map_err(|_| short)?;
        Ok(Self { flag, key, nonce, usage: PhantomData })
    }

    pub fn key(&self) -> KeyId {
        self.key
    }

    pub fn nonce(&self) -> &[u8; NONCE_BYTES] {
        &self.nonce
    }

    /// The node that created the envelope, and its local epoch.
    pub fn writer(&self) -> (ShortNodeId, LocalEpoch) {
        crate::nonce::writer(&self.nonce)
    }
}

fn prefix(flag: u8, key: KeyId) -> [u8; PREFIX_BYTES] {
    let mut out = [0; PREFIX_BYTES];
    let mut rest = &mut out[..];
    rest.put_u8(VERSION);
    rest.put_u8(flag);
    rest.put_u32(key.get());
    out
}

/// The content of a buffer from offset `start` on.
fn since(out: &mut BytesMut, start: usize) -> &mut [u8] {
    out.get_mut(start..).expect("a buffer that is being appended to does not shrink")
}

impl<U: Usage> Dek<U> {
    /// Calls `write`, which appends the plaintext and returns the flag byte. Then turns that plaintext into an
    /// envelope.
    pub(crate) fn encrypt_frame(
        &self,
        nonce: FreshNonce<U>,
        context: U::Context<'_>,
        out: &mut BytesMut,
        write: impl FnOnce(&mut BytesMut) -> u8,
    ) -> Result<()> {
        let nonce = nonce.spend(self.id())?;
        let start = out.len();
        out.put_bytes(0, HEADER_BYTES);
        let prefix = prefix(write(out), self.id());
        let (mut header, text) = since(out, start).split_at_mut(HEADER_BYTES);
        header.put_slice(&prefix);
        header.put_slice(&nonce);
        let len = text.len();
        match context.with(&prefix, |aad| self.aead.encrypt(&nonce, aad, text)) {
            Ok(tag) => {
                out.put_slice(&tag);
                Ok(())
            }
            Err(MessageTooLong) => {
                out.truncate(start);
                Err(CryptoError::TooLong { len, limit: MAX_MESSAGE_BYTES })
            }
        }
    }

    /// Appends the decrypted content of an envelope and returns its flag.
    pub(crate) fn decrypt_frame(
        &self,
        context: U::Context<'_>,
        envelope: &[u8],
        out: &mut BytesMut,
    ) -> Result<u8> {
        let header = EnvelopeHeader::<U>::parse(envelope)?;
        if header.key != self.id() {
            return Err(CryptoError::OtherKey { asked: self.id(), found: header.key });
        }
        let forged = CryptoError::Integrity { key: header.key };
        let start = out.len();
        out.put_slice(envelope.get(HEADER_BYTES..).unwrap_or_default());
        let (text, tag) = since(out, start).split_last_chunk_mut().ok_or(forged)?;
        let prefix = prefix(header.flag, header.key);
        match context.with(&prefix, |aad| self.aead.decrypt(&header.nonce, aad, text, tag)) {
            Ok(()) => {
                out.truncate(out.len() - TAG_BYTES);
                Ok(header.flag)
            }
            Err(TagMismatch) => {
                out.truncate(start);
                Err(forged)
            }
        }
    }
}
