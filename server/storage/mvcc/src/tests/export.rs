//! Compares exports and sizes with what readers see.

use bytes::Bytes;
use elastickv_engine::{Direction, Engine};
use elastickv_types::{Span, Timestamp};
use proptest::prelude::*;

use super::support::*;
use crate::*;

/// A key, whether the version has a value, and its expiry time. Version `n` is committed at millisecond `n`.
fn versions() -> impl Strategy<Value = Vec<(Vec<u8>, bool, u64)>> {
    prop::collection::vec((short_key(), any::<bool>(), prop_oneof![Just(0), 1_u64..60]), 0..60)
}

proptest! {
    #[test]
    fn an_export_contains_exactly_the_readable_versions(
        versions in versions(), oldest in 0_u64..60, later in 0_u64..60,
        scanned_rows in 1_usize..9, page_bytes in 1_usize..99,
    ) {
        let (source, target) = (engine(), engine());
        for ((key, exists, expire_at), ms) in versions.iter().zip(1..) {
            put(&source, key, Timestamp::from_unix_ms(ms), exists.then_some(&b"value"[..]), *expire_at);
        }
        let (oldest, up_to) = (Timestamp::from_unix_ms(oldest), Timestamp::from_unix_ms(oldest + later));
        let limits = FeedLimits { scanned_rows, page_bytes, ..FeedLimits::default() };
        let (mut export, mut exported) = (VersionExport::new(Span::ALL.keys(), oldest, up_to, limits), 0);
        let view = source.view().unwrap();
        let rows = RowReader { oldest, ..reader(&*view) };
        while !export.is_done() {
            for ChangedVersion { key, version } in export.step(&rows).unwrap() {
                let value = (!version.tombstone).then_some(&version.value[..]);
                put(&target, &key, version.commit_ts, value, version.expire_at);
                exported += 1;
            }
        }
        let (expected, copy) = (rows.digest(up_to).unwrap(), target.view().unwrap());
        prop_assert_eq!(exported, expected.rows);
        prop_assert_eq!(RowReader { oldest, ..reader(&*copy) }.digest(up_to).unwrap(), expected);
    }

    #[test]
    fn sizes_cover_the_visible_keys(versions in versions(), max_rows in 0_usize..9) {
        let engine = engine();
        for ((key, exists, expire_at), at) in versions.iter().zip(1..) {
            let draft = RowDraft { tombstone: !exists, expire_at: *expire_at, body: if *exists { key } else { &[] } };
            put_raw(&engine, RowKey::encode(key, ts(at)), CleartextCipher.encrypt(&[], draft).unwrap());
        }
        let (view, now) = (engine.view().unwrap(), Timestamp::from_unix_ms(30));
        let rows = RowReader { cipher: &CleartextCipher, ..reader(&*view) };
        let (mut from, mut sizes) = (Some(Bytes::new()), Vec::new());
        while let Some(start) = from {
            let rest = Span { start, ..Span::ALL };
            from = rows.key_sizes(rest.keys(), now, max_rows, |key, bytes| sizes.push((key, bytes))).unwrap();
        }
        let visible = rows.scan(&request("", "", now, Direction::Forward), None, UNLIMITED).unwrap().pairs;
        let expected = visible.into_iter().map(|pair| (pair.key.clone(), 2 * pair.key.len() as u64));
        prop_assert_eq!(sizes, expected.collect::<Vec<_>>());
    }
}

/// Each stored row is a compressed kilobyte.
#[derive(Debug)]
struct ExpandingCipher;

impl RowCipher for ExpandingCipher {
    fn encrypt_into(&self, _: &[u8], _: RowDraft<'_>, _: &mut bytes::BytesMut) -> Result<()> {
        unreachable!("the test only reads")
    }

    fn decrypt(&self, _: &[u8], _: Bytes) -> Result<DecryptedRow> {
        Ok(DecryptedRow { tombstone: false, expire_at: 0, body: vec![0; 1000].into() })
    }
}

#[test]
fn compressed_rows_count_with_their_full_size() {
    let engine = engine();
    (0..50).for_each(|key| put(&engine, &[key], ts(1), Some(b""), 0));
    let view = engine.view().unwrap();
    let limits = FeedLimits { page_bytes: 3000, ..FeedLimits::default() };
    let mut export = VersionExport::new(Span::ALL.keys(), ts(0), ts(1), limits);
    let page = export.step(&RowReader { cipher: &ExpandingCipher, ..reader(&*view) }).unwrap();
    assert_eq!(page.len(), 3);
}
