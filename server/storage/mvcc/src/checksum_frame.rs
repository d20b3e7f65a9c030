//! The common frame of scan tokens and garbage collection cursors: a version byte in front and a checksum at the end.
//!
//! The checksum detects truncated and mistyped tokens. It does not have to prevent forgery. The server validates each
//! token against the request, and clients never see a cursor.

use bytes::{BufMut, Bytes, BytesMut};

pub(crate) const CHECKSUM_BYTES: usize = 4;

/// Appends `position` with a length prefix, and then the checksum.
pub(crate) fn close(mut body: BytesMut, position: &[u8]) -> Bytes {
    body.put_u32(position.len() as u32);
    body.put_slice(position);
    body.put_u32(elastickv_crc::crc32c(&body));
    body.freeze()
}

/// Checks version and checksum, and returns the bytes between them.
pub(crate) fn open(raw: &[u8], version: u8) -> Result<&[u8], &'static str> {
    let split = raw.len().checked_sub(CHECKSUM_BYTES).ok_or("it is too short")?;
    let (body, sum) = raw.split_at(split);
    if sum != elastickv_crc::crc32c(body).to_be_bytes() {
        return Err("its checksum does not match");
    }
    match body.split_first() {
        Some((&found, rest)) if found == version => Ok(rest),
        Some(_) => Err("its version is not supported"),
        None => Err("it is too short"),
    }
}

/// Reads a length prefix, which must match the remaining bytes.
pub(crate) fn rest_of_length(rest: &[u8]) -> Result<&[u8], &'static str> {
    let (len, rest) = rest.split_first_chunk::<4>().ok_or("it is too short")?;
    match u32::from_be_bytes(*len) as usize == rest.len() {
        true => Ok(rest),
        false => Err("its length does not match its content"),
    }
}
