//! Tests which keys a delete-range request finds.

use bytes::Bytes;
use elastickv_engine::{Direction, Engine};
use elastickv_types::Timestamp;
use proptest::prelude::*;

use super::support::*;
use crate::*;

/// A cipher that cannot decrypt anything because its key is missing.
#[derive(Debug)]
struct KeylessCipher;

impl RowCipher for KeylessCipher {
    fn encrypt_into(&self, _row_key: &[u8], _draft: RowDraft<'_>, _out: &mut bytes::BytesMut) -> Result<()> {
        Err(RowError::Encrypted)
    }

    fn decrypt(&self, _row_key: &[u8], _value: Bytes) -> Result<DecryptedRow> {
        Err(RowError::Encrypted)
    }
}

fn deletable(engine: &dyn Engine, start: &[u8], end: &[u8], limit: DeleteRangeLimit) -> Vec<Vec<u8>> {
    let view = engine.view().unwrap();
    let rows = RowReader { cipher: &KeylessCipher, oldest: Timestamp::MAX, ..reader(&*view) };
    let (mut from, mut keys) = (Some(Bytes::copy_from_slice(start)), Vec::new());
    while let Some(start) = from {
        let page = rows.deletable_keys(&start, end, limit).unwrap();
        let bytes: usize = page.keys.iter().map(Bytes::len).sum();
        assert!(page.keys.len() <= limit.keys.get() && (page.keys.len() <= 1 || bytes <= limit.bytes));
        keys.extend(page.keys.iter().map(|key| key.to_vec()));
        from = page.next;
    }
    keys
}

#[test]
fn unreadable_rows_can_be_deleted() {
    let engine = engine();
    put(&engine, b"readable", ts(1), Some(b"value"), 0);
    put(&engine, b"gone", ts(1), None, 0);
    put_raw(&engine, RowKey::encode(b"reserved", ts(1)), Bytes::from_static(b"\xff12345678"));
    put_raw(&engine, RowKey::encode(b"short", ts(1)), Bytes::new());
    let limit = DeleteRangeLimit { keys: count(2), bytes: 100, visited: 100 };
    assert_eq!(deletable(&engine, b"", b"", limit), [&b"readable"[..], b"reserved", b"short"]);
}

proptest! {
    /// No value expires in this test, so the keys to delete are exactly the visible ones.
    #[test]
    fn delete_range_finds_all_visible_keys(
        writes in prop::collection::vec((short_key(), any::<bool>()), 0..80),
        start in short_key(), end in short_key(), keys in 1usize..4, bytes in 0usize..6, visited in 0usize..20,
    ) {
        let engine = engine();
        for ((key, exists), at) in writes.iter().zip(1..) {
            put(&engine, key, ts(at), exists.then_some(&b"value"[..]), 0);
        }
        let found = deletable(&engine, &start, &end, DeleteRangeLimit { keys: count(keys), bytes, visited });
        let view = engine.view().unwrap();
        let all = request("", "", Timestamp::MAX, Direction::Forward);
        let request = ScanRequest { start: start.into(), end: end.into(), keys_only: true, ..all };
        let seen = reader(&*view).scan(&request, None, UNLIMITED).unwrap().pairs;
        prop_assert_eq!(found, seen.iter().map(|pair| pair.key.to_vec()).collect::<Vec<_>>());
    }
}
