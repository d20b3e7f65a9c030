//! The encoded bytes match the examples in `docs/internals/formats/scan-token.md` and `docs/internals/formats/row.md`.

use elastickv_engine::Direction;

use super::support::{request, ts};
use crate::gc::GcCursor;
use crate::{RowHeader, RowKey, RowState, ScanToken, Watermark};

const TOKENS: &str = include_str!("../../../../../docs/internals/formats/scan-token.md");
const ROWS: &str = include_str!("../../../../../docs/internals/formats/row.md");

fn documented_bytes(page: &str, name: &str) -> Vec<u8> {
    let row = page.lines().find_map(|line| line.strip_prefix(&format!("| {name} | `")));
    let digits = row.unwrap_or_else(|| panic!("no row called {name}")).trim_end_matches("` |");
    hex::decode(digits).unwrap_or_else(|error| panic!("{name}: {error}"))
}

fn assert_documented(page: &str, name: &str, bytes: &[u8]) {
    assert_eq!(hex::encode(bytes), hex::encode(documented_bytes(page, name)), "{name}");
}

#[test]
fn tokens_match_the_documented_bytes() {
    for (name, direction, position) in [
        ("token, forward at `b`", Direction::Forward, "b"),
        ("token, backward at `b\\0`", Direction::Backward, "b\0"),
    ] {
        let token =
            ScanToken::new(&request("a", "m\0", ts(0x0102_0304_0506_0708), direction), position.into());
        assert_documented(TOKENS, name, &token.encode());
        assert_eq!(ScanToken::decode(&token.encode()).unwrap(), token);
    }
}

#[test]
fn cursors_match_the_documented_bytes() {
    let watermark = Watermark::unchecked(ts(0x0102_0304_0506_0708));
    let beginning = GcCursor::start(watermark);
    assert_documented(TOKENS, "cursor, beginning", &beginning.encode());
    assert_eq!(GcCursor::decode(&beginning.encode(), watermark).unwrap(), beginning);
    let cursor = GcCursor::decode(&documented_bytes(TOKENS, "cursor"), watermark).unwrap();
    assert_eq!(cursor, GcCursor::at(watermark, RowKey::encode(b"a\0b", ts(1))));
    assert_documented(TOKENS, "cursor", &cursor.encode());
}

#[test]
fn rows_match_the_documented_bytes() {
    let key = RowKey::encode(b"a\0b", ts(0x0102_0304_0506_0708));
    assert_documented(ROWS, "key `a\\0b` at 0x0102030405060708", &key);
    let header = |tombstone, state, expire_at| RowHeader { tombstone, state, expire_at };
    let clear = header(false, RowState::Clear, 0x0102).join(b"v");
    assert_documented(ROWS, "clear value `v`, expiring at 0x0102", &clear);
    assert_documented(ROWS, "encrypted tombstone header", &header(true, RowState::Encrypted, 0).encode());
}
