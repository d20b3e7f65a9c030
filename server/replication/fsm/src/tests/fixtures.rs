//! Sample values for the unit tests. The examples in `docs/internals/formats` use the same values.

use bytes::Bytes;
use elastickv_sys::random::SharedRandom;
use elastickv_types::*;

use crate::*;

pub const PAGES: [&str; 7] = [
    include_str!("../../../../../docs/internals/formats/log-entry.md"),
    include_str!("../../../../../docs/internals/formats/encryption-commands.md"),
    include_str!("../../../../../docs/internals/formats/encryption-state.md"),
    include_str!("../../../../../docs/internals/formats/jobs.md"),
    include_str!("../../../../../docs/internals/formats/ranges.md"),
    include_str!("../../../../../docs/internals/formats/snapshot.md"),
    include_str!("../../../../../docs/internals/formats/state.md"),
];

/// An encoded array with one more field, as a later build could write it. The array starts at the index `array`.
pub fn with_extra_field(raw: &[u8], array: usize) -> Bytes {
    let mut longer = [raw, &[1]].concat();
    assert_eq!(longer[array] & 0xf0, 0x90, "there is no array");
    longer[array] += 1;
    longer.into()
}

/// Returns the bytes of the hexadecimal example with this name in the format documentation.
pub fn documented(name: &str) -> Bytes {
    let mut blocks = PAGES.iter().flat_map(|page| page.split("```"));
    let block = blocks.find_map(|block| block.strip_prefix(&format!("hex {name}\n"))).expect(name);
    hex::decode(block.split_whitespace().collect::<String>()).unwrap().into()
}

pub fn below(rng: &SharedRandom, limit: usize) -> usize {
    (rng.u64() % limit.max(1) as u64) as usize
}

pub fn key(raw: u32) -> KeyId {
    KeyId::from_u32(raw).unwrap()
}

pub fn at(index: u64) -> LogIndex {
    LogIndex::new(index)
}

pub fn log_id(term: u64, index: u64) -> LogId {
    LogId::new(Term::new(term), at(index))
}

pub fn timestamp(raw: u64) -> Timestamp {
    Timestamp::from_u64(raw)
}

pub fn request(tail: u8) -> RequestId {
    RequestId::from_bytes([1, 2, 3, 4, 5, 6, 0x70, 0, 0x80, 0, 0, 0, 0, 0, 0, tail])
}

pub fn position(commit_ts: u64, index: u64) -> CommitPosition {
    CommitPosition { commit_ts: timestamp(commit_ts), index: at(index) }
}

pub fn origin(tail: u8) -> CommandOrigin {
    let operation =
        OperationId::from_bytes([1, 0x91, 0xf2, 0xa4, 0, 0, 0x70, 0, 0x80, 0, 0, 0, 0, 0, 0, tail]);
    let (actor, reason) = (ActorName::truncated("ops"), ReasonText::truncated("why"));
    CommandOrigin { operation, actor, reason, at: UnixMillis::new(1_700_000_000_000) }
}

pub fn record(tail: u8, outcome: OperationResult) -> OperationRecord {
    let CommandOrigin { operation, actor, reason, at } = origin(tail);
    OperationRecord { operation, kind: OperationKind::Rotate, at, actor, reason, outcome }
}

pub fn unchanged() -> ChangeResult {
    ChangeResult { changed: false, first: at(1), key: None }
}

pub fn writer(node: &str, epoch: u16) -> EncryptionWriter {
    let token = LoadToken::new(0x0102_0304_0506_0708);
    EncryptionWriter { node: FullNodeId::of_name(node), epoch: LocalEpoch::new(epoch), token }
}

pub fn wrapping(byte: u8) -> KeyWrapping {
    let kek = KekLabel { provider: "file".into(), key: "kek.bin".into(), version: "1".into() };
    KeyWrapping::new(WrappedKey::new(Bytes::from(vec![byte; 4])).unwrap(), kek).unwrap()
}

pub fn key_row(purpose: Purpose, state: KeyState, created: u64) -> KeyRow {
    KeyRow {
        purpose,
        state,
        commitment: Commitment::new([0xdd; 32]),
        created: at(created),
        created_at: UnixMillis::new(1_700_000_000_001),
        wrapping: (!state.is_retired()).then(|| wrapping(0xcc)),
    }
}
