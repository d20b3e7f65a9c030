//! Envelopes of row values. Each envelope is bound to its row. A value is compressed if that saves enough space.

use bytes::{BufMut, BytesMut};

use crate::compress;
use crate::context::RowContext;
use crate::key::{Dek, Storage};
use crate::nonce::FreshNonce;
use crate::{CryptoError, ENVELOPE_OVERHEAD_BYTES, Result};

/// The maximum length of a value.
pub const MAX_VALUE_BYTES: usize = 16 << 20;

const PLAIN: u8 = 0;
const COMPRESSED: u8 = 0b0000_0001;

/// Whether values are compressed before they are encrypted. If so, the size of an envelope depends on its content.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Compression {
    IfSmaller,
    Never,
}

impl Dek<Storage> {
    /// Like [`Self::encrypt_with`], with compression.
    pub fn encrypt(
        &self,
        nonce: FreshNonce<Storage>,
        context: RowContext<'_>,
        value: &[u8],
        out: &mut BytesMut,
    ) -> Result<()> {
        self.encrypt_with(Compression::IfSmaller, nonce, context, value, out)
    }

    /// Appends an envelope that contains `value`.
    pub fn encrypt_with(
        &self,
        compression: Compression,
        nonce: FreshNonce<Storage>,
        context: RowContext<'_>,
        value: &[u8],
        out: &mut BytesMut,
    ) -> Result<()> {
        if value.len() > MAX_VALUE_BYTES {
            return Err(CryptoError::TooLong { len: value.len(), limit: MAX_VALUE_BYTES });
        }
        out.reserve(ENVELOPE_OVERHEAD_BYTES + value.len());
        self.encrypt_frame(nonce, context, out, |out| {
            if compression == Compression::IfSmaller && compress::append_compressed(value, out) {
                return COMPRESSED;
            }
            out.put_slice(value);
            PLAIN
        })
    }

    /// Appends the decrypted value of an envelope, or nothing on failure.
    pub fn decrypt(&self, context: RowContext<'_>, envelope: &[u8], out: &mut BytesMut) -> Result<()> {
        let start = out.len();
        if self.decrypt_frame(context, envelope, out)? == PLAIN {
            return Ok(());
        }
        compress::decompress_from(start, out, MAX_VALUE_BYTES).map_err(|_| {
            out.truncate(start);
            CryptoError::Decompression { key: self.id() }
        })
    }
}
