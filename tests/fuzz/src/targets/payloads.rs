//! Fuzz targets for the payloads of log entries, and for the stored encryption state (docs/formats/log-entry.md,
//! encryption-commands.md, encryption-state.md).

use super::{COSTLY_BYTES, golden, part, target};
use crate::{FuzzTarget, MemoryLimit};

/// The factor is high because decoded values are larger than their encoding. For example, a writer takes 24 bytes in
/// memory but only 11 in the input. The test also encodes the result again to compare it.
const PAYLOAD_LIMIT: MemoryLimit = MemoryLimit { factor: 12, fixed: 4 << 10 };
/// The factor is high because a record of only 20 bytes becomes a map entry, and map nodes may be half empty. The test
/// also keeps two copies to compare them, each with an initial catalog of ranges.
const RECORDS_LIMIT: MemoryLimit = MemoryLimit { factor: 6, fixed: 14 << 10 };

pub const PAYLOAD: FuzzTarget =
    target("payload", elastickv_fsm::fuzz::payload, payloads, costly_payloads, PAYLOAD_LIMIT);
pub const RECORDS: FuzzTarget =
    target("encryption-records", elastickv_fsm::fuzz::records, records, costly_records, RECORDS_LIMIT);

/// Valid and invalid payloads whose lists have as many elements as possible. Each element is as short as possible.
fn costly_payloads() -> Vec<Vec<u8>> {
    let empty = |field: u8| part(field, &[]).repeat(COSTLY_BYTES / 2);
    let write = |lists: &[u8]| part(3, &[&part(2, &[0x11; 16]), lists].concat());
    let reads = |list: &[u8]| write(&[&[0x19, 1, 0, 0, 0, 0, 0, 0, 0], list].concat());
    let smallest = |field: u8| part(field, &part(1, b"k")).repeat(COSTLY_BYTES / 5);
    let batches = [
        empty(3),
        write(&empty(6)),
        write(&smallest(6)),
        write(&[]).repeat(COSTLY_BYTES / 20),
        reads(&part(4, b"k").repeat(COSTLY_BYTES / 3)),
        reads(&smallest(5)),
        [&[9, 1, 0, 0, 0, 0, 0, 0, 0], &part(3, &smallest(6))[..]].concat(),
    ];
    let cohort = part(2, &empty(5));
    let changes = [
        part(1, &cohort),
        part(1, &[]).repeat(COSTLY_BYTES / 2),
        part(2, &empty(1)),
        part(8, &part(1, &[1; COSTLY_BYTES])),
    ];
    let changes = changes.into_iter().chain(key_lists());
    let command = |opcode: u8, message: &[u8]| [&[1, 0, opcode, 1], message].concat();
    let locks = [smallest(6), empty(6)].map(|list| command(0x10, &list));
    let keys = command(0x11, &part(4, b"k").repeat(COSTLY_BYTES / 3));
    let bootstrap = command(4, &part(1, &empty(5)));
    let batches = batches.iter().map(|batch| command(0, batch));
    batches.chain(changes.map(|change| command(5, &change))).chain([bootstrap, keys]).chain(locks).collect()
}

/// Valid lists of writers and of rewrapped keys, with the shortest possible elements. Some lengths are just above a
/// power of two. At these lengths, a list that grows by doubling wastes the most memory.
fn key_lists() -> Vec<Vec<u8>> {
    let origin = part(15, &[part(1, &[7; 16]), part(2, b"ops")].concat());
    let wrapping = part(1, &[1]);
    let writer = part(5, &[&[9][..], &[1; 8]].concat());
    let install = |writers: usize| {
        let head = [vec![0xd, 5, 0, 0, 0], part(2, &wrapping), part(3, &[2; 32])].concat();
        let key = part(2, &[head, writer.repeat(writers)].concat());
        [part(1, &[vec![8, 1], key, vec![0x1d, 4, 0, 0, 0]].concat()), origin.clone()].concat()
    };
    let rewrapped = part(1, &[vec![0xd, 5, 0, 0, 0], part(2, &[2; 32]), part(3, &wrapping)].concat());
    let rewrap = |keys: usize| [part(2, &rewrapped.repeat(keys)), origin.clone()].concat();
    let floor = |keys: u32| {
        let ids: Vec<u8> = (1..=keys).flat_map(u32::to_le_bytes).collect();
        [part(8, &part(1, &ids)), origin.clone()].concat()
    };
    vec![install(513), install(1024), rewrap(129), rewrap(256), floor(1024), floor(8193)]
}

/// Encodes a key and a value, each with its length.
fn record(key: &[u8], value: &[u8]) -> Vec<u8> {
    let length = |bytes: &[u8]| u16::try_from(bytes.len()).unwrap_or_default().to_be_bytes();
    [&length(key), key, &length(value), value].concat()
}

/// Single records with many empty list elements, and a state with many small records.
fn costly_records() -> Vec<Vec<u8>> {
    let one = |key: &[u8], value: &[u8]| [&[1], &record(key, value)[..]].concat();
    let step = |step: &[u8]| part(7, step).repeat(COSTLY_BYTES / (2 + step.len()));
    let steps = |steps: &[u8]| one(b"e/control", &[&[8, 1], &part(7, steps)[..]].concat());
    let facts = part(8, &part(2, &[1; COSTLY_BYTES]));
    let origin = part(1, &[part(1, &[7; 16]), part(2, b"ops")].concat());
    let taken = |steps: u32| -> Vec<u8> {
        let step =
            |key: u32| part(7, &[&[8, 7, 0x1d], &key.to_le_bytes()[..], &part(4, &[0x10, 1])].concat());
        let running = [origin.clone(), vec![0x10, 6], (1..=steps).flat_map(step).collect()].concat();
        [vec![8, 1], part(7, &running)].concat()
    };
    let floors =
        (1..2500_u32).flat_map(|key| record(&[&b"e/floor/"[..], &key.to_be_bytes()].concat(), &[0; 8]));
    vec![
        steps(&step(&[])),
        steps(&step(&[0x22, 2, 0x10, 1])),
        one(b"e/control", &taken(129)),
        one(b"e/control", &taken(256)),
        one(b"e/control", &taken(257)),
        one(&[0; COSTLY_BYTES], &[]),
        one(b"e/history/\0\0\0\0\0\0\0\x01", &[&[8, 1], &facts[..]].concat()),
        [vec![2], floors.collect()].concat(),
    ]
}

fn payloads() -> Vec<Vec<u8>> {
    let mut payloads = golden(include_str!("../../../../docs/formats/log-entry.md"));
    // The examples on this format page lack the first two bytes of a payload, so add them.
    let commands = golden(include_str!("../../../../docs/formats/encryption-commands.md"));
    payloads.extend(commands.iter().map(|command| [&[1, 0], command.as_slice()].concat()));
    payloads.extend(commands);
    payloads
}

/// Returns each example record of the format page, and one state with all of these records.
fn records() -> Vec<Vec<u8>> {
    let page = include_str!("../../../../docs/formats/encryption-state.md");
    let parse = |row: &str| {
        let mut quoted = row.split('`').skip(1).step_by(2);
        let (key, value) = (quoted.next()?, hex::decode(quoted.next()?).ok()?);
        let (name, id) = key.split_once(" ‖ ").unwrap_or((key, ""));
        let key = [name.as_bytes(), &hex::decode(id).ok()?].concat();
        Some(record(&key, &value))
    };
    let records: Vec<Vec<u8>> =
        page.lines().filter(|line| line.starts_with("| `e/")).filter_map(parse).collect();
    let whole = [&[1], records.concat().as_slice()].concat();
    records.iter().map(|record| [&[1], record.as_slice()].concat()).chain([whole]).collect()
}
