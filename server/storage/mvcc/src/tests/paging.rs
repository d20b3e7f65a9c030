//! A scan in pages must return the same result as a scan in one piece, in both directions. Each page uses a
//! new view, and each token is encoded and decoded.

use bytes::Bytes;
use elastickv_engine::model::ModelEngine;
use elastickv_engine::test_support::{TempLsmEngine, TestEngine};
use elastickv_engine::{Direction, Engine};
use elastickv_types::Timestamp;
use proptest::prelude::*;

use super::model::{Model, ModelVersion};
use super::support::*;
use crate::{PageLimit, ScanRequest, ScanToken, ScannedPair};

/// A key, a value and an expiry time. The value is `None` for a deletion.
type Change = (Vec<u8>, Option<Vec<u8>>, u64);

fn key() -> impl Strategy<Value = Vec<u8>> {
    // With few keys, each key gets so many versions that the iterator has to seek.
    prop::collection::vec(prop::sample::select(vec![0u8, 0xff]), 0..3)
}

fn changes() -> impl Strategy<Value = Vec<Change>> {
    let value = prop::option::of(prop::collection::vec(any::<u8>(), 0..4));
    let expire_at = prop_oneof![Just(0), 1u64..6];
    prop::collection::vec((key(), value, expire_at), 0..300)
}

#[derive(Clone, Debug)]
struct PagedScan {
    request: ScanRequest,
    limit: PageLimit,
}

fn scan() -> impl Strategy<Value = PagedScan> {
    let limit = (1usize..5, 0usize..12, 0usize..40);
    (key(), key(), 0u64..150, any::<bool>(), any::<bool>(), limit).prop_map(
        |(start, end, at, backward, keys_only, (pairs, bytes, visited))| {
            let direction = if backward { Direction::Backward } else { Direction::Forward };
            let request =
                ScanRequest { start: start.into(), end: end.into(), at: timestamp(at), direction, keys_only };
            PagedScan { request, limit: PageLimit { pairs: count(pairs), bytes, visited } }
        },
    )
}

/// Maps sixteen consecutive numbers to the same millisecond.
fn timestamp(number: u64) -> Timestamp {
    ts(number << 12)
}

fn page_by_page(engine: &dyn Engine, scan: &PagedScan) -> Vec<ScannedPair> {
    let (mut pairs, mut token) = (Vec::new(), None::<ScanToken>);
    // There are at most seven keys, and every page must advance by at least one key.
    for _ in 0..=7 {
        let page = reader(&*engine.view().unwrap()).scan(&scan.request, token.as_ref(), scan.limit).unwrap();
        let bytes: usize = page.pairs.iter().map(|pair| pair.key.len() + pair.value.len()).sum();
        assert!(page.pairs.len() <= scan.limit.pairs.get());
        assert!(page.pairs.len() <= 1 || bytes <= scan.limit.bytes);
        pairs.extend(page.pairs);
        let Some(next) = page.next else { return pairs };
        token = Some(ScanToken::decode(&next.encode()).unwrap());
    }
    panic!("a page did not advance");
}

fn compare<S: TestEngine>(changes: &[Change], scans: &[PagedScan]) -> Result<(), TestCaseError> {
    let (mut subject, mut model) = (S::new(), Model::default());
    subject.engine().create_keyspace(&ROWS).unwrap();
    for ((key, value, expire_at), number) in changes.iter().zip(0..) {
        put(subject.engine(), key, timestamp(number / 2), value.as_deref(), *expire_at);
        model.put(key, timestamp(number / 2), ModelVersion { value: value.clone(), expire_at: *expire_at });
    }
    subject.reopen();
    for scan in scans {
        let expected = model.scan(&scan.request);
        let whole = PagedScan { request: scan.request.clone(), limit: UNLIMITED };
        prop_assert_eq!(&page_by_page(subject.engine(), &whole), &expected);
        prop_assert_eq!(&page_by_page(subject.engine(), scan), &expected);
    }
    Ok(())
}

proptest! {
    #[test]
    fn pages_add_up_to_the_range_in_memory(changes in changes(), scans in prop::collection::vec(scan(), 1..6)) {
        compare::<ModelEngine>(&changes, &scans)?;
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 12, ..ProptestConfig::default() })]
    #[test]
    fn pages_add_up_to_the_range_on_disk(changes in changes(), scans in prop::collection::vec(scan(), 1..12)) {
        compare::<TempLsmEngine>(&changes, &scans)?;
    }
}

/// Has a copy of each lost row, and refuses to decrypt any other.
#[derive(Debug)]
struct OnlyCopies;

impl crate::RowCipher for OnlyCopies {
    fn encrypt_into(&self, _: &[u8], _: crate::RowDraft<'_>, _: &mut bytes::BytesMut) -> crate::Result<()> {
        unreachable!("the test only reads")
    }

    fn decrypt(&self, _: &[u8], value: Bytes) -> crate::Result<crate::DecryptedRow> {
        assert_eq!(value, crate::LOST_VALUE);
        Ok(crate::DecryptedRow { tombstone: false, expire_at: 0, body: Bytes::new() })
    }
}

#[test]
fn live_keys_decrypts_only_the_copies_of_lost_rows() {
    let engine = engine();
    for key in ["deleted", "kept", "overwritten"] {
        put(&engine, key.as_bytes(), ts(1), Some(b"old"), 0);
    }
    put(&engine, b"deleted", ts(2), None, 0);
    put(&engine, b"overwritten", ts(2), Some(b"new"), 0);
    put(&engine, b"expired", ts(2), Some(b"new"), 1);
    put(&engine, b"future", ts(10 << 16), Some(b"new"), 0);
    put_raw(&engine, crate::RowKey::encode(b"lost", ts(2)), crate::LOST_VALUE.into());
    let view = engine.view().unwrap();
    let rows = crate::RowReader { cipher: &OnlyCopies, ..reader(&*view) };
    for page_rows in 1..10 {
        let (mut found, mut next) = (Vec::new(), Some(Bytes::new()));
        while let Some(start) = next {
            let span = elastickv_types::KeySpan { start: &start, end: b"" };
            next = rows.live_keys(span, ts(9 << 16), page_rows, |key, _| found.push(key)).unwrap();
        }
        assert_eq!(found, ["kept", "lost", "overwritten"]);
    }
}
