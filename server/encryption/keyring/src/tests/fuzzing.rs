//! Arbitrary bytes are parsed or refused, without a panic.

use proptest::collection::vec;
use proptest::prelude::*;

use super::*;

/// Fragments of JSON that resemble a sidecar.
fn fragments() -> Vec<&'static str> {
    let syntax = r#"{ } [ ] : , " \u0000 0 -1 1e9 18446744073709551615 null true"#;
    let fields = r#""version":1 "keys":{ "1": "0": "active":{"storage":1,"raft":2}"#;
    let invalid = r#""local_epoch":65536 "load_token":"" "wrapped":"====" "created":"9999-99-99""#;
    [syntax, fields, invalid].into_iter().flat_map(str::split_whitespace).chain([" "]).collect()
}

proptest! {
    #![proptest_config(cases(2000, 200_000))]

    #[test]
    fn arbitrary_bytes_never_panic(bytes in vec(any::<u8>(), 0..200)) {
        fuzz::sidecar(&bytes);
        fuzz::load_mark(&bytes);
    }

    #[test]
    fn json_fragments_never_panic(words in vec(prop::sample::select(fragments()), 0..40)) {
        fuzz::sidecar(words.concat().as_bytes());
    }

    #[test]
    fn altered_load_marks_are_refused(token_raw in any::<u64>(), previous in any::<Option<u64>>(), reached in any::<Option<u16>>(), at in 0..LoadRecord::BYTES, by in any::<u8>()) {
        let mark = LoadMark::Starting { token: token(token_raw), previous: previous.map(token) };
        let mut bytes = LoadRecord { mark, reached: reached.map(LocalEpoch::new) }.encode();
        bytes[at] ^= by;
        fuzz::load_mark(&bytes);
        prop_assert_eq!(LoadRecord::decode(&bytes).is_ok(), by == 0, "a changed byte is noticed");
    }
}

proptest! {
    #![proptest_config(cases(200, 20_000))]

    #[test]
    fn altered_sidecars_never_panic(from in any::<prop::sample::Index>(), len in 0..80_usize, with in vec(any::<u8>(), 0..80), keep in any::<bool>()) {
        let mut bytes = encode(&table(token(1)).to_sidecar(settled(1))).unwrap();
        let from = from.index(bytes.len());
        let to = (from + len).min(bytes.len());
        let put: Vec<u8> = if keep { [&bytes[from..to], &bytes[from..to]].concat() } else { with };
        bytes.splice(from..to, put);
        fuzz::sidecar(&bytes);
    }
}

/// Deep nesting and large objects do not exhaust the stack or the memory.
#[test]
fn nesting_and_field_count_are_limited() {
    fuzz::sidecar("{\"a\":".repeat(100_000).as_bytes());
    let many: Vec<String> = (0..20_000).map(|name| format!("\"{name}\":0")).collect();
    fuzz::sidecar(format!("{{{}}}", many.join(",")).as_bytes());
}
