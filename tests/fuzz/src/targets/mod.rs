//! The fuzz targets. Each module covers related formats from `docs/internals/formats`.

mod dynamodb;
mod keys;
mod log;
mod payloads;
mod redis;
mod rows;
mod s3;
mod snapshots;
mod sqs;

use crate::{FuzzTarget, MemoryLimit, no_output};

/// All decoders of data from disk or from the network.
pub const TARGETS: &[FuzzTarget] = &[
    log::SEGMENT,
    payloads::PAYLOAD,
    payloads::RECORDS,
    rows::KEY,
    rows::VALUE,
    rows::TOKEN,
    rows::CURSOR,
    snapshots::SNAPSHOT,
    keys::STORAGE_ENVELOPE,
    keys::RAFT_ENVELOPE,
    keys::COMPRESSED_VALUE,
    keys::WRAPPED_KEY,
    keys::KEK_URI,
    keys::KEK_TEXT,
    keys::SIDECAR,
    keys::LOAD_MARK,
    redis::REQUESTS,
    dynamodb::STORED_ITEM,
    dynamodb::REQUEST_BODY,
    dynamodb::EXPRESSION,
    dynamodb::STATEMENT,
    dynamodb::SIGNATURE,
    sqs::REQUEST,
    s3::BODY,
];

/// The size of the inputs that test memory use. It is large enough to force many reallocations of a growing list.
const COSTLY_BYTES: usize = 60_000;

/// A target whose decoder does not decompress.
const fn target(
    name: &'static str,
    decode: fn(&[u8]),
    seeds: fn() -> Vec<Vec<u8>>,
    costly: fn() -> Vec<Vec<u8>>,
    memory: MemoryLimit,
) -> FuzzTarget {
    FuzzTarget { name, decode, seeds, costly, output: no_output, memory }
}

/// Encodes a MessagePack byte string.
fn bin(bytes: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    rmp::encode::write_bin(&mut out, bytes).expect("the buffer grows as needed");
    out
}

/// Encodes a MessagePack array that contains the same encoded item `len` times.
fn repeated(item: &[u8], len: usize) -> Vec<u8> {
    let mut out = Vec::new();
    rmp::encode::write_array_len(&mut out, len as u32).expect("the buffer grows as needed");
    [out, item.repeat(len)].concat()
}

/// All example bytes in the tables of a format page.
fn golden(page: &str) -> Vec<Vec<u8>> {
    let rows = page.lines().filter(|line| line.starts_with('|'));
    let quoted = rows.flat_map(|row| row.split('`').skip(1).step_by(2));
    quoted.filter_map(|text| hex::decode(text).ok()).collect()
}
