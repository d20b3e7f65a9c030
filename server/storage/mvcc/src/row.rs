//! Row values.
//!
//! ```text
//! row value   flags u8 ‖ expire_at u64 ‖ body
//! flags       bit 0 tombstone · bits 1-2 encryption state · bits 3-7 zero
//! state       00 plaintext: body is the user's value · 01 encrypted: body is a storage envelope
//! ```
//!
//! Only the flags tell whether a row is encrypted. The body cannot tell this, because a user's value may look
//! like an envelope.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use elastickv_crypto::ENVELOPE_OVERHEAD_BYTES;
use elastickv_engine::LOST_VALUE;

use crate::{Result, RowError};

pub const ROW_HEADER_BYTES: usize = 9;

const TOMBSTONE: u8 = 0b0000_0001;
const STATE_MASK: u8 = 0b0000_0110;
const ENCRYPTED: u8 = 0b0000_0010;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RowState {
    Clear,
    Encrypted,
}

/// The header of a row, which is never encrypted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RowHeader {
    pub tombstone: bool,
    pub state: RowState,
    /// When the row expires, in Unix milliseconds. Zero if it never expires.
    pub expire_at: u64,
}

/// A row before it is encrypted.
#[derive(Clone, Copy, derive_more::Debug)]
#[debug("RowDraft({} of {} bytes)", if *tombstone { "tombstone" } else { "value" }, body.len())]
pub struct RowDraft<'a> {
    pub tombstone: bool,
    pub expire_at: u64,
    pub body: &'a [u8],
}

impl RowDraft<'_> {
    pub fn max_stored_len(&self) -> usize {
        ROW_HEADER_BYTES + ENVELOPE_OVERHEAD_BYTES + self.body.len()
    }
}

impl RowHeader {
    pub fn encode(self) -> [u8; ROW_HEADER_BYTES] {
        let state = match self.state {
            RowState::Clear => 0,
            RowState::Encrypted => ENCRYPTED,
        };
        let mut out = [0; ROW_HEADER_BYTES];
        let mut rest = &mut out[..];
        rest.put_u8(state | u8::from(self.tombstone));
        rest.put_u64(self.expire_at);
        out
    }

    /// Returns the header and the body. `value` can be `Bytes` or a slice. A slice avoids a reference count.
    pub fn split<B: Buf>(mut value: B) -> Result<(Self, B)> {
        if value.chunk() == LOST_VALUE {
            return Err(RowError::Lost);
        }
        if value.remaining() < ROW_HEADER_BYTES {
            return Err(RowError::ShortRow { len: value.remaining() });
        }
        let flags = value.get_u8();
        let expire_at = value.get_u64();
        let state = match flags & STATE_MASK {
            0 => RowState::Clear,
            ENCRYPTED => RowState::Encrypted,
            _ => return Err(RowError::ReservedRowState { flags }),
        };
        if flags & !(TOMBSTONE | STATE_MASK) != 0 {
            return Err(RowError::ReservedRowState { flags });
        }
        Ok((Self { tombstone: flags & TOMBSTONE != 0, state, expire_at }, value))
    }

    pub fn join(self, body: &[u8]) -> Bytes {
        let mut out = BytesMut::with_capacity(ROW_HEADER_BYTES + body.len());
        out.put_slice(&self.encode());
        out.put_slice(body);
        out.freeze()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reserved_flags_are_refused() {
        for flags in 0..=u8::MAX {
            let mut value = vec![flags];
            value.extend([0; 8]);
            let read = RowHeader::split(&value[..]);
            assert_eq!(read.is_ok(), flags <= 0b011, "{flags:#010b}");
        }
        assert!(matches!(RowHeader::split(Bytes::from_static(&[0; 8])), Err(RowError::ShortRow { len: 8 })));
    }
}
