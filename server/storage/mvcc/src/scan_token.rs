//! The continuation token of a scan, which the client holds.
//!
//! ```text
//! token      01 ‖ direction u8 ‖ read timestamp u64 ‖ range 8 bytes ‖ length u32 ‖ position ‖ crc32c u32
//! direction  0 forward: position is the next key to return · 1 backward: position is the last key returned
//! range      the first 8 bytes of SHA-256("elastickv scan range" ‖ length of start u64 ‖ start ‖ end)
//! ```
//!
//! Servers keep no state for a token, so any node can continue the scan. A forged token gives no access to
//! keys outside of the requested range.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use elastickv_engine::{Direction, MAX_KEY_BYTES};
use elastickv_types::Timestamp;
use sha2::{Digest as _, Sha256};

use crate::{Result, RowError, checksum_frame};

const VERSION: u8 = 1;
const RANGE_BYTES: usize = 8;

/// A range of user keys to read at a timestamp.
#[derive(Clone, derive_more::Debug)]
#[debug("ScanRequest({direction:?} at {at}, keys only: {keys_only})")]
pub struct ScanRequest {
    pub start: Bytes,
    /// The exclusive end of the range. An empty value means no upper bound.
    pub end: Bytes,
    pub at: Timestamp,
    pub direction: Direction,
    pub keys_only: bool,
}

/// A position in a scan, with the parameters of the scan.
#[derive(Clone, PartialEq, Eq, derive_more::Debug, serde::Serialize, serde::Deserialize)]
// The position is a user key, so debug output shows only its length.
#[debug("ScanToken({direction:?} at {at}, position of {} bytes)", position.len())]
pub struct ScanToken {
    direction: Direction,
    at: Timestamp,
    range: [u8; RANGE_BYTES],
    position: Bytes,
}

fn malformed(reason: &'static str) -> RowError {
    RowError::MalformedToken { reason }
}

fn foreign(differs: &'static str) -> RowError {
    RowError::ForeignToken { differs }
}

impl ScanToken {
    /// For a forward scan, this is the first key of the next page.
    pub fn position(&self) -> &Bytes {
        &self.position
    }

    pub fn new(request: &ScanRequest, position: Bytes) -> Self {
        Self { direction: request.direction, at: request.at, range: fingerprint(request), position }
    }

    /// The timestamp at which all pages of the scan are read.
    pub fn at(&self) -> Timestamp {
        self.at
    }

    pub fn encode(&self) -> Bytes {
        let mut out = BytesMut::with_capacity(22 + self.position.len() + checksum_frame::CHECKSUM_BYTES);
        out.put_u8(VERSION);
        out.put_u8(match self.direction {
            Direction::Forward => 0,
            Direction::Backward => 1,
        });
        out.put_u64(self.at.get());
        out.put_slice(&self.range);
        checksum_frame::close(out, &self.position)
    }

    pub fn decode(raw: &[u8]) -> Result<Self> {
        let rest = checksum_frame::open(raw, VERSION).map_err(malformed)?;
        let (fixed, rest) =
            rest.split_first_chunk::<{ 9 + RANGE_BYTES }>().ok_or(malformed("it is too short"))?;
        let mut fixed = &fixed[..];
        let direction = match fixed.get_u8() {
            0 => Direction::Forward,
            1 => Direction::Backward,
            _ => return Err(malformed("its direction is invalid")),
        };
        let at = Timestamp::from_u64(fixed.get_u64());
        let mut range = [0; RANGE_BYTES];
        fixed.copy_to_slice(&mut range);
        let position = checksum_frame::rest_of_length(rest).map_err(malformed)?;
        match position.len() {
            0..=MAX_KEY_BYTES => {
                Ok(Self { direction, at, range, position: Bytes::copy_from_slice(position) })
            }
            _ => Err(malformed("its position is longer than the longest key")),
        }
    }

    /// Returns the remaining part of the request. Fails if the token belongs to another request.
    pub fn resume(&self, request: &ScanRequest) -> Result<ScanRequest> {
        if self.direction != request.direction {
            return Err(foreign("direction"));
        }
        if self.at != request.at {
            return Err(foreign("timestamp"));
        }
        if self.range != fingerprint(request) {
            return Err(foreign("range"));
        }
        let position = &self.position;
        if *position < request.start || (!request.end.is_empty() && *position >= request.end) {
            return Err(malformed("its position lies outside of its range"));
        }
        let mut rest = request.clone();
        match self.direction {
            Direction::Forward => rest.start = position.clone(),
            // A valid backward token never has an empty position. Reject it, because the position becomes `end`, and an
            // empty `end` would remove the upper bound.
            Direction::Backward if position.is_empty() => {
                return Err(malformed("no key sorts before its position"));
            }
            Direction::Backward => rest.end = position.clone(),
        }
        Ok(rest)
    }
}

fn fingerprint(request: &ScanRequest) -> [u8; RANGE_BYTES] {
    let mut hash = Sha256::new();
    hash.update(b"elastickv scan range");
    hash.update((request.start.len() as u64).to_be_bytes());
    hash.update(&request.start);
    hash.update(&request.end);
    let mut out = [0; RANGE_BYTES];
    out.iter_mut().zip(hash.finalize()).for_each(|(to, from)| *to = from);
    out
}
