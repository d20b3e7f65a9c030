//! The bytes match the examples in `docs/internals/formats/envelopes.md` and `docs/internals/formats/wrapped-dek.md`.

use super::*;

const ENVELOPES: &str = include_str!("../../../../../docs/internals/formats/envelopes.md");
const WRAPPED: &str = include_str!("../../../../../docs/internals/formats/wrapped-dek.md");

/// The bytes in the table row with this name.
fn documented_bytes(page: &str, name: &str) -> Vec<u8> {
    let row = page.lines().find_map(|line| line.strip_prefix(&format!("| {name} | `")));
    let digits = row.unwrap_or_else(|| panic!("no row called {name}")).trim_end_matches("` |");
    hex::decode(digits).unwrap_or_else(|error| panic!("{name}: {error}"))
}

fn documented_material(id: u32, purpose: Purpose) -> KeyMaterial {
    KeyMaterial::generate(key_id(id), purpose, |bytes| {
        bytes.copy_from_slice(&documented_bytes(ENVELOPES, "key"))
    })
}

fn documented_test_key<U: Usage>(id: u32) -> TestKey<U> {
    TestKey::of(documented_material(id, U::PURPOSE), 7, 0xa1b2_c3d4)
}

fn check_row(name: &str, value: &[u8], skipped: u64) {
    let (key, row_key) =
        (documented_test_key::<Storage>(0x0102_0304), documented_bytes(ENVELOPES, "row key"));
    let row = documented_bytes(ENVELOPES, name);
    let (header, envelope) = row.split_first_chunk::<ROW_HEADER_BYTES>().unwrap();
    let context = RowContext { header, row_key: &row_key };
    key.nonces.skip_to(1 + skipped);
    let mut encrypted = BytesMut::from(&header[..]);
    key.dek.encrypt(key.nonces.next().unwrap(), context, value, &mut encrypted).unwrap();
    assert_eq!(hex::encode(&encrypted), hex::encode(&row), "{name}");
    let mut decrypted = BytesMut::new();
    key.dek.decrypt(context, envelope, &mut decrypted).unwrap();
    assert_eq!(decrypted, value, "{name}");
}

#[test]
fn rows_match_the_documented_bytes() {
    check_row("encrypted row", b"value", 0);
    check_row("encrypted row, empty value", b"", 1);
    check_row("encrypted tombstone", b"", 2);
    check_row("encrypted row, compressed", &[b'a'; 100], 3);
}

#[test]
fn entries_match_the_documented_bytes() {
    let key = documented_test_key::<Raft>(0x0a0b_0c0d);
    let context = EntryContext { group: GroupId::from_u64(2).unwrap() };
    let mut encrypted = BytesMut::new();
    let write = |out: &mut BytesMut| out.extend_from_slice(b"command");
    key.dek.encrypt(key.nonces.next().unwrap(), context, &mut encrypted, write).unwrap();
    assert_eq!(hex::encode(&encrypted), hex::encode(documented_bytes(ENVELOPES, "encrypted entry")));
    let mut decrypted = BytesMut::new();
    key.dek.decrypt(context, &encrypted, &mut decrypted).unwrap();
    assert_eq!(decrypted, &b"command"[..]);
}

#[test]
fn wrapped_keys_and_commitments_match_the_documented_bytes() {
    let kek = documented_bytes(WRAPPED, "wrapping key");
    let kek = WrappingKey::load(|bytes| <[u8; 32]>::try_from(kek).map(|kek| *bytes = kek)).unwrap();
    let cluster = ClusterId::from_slice(&documented_bytes(WRAPPED, "cluster id")).unwrap();
    let key = documented_material(0x0102_0304, Purpose::Storage);
    let context = key.context(cluster);
    assert_eq!(hex::encode(context.aad()), hex::encode(documented_bytes(WRAPPED, "additional data")));
    let wrapped = kek.wrap(cluster, &key, |nonce| nonce.copy_from_slice(&documented_bytes(WRAPPED, "nonce")));
    assert_eq!(hex::encode(wrapped.as_bytes()), hex::encode(documented_bytes(WRAPPED, "wrapped")));
    let stored = WrappedKey::new(documented_bytes(WRAPPED, "wrapped").into()).unwrap();
    let commitment = kek.unwrap(context, &stored).unwrap().commitment();
    assert_eq!(hex::encode(commitment.as_bytes()), hex::encode(documented_bytes(WRAPPED, "commitment")));
    assert_eq!(hex::encode(kek.fingerprint()), hex::encode(documented_bytes(WRAPPED, "fingerprint")));
}
