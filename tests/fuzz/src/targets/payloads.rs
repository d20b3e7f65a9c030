//! Fuzz targets for the payloads of log entries, and for the stored encryption state (docs/internals/formats/log-entry.md,
//! encryption-commands.md, encryption-state.md).

use super::{COSTLY_BYTES, bin, repeated, target};
use crate::{FuzzTarget, MemoryLimit};

const PAGES: [&str; 4] = [
    include_str!("../../../../docs/internals/formats/log-entry.md"),
    include_str!("../../../../docs/internals/formats/encryption-commands.md"),
    include_str!("../../../../docs/internals/formats/jobs.md"),
    include_str!("../../../../docs/internals/formats/ranges.md"),
];

/// The size in memory of the largest item of any list, a rewrapped key. An invalid item can have a single byte.
const MAX_ITEM_BYTES: usize = 80;
/// serde reserves at most this much for a list. A longer list grows only with its valid items.
const MAX_RESERVED_BYTES: usize = 1 << 20;
/// The test keeps two copies of a state to compare them, each with an initial catalog of ranges.
const MEMORY: MemoryLimit = MemoryLimit { factor: MAX_ITEM_BYTES + 4, fixed: 14 << 10 };

pub const PAYLOAD: FuzzTarget = FuzzTarget {
    output: reserved_bytes,
    ..target("payload", elastickv_fsm::fuzz::payload, payloads, costly_payloads, MEMORY)
};
pub const RECORDS: FuzzTarget = FuzzTarget {
    output: reserved_bytes,
    ..target("encryption-records", elastickv_fsm::fuzz::records, records, costly_records, MEMORY)
};

fn reserved_bytes(input: &[u8]) -> usize {
    (MAX_ITEM_BYTES * input.len()).min(MAX_RESERVED_BYTES)
}

const NIL: &[u8] = &[0xc0];
/// The header of an array that declares four billion items.
const ENDLESS: &[u8] = &[0xdd, 0xff, 0xff, 0xff, 0xff];

/// Valid and invalid payloads whose lists have as many items as possible. Each item is as short as possible.
fn costly_payloads() -> Vec<Vec<u8>> {
    let payload = |start: &[u8], list: &[u8]| [&[1, 0], start, list].concat();
    let batch = |writes: &[u8]| payload(b"\x81\xa1W\x92\x92\0\0", &bin(writes));
    let write = |mutations: &[u8]| [&[0x93, 1, 0xc4, 0], &bin(mutations)[..]].concat();
    let step = [b"\x81\xa4Step\x93\x94", &bin(&[7; 16])[..], b"\xa0\xa0\0\xc2"].concat();
    let rewrap = |keys: &[u8]| payload(&[&step[..], b"\x81\xa6Rewrap"].concat(), keys);
    let forget = |ids: &[u8]| payload(b"\x81\xabTransaction\x81\xa6Forget\x91", ids);
    vec![
        batch(&write(&[]).repeat(COSTLY_BYTES / 6)),
        batch(&write(&[0x91, 0xc4, 1, b'k'].repeat(COSTLY_BYTES / 4))),
        rewrap(&repeated(NIL, 10_000)),
        rewrap(&repeated(NIL, COSTLY_BYTES)),
        rewrap(ENDLESS),
        forget(&repeated(&[1], COSTLY_BYTES)),
        forget(ENDLESS),
        payload(&[], &[0x91; COSTLY_BYTES]),
    ]
}

/// Encodes a key and a value, each with its length.
fn record(key: &[u8], value: &[u8]) -> Vec<u8> {
    let length = |bytes: &[u8]| u16::try_from(bytes.len()).unwrap_or_default().to_be_bytes();
    [&length(key), key, &length(value), value].concat()
}

/// Single records with many short items, and a state with many small records.
fn costly_records() -> Vec<Vec<u8>> {
    let one = |key: &[u8], value: &[u8]| [&[1], &record(key, value)[..]].concat();
    let owned = |spans: &[u8]| one(b"e/\x81\xa6Ranges\xa9Ownership", &[&[0x96], spans].concat());
    let floor = |key: u16| record(&[&b"e/\x81\xa5Floor\xcd"[..], &key.to_be_bytes()].concat(), &[1]);
    vec![
        owned(&repeated(NIL, 10_000)),
        owned(&repeated(&[0x92, 0xc4, 0, 0xc4, 0], COSTLY_BYTES / 5)),
        owned(ENDLESS),
        one(&[0; COSTLY_BYTES], &[]),
        [vec![2], (256..3000).flat_map(floor).collect()].concat(),
    ]
}

/// The example payloads of the format pages.
fn payloads() -> Vec<Vec<u8>> {
    let blocks = PAGES.iter().flat_map(|page| page.split("```"));
    let digits = blocks.filter_map(|block| Some(block.strip_prefix("hex ")?.split_once('\n')?.1));
    let examples =
        digits.filter_map(|digits| hex::decode(digits.split_whitespace().collect::<String>()).ok());
    examples.filter(|bytes| bytes.starts_with(&[1, 0, 0x81])).collect()
}

/// Returns each example record of the format page, and one state with all of these records.
fn records() -> Vec<Vec<u8>> {
    let page = include_str!("../../../../docs/internals/formats/encryption-state.md");
    let parse = |row: &str| {
        let mut quoted = row.split('`').skip(1).step_by(2);
        Some(record(&hex::decode(quoted.next()?).ok()?, &hex::decode(quoted.next()?).ok()?))
    };
    let records: Vec<Vec<u8>> = page.lines().filter(|line| line.starts_with('|')).filter_map(parse).collect();
    let whole = [&[1], records.concat().as_slice()].concat();
    records.iter().map(|record| [&[1], record.as_slice()].concat()).chain([whole]).collect()
}
