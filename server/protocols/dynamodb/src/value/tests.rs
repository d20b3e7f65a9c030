use proptest::prelude::*;
use serde_json::{Value as Json, json};

use super::*;
use crate::error::Result;

fn number(text: &str) -> Number {
    Number::parse(text).unwrap()
}

/// The number, or the first words of the error.
fn outcome(result: Result<Number>) -> String {
    result.map_or_else(|error| error.message.chars().take(16).collect(), |number| number.to_string())
}

fn item_with_every_type() -> Json {
    json!({
        "a": {"S": "é"}, "b": {"N": "-1.5"}, "c": {"B": "/w=="}, "d": {"SS": ["x", "y"]},
        "e": {"NS": ["0", "200"]}, "f": {"BS": [""]},
        "g": {"L": [{"NULL": true}, {"BOOL": false}, {"M": {"h": {"BOOL": true}}}]},
    })
}

#[test]
fn numbers_are_normalized_or_refused() {
    let invalid = "The parameter ca";
    let too_precise = "Attempting to st";
    let cases = [
        ("+0012.3400", "12.34"),
        ("-.5E-2", "-0.005"),
        ("5.e+3", "5000"),
        ("-0.0", "0"),
        (&"9".repeat(38), &"9".repeat(38)),
        (&"1".repeat(39), too_precise),
        (&"1".repeat(100_000), too_precise),
        ("9.9e125", &format!("99{}", "0".repeat(124))),
        ("1e-130", &format!("0.{}1", "0".repeat(129))),
        ("10e125", "Number overflow."),
        ("10e9223372036854775807", "Number overflow."),
        ("0.9e-130", "Number underflow"),
        ("0.1e-9223372036854775808", "Number underflow"),
    ];
    let malformed = ["", ".", "1e", "e1", "+-1", "1.2.3", " 1", "NaN"].map(|text| (text, invalid));
    for (text, expected) in cases.into_iter().chain(malformed) {
        assert_eq!(outcome(Number::parse(text)), expected, "{text}");
    }
}

#[test]
fn sums_are_exact_or_refused() {
    let nines = "9".repeat(38);
    let cases = [
        ("0.1", "0.2", "0.3"),
        ("1e100", "-1e100", "0"),
        ("1e38", "-1", &nines),
        ("1.8e38", &format!("-{nines}"), &format!("8{}1", "0".repeat(36))),
        ("0", "1e-40", &format!("0.{}1", "0".repeat(39))),
        ("1e38", "1", "Attempting to st"),
        ("1e125", "1e-130", "Attempting to st"),
        ("9e125", "1e125", "Number overflow."),
        ("1.1e-130", "-1e-130", "Number underflow"),
    ];
    for (left, right, expected) in cases {
        assert_eq!(outcome(number(left).add(&number(right))), expected, "{left} + {right}");
    }
}

#[test]
fn stored_forms_match_the_examples() {
    let item = item_from_json(&item_with_every_type()).unwrap();
    let expected = "01 07  0161 0302c3a9  0162 04ff030f  0163 0501ff  0164 060201780179  0165 0702800400840402 \
                    0166 080100  0167 0903 00 01 0a01016802";
    let bytes = encode_item(&item);
    assert_eq!(hex::encode(&bytes), expected.replace(' ', ""));
    assert_eq!(item_to_json(&decode_item(&bytes).unwrap()), item_with_every_type());
    assert_eq!(item_size(&item), 33);

    let key = |text| hex::encode(number(text).ordered_bytes());
    assert_eq!(key("1"), "02820785ee10d5da46d900f436a000000000");
    assert_eq!(key("0"), "010000000000000000000000000000000000");
    assert_eq!(key("-1"), "007df87a11ef2a25b926ff0bc95fffffffff");
}

#[test]
fn damaged_rows_are_refused() {
    let bytes = encode_item(&item_from_json(&item_with_every_type()).unwrap());
    assert!((0..bytes.len()).all(|length| decode_item(&bytes[..length]).is_none()));
    let deep = [&[1, 1, 0][..], &[9, 1].repeat(1_000_000), &[0]].concat();
    let huge_count = [&[1, 1, 0, 9][..], &[0xff; 8], &[1]].concat();
    for damaged in [deep, huge_count, [&bytes[..], &[0]].concat(), vec![2, 0]] {
        assert!(decode_item(&damaged).is_none());
    }
}

#[test]
fn invalid_values_are_refused() {
    let nested = |depth| (1..depth).fold(json!({"S": ""}), |inner, _| json!({"L": [inner]}));
    assert_eq!(AttributeValue::from_json(&nested(MAX_DEPTH)).unwrap().depth(), MAX_DEPTH);
    let cases = [
        (nested(MAX_DEPTH + 1), "Nesting Levels"),
        (json!({"S": null, "X": 1}), "is empty"),
        (json!({"S": "", "N": "1"}), "more than one"),
        (json!({"NS": ["1", "1.0"]}), "duplicates"),
        (json!({"SS": []}), "may not be empty"),
        (json!({"NULL": false}), "value of true"),
        (json!({"B": "abc"}), "multiple of 4"),
    ];
    for (json, expected) in cases {
        assert!(AttributeValue::from_json(&json).unwrap_err().message.contains(expected), "{json}");
    }
}

proptest! {
    #[test]
    fn order_and_arithmetic_agree_with_integers(
        (left, right) in (any::<i32>(), prop_oneof![-2..2, any::<i32>()]),
        (left_shift, right_shift) in (0..20_u32, 0..20_u32),
        exponent in -130..90,
    ) {
        let left = i128::from(left) * 10_i128.pow(left_shift);
        let right = i128::from(right) * 10_i128.pow(right_shift);
        let scaled = |integer: i128| number(&format!("{integer}e{exponent}"));
        let key = |integer| ordered_bytes(&AttributeValue::N(scaled(integer))).unwrap().into_owned();
        prop_assert_eq!(key(left).cmp(&key(right)), left.cmp(&right));
        prop_assert_eq!(scaled(left).add(&scaled(right)).unwrap(), scaled(left + right));
        prop_assert_eq!(scaled(left).subtract(&scaled(right)).unwrap(), scaled(left - right));
        prop_assert_eq!(number(&scaled(left).to_string()), scaled(left));
    }
}
