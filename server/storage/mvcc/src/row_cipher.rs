//! The interface between rows and their encryption.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::{BufMut, Bytes, BytesMut};

use crate::row::{RowDraft, RowHeader, RowState};
use crate::{Result, RowError};

#[derive(Clone, PartialEq, Eq, derive_more::Debug)]
#[debug("DecryptedRow({} of {} bytes)", if *tombstone { "tombstone" } else { "value" }, body.len())]
pub struct DecryptedRow {
    pub tombstone: bool,
    pub expire_at: u64,
    pub body: Bytes,
}

impl DecryptedRow {
    pub fn draft(&self) -> RowDraft<'_> {
        RowDraft { tombstone: self.tombstone, expire_at: self.expire_at, body: &self.body }
    }
}

/// Converts rows to their stored form (`encrypt`) and back (`decrypt`).
pub trait RowCipher: Send + Sync + std::fmt::Debug + 'static {
    /// Appends the stored form of a row to `out`. It has at most [`RowDraft::max_stored_len`] bytes.
    fn encrypt_into(&self, row_key: &[u8], draft: RowDraft<'_>, out: &mut BytesMut) -> Result<()>;
    fn encrypt(&self, row_key: &[u8], draft: RowDraft<'_>) -> Result<Bytes> {
        let mut row = BytesMut::with_capacity(draft.max_stored_len());
        self.encrypt_into(row_key, draft, &mut row)?;
        Ok(row.freeze())
    }
    fn decrypt(&self, row_key: &[u8], value: Bytes) -> Result<DecryptedRow>;
    /// Prepares a stored row for transfer to another node. Re-encrypts the row if its encryption is outdated.
    fn prepare_outgoing(&self, _row_key: &[u8], value: Bytes) -> Result<Bytes> {
        Ok(value)
    }
    /// Prepares a row of a received snapshot for storage. The row may be in plaintext or encrypted with an old key.
    fn prepare_incoming(&self, _row_key: &[u8], value: Bytes) -> Result<Bytes> {
        Ok(value)
    }
    /// Whether a stored row must be re-encrypted. If row encryption is enabled, this method returns `true` in two
    /// cases: the row is in plaintext, or its encryption key was replaced.
    fn needs_encryption(&self, _value: &Bytes) -> Result<bool> {
        Ok(false)
    }
    fn reencrypt(&self, row_key: &[u8], value: Bytes) -> Result<Bytes> {
        let row = self.decrypt(row_key, value)?;
        self.encrypt(row_key, row.draft())
    }
}

/// Whether all rows of a group are known to be encrypted. If this flag is set, a plaintext row is an error.
#[derive(Clone, Debug, Default)]
pub struct EncryptedOnly(Arc<AtomicBool>);

impl EncryptedOnly {
    pub fn set(&self, encrypted_only: bool) {
        self.0.store(encrypted_only, Ordering::SeqCst);
    }

    pub fn get(&self) -> bool {
        self.0.load(Ordering::SeqCst)
    }
}

pub type SharedRowCipher = Arc<dyn RowCipher>;

/// Stores rows in plaintext and rejects encrypted ones.
#[derive(Debug)]
pub struct CleartextCipher;

impl RowCipher for CleartextCipher {
    fn encrypt_into(&self, _row_key: &[u8], draft: RowDraft<'_>, out: &mut BytesMut) -> Result<()> {
        let header =
            RowHeader { tombstone: draft.tombstone, state: RowState::Clear, expire_at: draft.expire_at };
        out.put_slice(&header.encode());
        out.put_slice(draft.body);
        Ok(())
    }

    fn decrypt(&self, _row_key: &[u8], value: Bytes) -> Result<DecryptedRow> {
        let (header, body) = RowHeader::split(value)?;
        match header.state {
            RowState::Encrypted => Err(RowError::Encrypted),
            RowState::Clear if header.tombstone && !body.is_empty() => {
                Err(RowError::TombstoneWithBody { len: body.len() })
            }
            RowState::Clear => {
                Ok(DecryptedRow { tombstone: header.tombstone, expire_at: header.expire_at, body })
            }
        }
    }
}
