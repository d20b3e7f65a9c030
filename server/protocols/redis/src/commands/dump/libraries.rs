//! The payload of `FUNCTION DUMP` and `FUNCTION RESTORE`.
//!
//! ```text
//! payload  (0xf5 ‖ source of a library)* ‖ RDB version u16 ‖ CRC-64 of all earlier bytes
//! ```

use bytes::{BufMut, Bytes};

use super::payload::verify;
use super::rdb::{MemoryBudget, RdbReader, put_string};
use crate::error::{CommandError, Result};

const LIBRARY: u8 = 0xf5;
/// The first version that has functions.
const RDB_VERSION: u16 = 10;

pub fn encode_libraries(sources: &[Bytes]) -> Vec<u8> {
    let mut out = Vec::new();
    for source in sources {
        out.put_u8(LIBRARY);
        put_string(&mut out, source);
    }
    out.put_u16_le(RDB_VERSION);
    out.put_u64_le(elastickv_crc::crc64_redis(&out));
    out
}

pub fn decode_libraries(payload: &Bytes) -> Result<Vec<Bytes>> {
    let (body, _) =
        verify(payload).ok_or(CommandError::fixed("ERR DUMP payload version or checksum are wrong"))?;
    let budget = MemoryBudget::new();
    let mut reader = RdbReader { input: payload.slice_ref(body), budget: &budget };
    let next_source = || match reader.byte()? {
        LIBRARY => Some(reader.string().ok_or(CommandError::fixed("ERR Bad data format"))),
        _ => Some(Err(CommandError::fixed("ERR given type is not a function"))),
    };
    std::iter::from_fn(next_source).collect()
}
