//! The interface between rows and their encryption.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::{BufMut, Bytes, BytesMut};

use crate::row::{RowDraft, RowHeader, RowState};
use crate::{Result, RowError};

#[derive(Clone, PartialEq, Eq, derive_more::Debug)]
#[debug("OpenedRow({} of {} bytes)", if *tombstone { "tombstone" } else { "value" }, body.len())]
pub struct OpenedRow {
    pub tombstone: bool,
    pub expire_at: u64,
    pub body: Bytes,
}

impl OpenedRow {
    pub fn draft(&self) -> RowDraft<'_> {
        RowDraft { tombstone: self.tombstone, expire_at: self.expire_at, body: &self.body }
    }
}

/// Converts rows to their stored form (`seal`) and back (`open`).
pub trait Sealer: Send + Sync + std::fmt::Debug + 'static {
    /// Appends the stored form of a row to `out`. It has at most [`RowDraft::max_stored_len`] bytes.
    fn seal_into(&self, row_key: &[u8], draft: RowDraft<'_>, out: &mut BytesMut) -> Result<()>;
    fn seal(&self, row_key: &[u8], draft: RowDraft<'_>) -> Result<Bytes> {
        let mut row = BytesMut::with_capacity(draft.max_stored_len());
        self.seal_into(row_key, draft, &mut row)?;
        Ok(row.freeze())
    }
    fn open(&self, row_key: &[u8], value: Bytes) -> Result<OpenedRow>;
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
    fn needs_sealing(&self, _value: &Bytes) -> Result<bool> {
        Ok(false)
    }
    fn reseal(&self, row_key: &[u8], value: Bytes) -> Result<Bytes> {
        let row = self.open(row_key, value)?;
        self.seal(row_key, row.draft())
    }
}

/// Whether all rows of a group are known to be encrypted. If this flag is set, a plaintext row is an error.
#[derive(Clone, Debug, Default)]
pub struct SealedOnly(Arc<AtomicBool>);

impl SealedOnly {
    pub fn set(&self, sealed_only: bool) {
        self.0.store(sealed_only, Ordering::SeqCst);
    }

    pub fn get(&self) -> bool {
        self.0.load(Ordering::SeqCst)
    }
}

pub type SharedSealer = Arc<dyn Sealer>;

/// Stores rows in plaintext and rejects encrypted ones.
#[derive(Debug)]
pub struct CleartextSealer;

impl Sealer for CleartextSealer {
    fn seal_into(&self, _row_key: &[u8], draft: RowDraft<'_>, out: &mut BytesMut) -> Result<()> {
        let header =
            RowHeader { tombstone: draft.tombstone, state: RowState::Clear, expire_at: draft.expire_at };
        out.put_slice(&header.encode());
        out.put_slice(draft.body);
        Ok(())
    }

    fn open(&self, _row_key: &[u8], value: Bytes) -> Result<OpenedRow> {
        let (header, body) = RowHeader::split(value)?;
        match header.state {
            RowState::Sealed => Err(RowError::Sealed),
            RowState::Clear if header.tombstone && !body.is_empty() => {
                Err(RowError::TombstoneWithBody { len: body.len() })
            }
            RowState::Clear => {
                Ok(OpenedRow { tombstone: header.tombstone, expire_at: header.expire_at, body })
            }
        }
    }
}
