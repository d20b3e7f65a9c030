//! The position of a garbage collection *round*, which is one pass over all rows.
//!
//! ```text
//! cursor  01 ‖ watermark u64 ‖ length u32 ‖ row key ‖ crc32c u32
//! ```
//!
//! The row key identifies the last visited row. It is empty at the start of a round. The position does not affect which
//! rows are garbage, so a wrong position cannot cause data loss.

use bytes::{BufMut, Bytes, BytesMut};
use elastickv_types::Timestamp;

use crate::pins::Watermark;
use crate::rowkey::RowKey;
use crate::{Result, RowError, checksum_frame};

const VERSION: u8 = 1;

/// The position and the watermark of a garbage collection round.
#[derive(Clone, PartialEq, Eq, derive_more::Debug)]
#[debug("GcCursor(up to {}, at {:?} bytes)", watermark.get(), position.as_ref().map(Bytes::len))]
pub struct GcCursor {
    pub(crate) watermark: Watermark,
    pub(crate) position: Option<Bytes>,
}

fn malformed(reason: &'static str) -> RowError {
    RowError::MalformedCursor { reason }
}

impl GcCursor {
    pub fn start(watermark: Watermark) -> Self {
        Self { watermark, position: None }
    }

    pub fn watermark(&self) -> Watermark {
        self.watermark
    }

    pub fn encode(&self) -> Bytes {
        let position = self.position.as_deref().unwrap_or_default();
        let mut out = BytesMut::with_capacity(13 + position.len() + checksum_frame::CHECKSUM_BYTES);
        out.put_u8(VERSION);
        out.put_u64(self.watermark.get().get());
        checksum_frame::close(out, position)
    }

    /// Decodes the cursor of an earlier round. Fails if the watermark of the cursor is above `allowed`.
    pub fn decode(raw: &[u8], allowed: Watermark) -> Result<Self> {
        let rest = checksum_frame::open(raw, VERSION).map_err(malformed)?;
        let (watermark, rest) = rest.split_first_chunk::<8>().ok_or(malformed("it is too short"))?;
        let position = checksum_frame::rest_of_length(rest).map_err(malformed)?;
        let cursor = Timestamp::from_u64(u64::from_be_bytes(*watermark));
        let ahead = RowError::CursorAhead { cursor, oldest: allowed.get() };
        let watermark = allowed.earlier(cursor).ok_or(ahead)?;
        if position.is_empty() {
            return Ok(Self { watermark, position: None });
        }
        RowKey::decode(position).map_err(malformed)?;
        Ok(Self { watermark, position: Some(Bytes::copy_from_slice(position)) })
    }
}
