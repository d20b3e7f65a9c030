//! Tests forged and damaged tokens and cursors.

use bytes::Bytes;
use elastickv_engine::{Direction, Engine};

use super::support::*;
use crate::gc::GcCursor;
use crate::{PageLimit, RowError, RowKey, ScanRequest, ScanToken, Watermark};

/// Scans the keys a, b, c and d, and returns the token after the first page.
fn token(request: &ScanRequest) -> ScanToken {
    let engine = engine();
    for key in [b"a", b"b", b"c", b"d"] {
        put(&engine, key, ts(1), Some(b""), 0);
    }
    let limit = PageLimit { pairs: count(1), ..UNLIMITED };
    reader(&*engine.view().unwrap()).scan(request, None, limit).unwrap().next.unwrap()
}

#[test]
fn a_token_is_refused_for_another_request() {
    let original = request("a", "d", ts(5), Direction::Forward);
    let token = token(&original);
    assert_eq!(token.at(), ts(5));
    assert!(token.resume(&original).is_ok());
    assert!(token.resume(&ScanRequest { keys_only: true, ..original }).is_ok());
    let others = [
        (request("a", "d", ts(6), Direction::Forward), "timestamp"),
        (request("a", "d", ts(5), Direction::Backward), "direction"),
        (request("a", "c", ts(5), Direction::Forward), "range"),
        (request("", "d", ts(5), Direction::Forward), "range"),
        (request("ad", "", ts(5), Direction::Forward), "range"),
    ];
    for (other, what) in others {
        let refused = token.resume(&other).unwrap_err();
        assert!(matches!(refused, RowError::ForeignToken { differs } if differs == what), "{refused}");
    }
}

#[test]
fn a_token_with_a_position_outside_the_range_is_refused() {
    for direction in [Direction::Forward, Direction::Backward] {
        let original = request("b", "d", ts(5), direction);
        for (position, inside) in [("a", false), ("b", true), ("c", true), ("d", false), ("e", false)] {
            let forged = ScanToken::new(&original, Bytes::from_static(position.as_bytes()));
            assert_eq!(forged.resume(&original).is_ok(), inside, "{position} {direction:?}");
        }
    }
    let all = request("", "", ts(5), Direction::Backward);
    let before_everything = ScanToken::new(&all, Bytes::new());
    assert!(matches!(before_everything.resume(&all), Err(RowError::MalformedToken { .. })));
}

/// Returns damaged copies of `whole`: each truncation, each single-bit change, and a copy with one more byte.
fn changed(whole: &[u8]) -> Vec<Vec<u8>> {
    let cut = (0..whole.len()).map(|len| whole[..len].to_vec());
    let flipped = (0..whole.len() * 8).map(|bit| {
        let mut bytes = whole.to_vec();
        bytes[bit / 8] ^= 1 << (bit % 8);
        bytes
    });
    cut.chain(flipped).chain([[whole, &[0]].concat()]).collect()
}

/// Recomputes the checksum, as an attacker would do.
fn with_valid_checksum(bytes: Vec<u8>) -> Vec<u8> {
    let body = &bytes[..bytes.len().saturating_sub(4)];
    [body, &elastickv_crc::crc32c(body).to_be_bytes()].concat()
}

#[test]
fn an_altered_token_is_refused() {
    let whole = token(&request("a", "d", ts(5), Direction::Backward)).encode();
    for bytes in changed(&whole) {
        let refused = ScanToken::decode(&bytes).unwrap_err();
        assert!(matches!(refused, RowError::MalformedToken { .. }));
    }
    for bytes in changed(&whole).into_iter().map(with_valid_checksum) {
        if let Ok(token) = ScanToken::decode(&bytes) {
            assert_eq!(token.encode(), bytes);
        }
    }
}

#[test]
fn an_altered_cursor_is_refused() {
    let allowed = Watermark::unchecked(ts(7));
    let whole = GcCursor::at(allowed, RowKey::encode(b"key", ts(3))).encode();
    for bytes in changed(&whole) {
        let refused = GcCursor::decode(&bytes, allowed).unwrap_err();
        assert!(matches!(refused, RowError::MalformedCursor { .. }));
    }
    for bytes in changed(&whole).into_iter().map(with_valid_checksum) {
        if let Ok(cursor) = GcCursor::decode(&bytes, allowed) {
            assert_eq!(cursor.encode(), bytes);
        }
    }
}

#[test]
fn a_cursor_above_the_watermark_is_refused() {
    let whole = GcCursor::round(ts(7)).encode();
    let refused = GcCursor::decode(&whole, Watermark::unchecked(ts(6))).unwrap_err();
    let expected = (ts(7), ts(6));
    assert!(matches!(refused, RowError::CursorAhead { cursor, oldest } if (cursor, oldest) == expected));
    assert_eq!(GcCursor::decode(&whole, Watermark::unchecked(ts(8))).unwrap().watermark().get(), ts(7));
}

#[test]
fn debug_output_contains_no_user_data() {
    let original = request("secret", "secreu", ts(5), Direction::Forward);
    let token = ScanToken::new(&original, "secret".into());
    let cursor = GcCursor::at(Watermark::unchecked(ts(7)), RowKey::encode(b"secret", ts(3)));
    for text in [format!("{original:?}"), format!("{token:?}"), format!("{cursor:?}")] {
        assert!(!text.contains("secre") && !text.contains("115"), "{text}");
    }
}
