//! Envelopes, wrapped keys, KEK URIs and the sidecar (docs/internals/formats/envelopes.md, wrapped-dek.md, sidecar.md).

use elastickv_crypto::fuzz::{compressed_value, raft_envelope, storage_envelope, wrapped_key};
use elastickv_kek::fuzz::{key_text, uri};
use elastickv_keyring::fuzz::{load_mark, sidecar};

use super::{COSTLY_BYTES, golden, target};
use crate::{FuzzTarget, MemoryLimit};

const ENVELOPES: &str = include_str!("../../../../docs/internals/formats/envelopes.md");
const WRAPPED: &str = include_str!("../../../../docs/internals/formats/wrapped-dek.md");
const SIDECAR_PAGE: &str = include_str!("../../../../docs/internals/formats/sidecar.md");
const ROW_HEADER: usize = 9;
/// Decryption needs an expanded key and buffers for the ciphertext and the plaintext.
const DECRYPTION_LIMIT: MemoryLimit = MemoryLimit { factor: 8, fixed: 8 << 10 };
const TEXT_LIMIT: MemoryLimit = MemoryLimit { factor: 8, fixed: 4096 };
/// The factor is high because a JSON field of only 8 bytes becomes a map entry, and map nodes may be half empty.
const JSON_LIMIT: MemoryLimit = MemoryLimit { factor: 16, fixed: 8 << 10 };

pub const STORAGE_ENVELOPE: FuzzTarget =
    target("storage-envelope", storage_envelope, encrypted_values, long_envelopes, DECRYPTION_LIMIT);
pub const RAFT_ENVELOPE: FuzzTarget =
    target("raft-envelope", raft_envelope, || golden(ENVELOPES), long_envelopes, DECRYPTION_LIMIT);
pub const COMPRESSED_VALUE: FuzzTarget = FuzzTarget {
    name: "compressed-value",
    decode: compressed_value,
    seeds: compressed,
    costly: costly_blocks,
    output: stated_size,
    memory: MemoryLimit { factor: 64, fixed: 8 << 10 },
};
pub const WRAPPED_KEY: FuzzTarget =
    target("wrapped-key", wrapped_key, || golden(WRAPPED), long_texts, DECRYPTION_LIMIT);
pub const KEK_URI: FuzzTarget = target("kek-uri", uri, uris, long_texts, TEXT_LIMIT);
pub const KEK_TEXT: FuzzTarget = target("kek-text", key_text, key_texts, long_texts, TEXT_LIMIT);
pub const SIDECAR: FuzzTarget = target("sidecar", sidecar, sidecars, costly_sidecars, JSON_LIMIT);
pub const LOAD_MARK: FuzzTarget =
    target("load-mark", load_mark, || golden(SIDECAR_PAGE), long_texts, TEXT_LIMIT);

/// Takes the example rows from the format page and removes their row headers, which leaves the envelopes.
fn encrypted_values() -> Vec<Vec<u8>> {
    let rows = golden(ENVELOPES).into_iter().filter(|row| row.len() > ROW_HEADER);
    rows.map(|mut row| row.split_off(ROW_HEADER)).collect()
}

/// Three raw Snappy blocks. The first block expands to 100 copies of one letter.
fn compressed() -> Vec<Vec<u8>> {
    vec![vec![100, 0, b'a', 0xfe, 1, 0, 0x8a, 1, 0], vec![3, 8, b'a', b'b', b'c'], vec![0]]
}

/// Returns the decompressed size that a block declares, or 0 if that size is impossible. The size must not exceed
/// `MAX_VALUE_BYTES`. Snappy expands three bytes to at most 64, so the size is also at most 22 times the block size.
fn stated_size(block: &[u8]) -> usize {
    let mut len = 0_usize;
    for (place, byte) in block.iter().enumerate().take(5) {
        len |= usize::from(byte & 0x7f) << (7 * place);
        if byte & 0x80 == 0 {
            let allowed = len <= 22 * block.len() && len <= elastickv_crypto::MAX_VALUE_BYTES;
            return if allowed { len } else { 0 };
        }
    }
    0
}

/// Blocks with the highest possible compression ratio. Some of them declare a size that is too large.
fn costly_blocks() -> Vec<Vec<u8>> {
    let block = |copies: usize, claimed: usize| {
        let claimed = [0, 7, 14].map(|shift| (claimed >> shift) as u8 | 0x80);
        let len = [&claimed[..], &[0]].concat();
        [len, vec![0, b'a'], [0xfe, 1, 0].repeat(copies)].concat()
    };
    let copies = COSTLY_BYTES / 3;
    let actual_size = 1 + 64 * copies;
    vec![
        block(copies, actual_size),
        block(copies, actual_size + 1),
        block(copies, 2 * actual_size),
        block(1, (1 << 21) - 1),
    ]
}

/// Long texts. Some consist of characters that an error message would have to escape.
fn long_texts() -> Vec<Vec<u8>> {
    let uri = |letter: &str| format!("file:/{}", letter.repeat(COSTLY_BYTES / letter.len())).into_bytes();
    let plain = [b'0', 0xff, 1].map(|byte| vec![byte; COSTLY_BYTES]);
    [["a", "\x7f", "\u{200b}"].map(uri), plain].concat()
}

/// Envelopes of key 1 with an invalid authentication tag.
fn long_envelopes() -> Vec<Vec<u8>> {
    [0, 1].map(|flags| [&[1, flags, 0, 0, 0, 1][..], &[7; COSTLY_BYTES]].concat()).into()
}

fn uris() -> Vec<Vec<u8>> {
    ["file:/etc/elastickv/kek", "env:ELASTICKV_KEK", "file:relative"].map(Vec::from).into()
}

fn key_texts() -> Vec<Vec<u8>> {
    let hex = "000102030405060708090a0b0c0d0e0f101112131415161718191a1b1c1d1e1f";
    [hex, "AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8="].map(|text| text.as_bytes().to_vec()).into()
}

/// The example document of the format page.
fn sidecars() -> Vec<Vec<u8>> {
    let shown = SIDECAR_PAGE.split("```json\n").nth(1).and_then(|rest| rest.split("```").next());
    shown.map(|document| document.as_bytes().to_vec()).into_iter().collect()
}

/// Compact documents that need much memory: some have very many groups and keys, and others have
/// many small unknown fields.
fn costly_sidecars() -> Vec<Vec<u8>> {
    let shown = String::from_utf8(sidecars().concat()).unwrap_or_default();
    let plain: String = shown.split_ascii_whitespace().collect();
    let with = |from: &str, to: &str| {
        let changed = plain.replacen(from, to, 1);
        assert_ne!(changed, plain, "{from} is in the document");
        with_checksum(&changed)
    };
    let groups = |count: usize| -> String { (1..=count).map(|group| format!(r#""{group}":1,"#)).collect() };
    let of_groups = |count| {
        let place = r#""raft_envelope_cutover_index":{"#;
        with_checksum(&replaced(&plain, place, "}", groups(count).trim_end_matches(',')))
    };
    let keys = |count: usize| {
        let entry = between(&plain, r#""305419896":"#, r#"},"2596069104""#).replacen("active", "retiring", 1);
        let more: String = (1..=count).map(|key| format!(r#""{key}":{entry}}},"#)).collect();
        with(r#""keys":{"#, &format!(r#""keys":{{{more}"#))
    };
    let small = |field: &str, count: usize| {
        let fields: String = (0..count).map(|name| format!(r#""{name:x}":{field},"#)).collect();
        format!(r#"{{"version":1,{}}}"#, fields.trim_end_matches(',')).into_bytes()
    };
    let letters = |letter: &str| letter.repeat(COSTLY_BYTES / letter.len());
    let name = letters("\x7f");
    let created = between(&plain, r#""created":""#, r#"""#);
    vec![
        of_groups(4097),
        of_groups(8192),
        keys(100),
        keys(129),
        small("0", 8000),
        small(r#"{"":0}"#, 5000),
        small("[]", 5000),
        format!(r#"{{"{name}":0,"{name}":0}}"#).into_bytes(),
        format!(r#"{{"version":1,"keys":{}"#, r#"{"a":"#.repeat(COSTLY_BYTES / 5)).into_bytes(),
        format!(r#"{{"version":{}}}"#, "[".repeat(COSTLY_BYTES) + &"]".repeat(COSTLY_BYTES)).into_bytes(),
        with(created, &letters("\x7f")),
        with(created, &letters("\u{200b}")),
        with("\"n1\"", &format!("\"{name}\"")),
        with("\"file\"", &format!("\"{}\"", letters("\\u0001"))),
        letters("[").into_bytes(),
    ]
}

fn between<'a>(text: &'a str, from: &str, to: &str) -> &'a str {
    text.split(from).nth(1).and_then(|rest| rest.split(to).next()).expect("the document contains the text")
}

fn replaced(text: &str, from: &str, to: &str, with: &str) -> String {
    let before = between(text, from, to);
    text.replacen(&format!("{from}{before}{to}"), &format!("{from}{with}{to}"), 1)
}

/// Replaces the checksum of a document with the correct value.
fn with_checksum(document: &str) -> Vec<u8> {
    let field = r#""crc32c":""#;
    let bare = replaced(document, field, r#"""#, "");
    let sum = format!("{:08x}", elastickv_crc::crc32c(bare.as_bytes()));
    replaced(document, field, r#"""#, &sum).into_bytes()
}
