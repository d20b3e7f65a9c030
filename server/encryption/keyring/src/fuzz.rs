//! Fuzz targets: parsing arbitrary bytes must never panic.

use crate::load_mark::LoadRecord;
use crate::sidecar::{ParsedSidecar, decode, encode};

/// Parses `data` as a sidecar. A valid sidecar must round-trip.
pub fn sidecar(data: &[u8]) {
    let Ok(ParsedSidecar::Known(sidecar)) = decode(data) else { return };
    let Ok(written) = encode(&sidecar) else { panic!("a parsed sidecar cannot be written") };
    match decode(&written) {
        Ok(ParsedSidecar::Known(again)) => assert_eq!(sidecar, again, "the sidecar does not round-trip"),
        other => panic!("the written sidecar was parsed as {other:?}"),
    }
}

/// Parses `data` as a load mark. Encoding a valid mark again must produce the same bytes.
pub fn load_mark(data: &[u8]) {
    if let Ok(record) = LoadRecord::decode(data) {
        assert_eq!(record.encode(), data, "a load mark has two encodings");
    }
}
