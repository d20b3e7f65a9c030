//! The [`RowCipher`] that encrypts rows with this node's data keys.
//!
//! The envelope (the encrypted body) of a row contains the id of its data key. The cluster decides whether
//! new rows are encrypted. The node's keyring decides which key encrypts them. If a node has no usable key
//! yet, the write waits. The node never falls back to plaintext.

use std::sync::Arc;

use bytes::{BufMut, Bytes, BytesMut};
use elastickv_crypto::{Compression, EnvelopeHeader, RowContext, Storage};
use elastickv_keyring::{KeyAndNonce, KeyState, Keystore};

use crate::rewrite::key_of_row;
use crate::row::{RowDraft, RowHeader, RowState};
use crate::row_cipher::{CleartextCipher, DecryptedRow, EncryptedOnly, RowCipher};
use crate::{Result, RowError};

#[derive(Debug)]
pub struct KeystoreCipher {
    keys: Arc<Keystore>,
    encrypted_only: EncryptedOnly,
    compression: Compression,
}

impl KeystoreCipher {
    pub fn new(keys: Arc<Keystore>, encrypted_only: EncryptedOnly) -> Self {
        Self { keys, encrypted_only, compression: Compression::IfSmaller }
    }

    pub fn with_compression(self, compression: Compression) -> Self {
        Self { compression, ..self }
    }

    /// Whether a row must be re-encrypted before it is sent to another node. If row encryption is enabled, this method
    /// returns `true` in two cases: the row is in plaintext, or its key is closed (no longer used to encrypt).
    fn is_outdated(&self, value: &[u8]) -> Result<bool> {
        let (header, body) = RowHeader::split(value)?;
        if !self.keys.encrypts_rows() {
            return Ok(false);
        }
        Ok(match header.state {
            RowState::Clear => true,
            RowState::Encrypted => {
                let key = EnvelopeHeader::<Storage>::parse(body)?.key();
                self.keys.keyring().state::<Storage>(key) == Some(KeyState::Closed)
            }
        })
    }

    fn record_failure(&self, error: &RowError) {
        let failures = self.keys.failures();
        match error {
            RowError::Key(lookup) => failures.record_lookup_error(lookup),
            RowError::Envelope(error) => failures.record_crypto_error(error),
            _ => {}
        }
    }

    fn decrypt_any(&self, row_key: &[u8], value: Bytes) -> Result<DecryptedRow> {
        let (header, body) = RowHeader::split(&value[..])?;
        match header.state {
            RowState::Clear if self.keys.refuses_plaintext() => Err(RowError::PlaintextRow),
            RowState::Clear => CleartextCipher.decrypt(row_key, value),
            RowState::Encrypted => {
                self.decrypt_envelope(row_key, header, body).inspect_err(|error| self.record_failure(error))
            }
        }
    }

    fn decrypt_envelope(&self, row_key: &[u8], header: RowHeader, envelope: &[u8]) -> Result<DecryptedRow> {
        let key = EnvelopeHeader::<Storage>::parse(envelope)?.key();
        let keyring = self.keys.keyring();
        let dek = keyring.key::<Storage>(key)?;
        let mut body = BytesMut::with_capacity(envelope.len());
        dek.decrypt(RowContext { header: &header.encode(), row_key }, envelope, &mut body)?;
        if header.tombstone && !body.is_empty() {
            return Err(RowError::TombstoneWithBody { len: body.len() });
        }
        Ok(DecryptedRow { tombstone: header.tombstone, expire_at: header.expire_at, body: body.freeze() })
    }
}

impl RowCipher for KeystoreCipher {
    fn encrypt_into(&self, row_key: &[u8], draft: RowDraft<'_>, out: &mut BytesMut) -> Result<()> {
        if !self.keys.encrypts_rows() {
            return CleartextCipher.encrypt_into(row_key, draft, out);
        }
        let KeyAndNonce { dek, nonce } = self.keys.key_and_nonce::<Storage>()?;
        let state = RowState::Encrypted;
        let header = RowHeader { tombstone: draft.tombstone, state, expire_at: draft.expire_at }.encode();
        out.put_slice(&header);
        Ok(dek.encrypt_with(
            self.compression,
            nonce,
            RowContext { header: &header, row_key },
            draft.body,
            out,
        )?)
    }

    fn decrypt(&self, row_key: &[u8], value: Bytes) -> Result<DecryptedRow> {
        let (header, _) = RowHeader::split(&value[..])?;
        match header.state {
            RowState::Clear if self.encrypted_only.get() => Err(RowError::PlaintextRow),
            RowState::Clear | RowState::Encrypted => self.decrypt_any(row_key, value),
        }
    }

    fn prepare_outgoing(&self, row_key: &[u8], value: Bytes) -> Result<Bytes> {
        if self.is_outdated(&value)? { self.reencrypt(row_key, value) } else { Ok(value) }
    }

    fn prepare_incoming(&self, row_key: &[u8], value: Bytes) -> Result<Bytes> {
        if !self.is_outdated(&value)? {
            return Ok(value);
        }
        let row = self.decrypt_any(row_key, value)?;
        self.encrypt(row_key, row.draft())
    }

    fn needs_encryption(&self, value: &Bytes) -> Result<bool> {
        if !self.keys.encrypts_rows() {
            return Ok(false);
        }
        let Some(key) = key_of_row(value)? else { return Ok(true) };
        let state = self.keys.keyring().state::<Storage>(key);
        Ok(matches!(state, Some(KeyState::Retiring | KeyState::Closed)))
    }
}
