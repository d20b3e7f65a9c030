//! Attribute values. Most come from a few choices, so that conditions often hold.

use serde_json::{Value as Json, json};

use super::Random;

pub const TYPES: [&str; 10] = ["S", "N", "B", "BOOL", "NULL", "SS", "NS", "BS", "L", "M"];
pub const KEY_TYPES: [&str; 3] = ["S", "N", "B"];

/// The attributes that are not keys, each with its usual type.
pub const ATTRIBUTES: [(&str, &str); 13] = [
    ("s", "S"),
    ("n", "N"),
    ("b", "B"),
    ("t", "BOOL"),
    ("z", "NULL"),
    ("ss", "SS"),
    ("ns", "NS"),
    ("bs", "BS"),
    ("l", "L"),
    ("m", "M"),
    ("name", "S"),
    ("m.n", "N"),
    ("é 1", "S"),
];

/// The last two are ordered differently in UTF-8 and in UTF-16.
const STRINGS: [&str; 8] = ["a", "ab", "b", "B", "a\0", "é\"\\", "\u{ff5e}", "\u{1f600}"];
const NUMBERS: [&str; 8] = ["1", "2", "-1", "0", "10", "1.5", "-0.25", "-10"];
const BINARIES: [&str; 8] = ["AQ==", "AQI=", "/w==", "AA==", "//8=", "AQA=", "gA==", "YWI="];
pub const UNUSUAL_NUMBERS: &str = "1.0 01 +2 1e1 1E+1 15e-1 -0 0.000 0e9 .5 5. -.250 0.1 1e-7 1e21 123456789.987654321 \
    9007199254740993 1e-130 -1e-130 1e125 9.9999999999999999999999999999999999999E+125 \
    -9.9999999999999999999999999999999999999E+125 99999999999999999999999999999999999999 \
    0.12345678901234567890123456789012345678 1000000000000000000000000000000000000000000";

fn choices(kind: &str) -> &'static [&'static str] {
    match kind {
        "S" | "SS" => &STRINGS,
        "N" | "NS" => &NUMBERS,
        _ => &BINARIES,
    }
}

/// One of the first `count` values of a key type. Sometimes a value at the limits of the type.
pub fn key(random: &Random, kind: &str, count: usize) -> Json {
    match kind {
        "N" if random.percent(4) => json!({"N": random.word(UNUSUAL_NUMBERS)}),
        "S" if random.range(1..=400) == 1 => json!({"S": "k".repeat(1024)}),
        _ => json!({kind: random.pick(&choices(kind)[..count])}),
    }
}

pub fn any(random: &Random) -> Json {
    of_type(random, random.pick(&TYPES))
}

/// Usually a value of this type.
pub fn mostly(random: &Random, kind: &str) -> Json {
    if random.percent(94) { of_type(random, kind) } else { any(random) }
}

pub fn of_type(random: &Random, kind: &str) -> Json {
    let content = match kind {
        "S" | "B" if random.percent(4) => json!(""),
        // Capacity is counted in units of 1 KB and 4 KB.
        "S" if random.percent(4) => json!("a".repeat(random.pick(&[1024, 4096]) - random.range(0..=120))),
        "N" if random.percent(15) => json!(random.word(UNUSUAL_NUMBERS)),
        "S" | "N" | "B" => json!(random.pick(&choices(kind)[..random.pick(&[3, 8])])),
        "BOOL" => json!(random.percent(50)),
        "NULL" => json!(true),
        "SS" | "BS" if random.percent(4) => json!([""]),
        "NS" if random.percent(10) => json!([random.word(UNUSUAL_NUMBERS)]),
        "SS" | "NS" | "BS" => json!(random.sample(&choices(kind)[..random.pick(&[3, 8])], 1..=3)),
        "L" => {
            ["N", "S", "M", "SS"].iter().take(random.range(0..=4)).map(|kind| nested(random, kind)).collect()
        }
        _ => {
            let members =
                random.sample(&[("n", "N"), ("s", "S"), ("ns", "NS"), ("l", "L"), ("m", "M")], 0..=5);
            members.into_iter().map(|(name, kind)| (name, nested(random, kind))).collect()
        }
    };
    json!({kind: content})
}

fn nested(random: &Random, kind: &str) -> Json {
    match kind {
        "M" if random.percent(85) => json!({"M": {"n": of_type(random, "N")}}),
        "L" if random.percent(85) => json!({"L": [of_type(random, "N")]}),
        _ => mostly(random, kind),
    }
}

/// A string inside `depth` lists or maps.
pub fn deep(random: &Random, depth: usize) -> Json {
    let wrap =
        |inner: Json, _| if random.percent(50) { json!({"L": [inner]}) } else { json!({"M": {"m": inner}}) };
    (0..depth).fold(json!({"S": "a"}), wrap)
}

/// Two values of a key type, the smaller one first.
pub fn bounds(random: &Random, kind: &str) -> [Json; 2] {
    let ascending = match kind {
        "S" => ["B", "a", "ab", "b", "\u{1f600}"],
        "N" => ["-10", "-0.25", "1", "2", "1e20"],
        _ => ["AA==", "AQ==", "AQI=", "gA==", "//8="],
    };
    let low = random.range(0..=3);
    [low, random.range(low..=4)].map(|position| json!({kind: ascending[position]}))
}
