//! Test helpers: a [`RowCipher`] that detects any modified row, and functions to write and read rows.

use std::num::NonZeroUsize;
use std::sync::LazyLock;

use bytes::Bytes;
use elastickv_engine::model::ModelEngine;
use elastickv_engine::{Batch, Direction, Engine, KeyRange, KeyspaceName, View};
use elastickv_types::Timestamp;
use proptest::prelude::*;
use sha2::{Digest as _, Sha256};

use crate::gc::{self, GcBudget, GcCursor, GcStep};
use crate::*;

/// Authenticates the key, header and body of a row with a tag. It does not encrypt the row.
#[derive(Debug)]
pub(super) struct TaggingCipher;

const TAG: usize = 8;

fn tag(row_key: &[u8], header: RowHeader, body: &[u8]) -> [u8; TAG] {
    let mut hash = Sha256::new();
    hash.update((row_key.len() as u64).to_be_bytes());
    hash.update(row_key);
    hash.update(header.encode());
    hash.update(body);
    hash.finalize()[..TAG].try_into().unwrap()
}

impl RowCipher for TaggingCipher {
    fn encrypt_into(&self, row_key: &[u8], draft: RowDraft<'_>, out: &mut bytes::BytesMut) -> Result<()> {
        let header =
            RowHeader { tombstone: draft.tombstone, state: RowState::Encrypted, expire_at: draft.expire_at };
        out.extend(header.join(&[&tag(row_key, header, draft.body)[..], draft.body].concat()));
        Ok(())
    }

    fn decrypt(&self, row_key: &[u8], value: Bytes) -> Result<DecryptedRow> {
        let (header, encrypted) = RowHeader::split(value)?;
        if header.state != RowState::Encrypted || encrypted.len() < TAG {
            return Err(RowError::Encrypted);
        }
        let body = encrypted.slice(TAG..);
        match tag(row_key, header, &body) == encrypted[..TAG] {
            true => Ok(DecryptedRow { tombstone: header.tombstone, expire_at: header.expire_at, body }),
            false => Err(RowError::Encrypted),
        }
    }
}

pub(super) fn ts(raw: u64) -> Timestamp {
    Timestamp::from_u64(raw)
}

impl Watermark {
    /// A watermark that ignores the pins of the test.
    pub(super) fn unchecked(at: Timestamp) -> Self {
        ReadPins::new(at).watermark()
    }
}

impl GcCursor {
    pub(super) fn round(watermark: Timestamp) -> Self {
        Self::start(Watermark::unchecked(watermark))
    }

    pub(super) fn at(watermark: Watermark, position: Bytes) -> Self {
        Self { watermark, position: Some(position) }
    }
}

pub(super) fn name(text: &str) -> KeyspaceName {
    KeyspaceName::new(text).unwrap()
}

pub(super) static ROWS: LazyLock<KeyspaceName> = LazyLock::new(|| name("rows"));

pub(super) const UNLIMITED: PageLimit =
    PageLimit { pairs: NonZeroUsize::MAX, bytes: usize::MAX, visited: usize::MAX };

pub(super) fn count(n: usize) -> NonZeroUsize {
    NonZeroUsize::new(n).unwrap()
}

/// Writes a version of a key. If `value` is `None`, the version is a tombstone.
pub(super) fn put(engine: &dyn Engine, key: &[u8], at: Timestamp, value: Option<&[u8]>, expire_at: u64) {
    let raw_key = RowKey::encode(key, at);
    let draft = RowDraft { tombstone: value.is_none(), expire_at, body: value.unwrap_or_default() };
    put_raw(engine, raw_key.clone(), TaggingCipher.encrypt(&raw_key, draft).unwrap());
}

pub(super) fn put_raw(engine: &dyn Engine, raw_key: Bytes, value: Bytes) {
    let mut batch = Batch::default();
    batch.put(&ROWS, raw_key, value);
    engine.write(batch).unwrap();
}

pub(super) fn stored(engine: &dyn Engine) -> Vec<(Bytes, Bytes)> {
    let view = engine.view().unwrap();
    view.range(&ROWS, KeyRange::ALL, Direction::Forward).unwrap().map(Result::unwrap).collect()
}

pub(super) fn stored_keys(engine: &dyn Engine) -> Vec<RowKey> {
    stored(engine).iter().map(|(raw_key, _)| RowKey::decode(raw_key).unwrap()).collect()
}

pub(super) fn reader(view: &dyn View) -> RowReader<'_> {
    RowReader { view, keyspace: &ROWS, cipher: &TaggingCipher, oldest: Timestamp::ZERO }
}

pub(super) fn request(
    start: &'static str,
    end: &'static str,
    at: Timestamp,
    direction: Direction,
) -> ScanRequest {
    ScanRequest { start: start.into(), end: end.into(), at, direction, keys_only: false }
}

/// Uses few distinct bytes, so that keys have many versions and are often prefixes of each other.
pub(super) fn short_key() -> impl Strategy<Value = Vec<u8>> {
    prop::collection::vec(prop::sample::select(vec![0u8, 1, 0xff]), 0..3)
}

pub(super) fn engine() -> ModelEngine {
    let engine = ModelEngine::new();
    engine.create_keyspace(&ROWS).unwrap();
    engine
}

/// Runs a step of garbage collection that visits at most this many rows.
pub(super) fn gc_step(engine: &dyn Engine, latch: &RowLatch, cursor: &GcCursor, rows: usize) -> GcStep {
    let budget = GcBudget { rows: count(rows), bytes: usize::MAX };
    gc::step(&latch.hold(), engine, &ROWS, &TaggingCipher, cursor, budget, |_, _| {}).unwrap()
}
