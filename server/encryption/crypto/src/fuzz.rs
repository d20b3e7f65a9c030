//! Fuzz targets: decrypting arbitrary bytes must never panic.

use bytes::{Bytes, BytesMut};
use elastickv_types::{ClusterId, FullNodeId, GroupId, KeyId, LocalEpoch, Purpose, WrappedKey};

use crate::{
    CryptoError, Dek, EntryContext, EnvelopeHeader, KeyMaterial, MAX_VALUE_BYTES, NonceSalt, NonceSource,
    RowContext, Storage, Usage, WrapContext, WrappingKey,
};

const ROW: RowContext<'static> = RowContext { header: &[2, 0, 0, 0, 0, 0, 0, 0, 0], row_key: b"k" };

/// Decrypts `data` as the value of a row. The key id comes from the header in `data`.
pub fn storage_envelope(data: &[u8]) {
    envelope::<Storage>(data, |dek, out| dek.decrypt(ROW, data, out));
}

/// Decrypts `data` as a log entry. The key id comes from the header in `data`.
pub fn raft_envelope(data: &[u8]) {
    let entry = EntryContext { group: GroupId::CONTROL };
    envelope::<crate::Raft>(data, |dek, out| dek.decrypt(entry, data, out));
}

fn envelope<U: Usage>(data: &[u8], decrypt: impl Fn(&Dek<U>, &mut BytesMut) -> Result<(), CryptoError>) {
    let parsed = EnvelopeHeader::<U>::parse(data);
    let dek = dek::<U>(parsed.as_ref().map_or(KeyId::from_u32(1), |header| Some(header.key())));
    let mut out = BytesMut::new();
    assert_eq!(parsed.err(), decrypt(&dek, &mut out).err().filter(|error| !is_about_content(*error)));
    assert!(out.capacity() <= 2 * data.len(), "{} bytes allocated for {}", out.capacity(), data.len());
}

fn is_about_content(error: CryptoError) -> bool {
    matches!(error, CryptoError::Integrity { .. } | CryptoError::Decompression { .. })
}

/// Encrypts `data` as if it were a compressed value, and decrypts the result.
pub fn compressed_value(data: &[u8]) {
    let dek = dek::<Storage>(KeyId::from_u32(1));
    let node = FullNodeId::of_name("n1").short();
    let nonces = NonceSource::new(&dek, node, LocalEpoch::ZERO, NonceSalt::new(0));
    let mut encrypted = BytesMut::new();
    let nonce = nonces.next().expect("the first nonce");
    let flagged = dek.encrypt_frame(nonce, ROW, &mut encrypted, |out| {
        out.extend_from_slice(data);
        1
    });
    flagged.expect("fuzz inputs are short enough");
    let mut out = BytesMut::new();
    match dek.decrypt(ROW, &encrypted, &mut out) {
        Ok(()) => assert!(out.len() <= MAX_VALUE_BYTES),
        Err(CryptoError::Decompression { .. }) => assert!(out.is_empty()),
        Err(error) => panic!("refused for another reason: {error}"),
    }
    let limit = MAX_VALUE_BYTES.min(22 * data.len()).max(encrypted.len());
    assert!(out.capacity() <= 2 * limit, "{} bytes allocated for {}", out.capacity(), data.len());
}

/// Unwraps `data` as a wrapped key.
pub fn wrapped_key(data: &[u8]) {
    let Some(wrapped) = WrappedKey::new(Bytes::copy_from_slice(data)) else { return };
    let key = WrappingKey::load(|bytes| {
        bytes.fill(1);
        Ok::<(), ()>(())
    });
    let Some(id) = KeyId::from_u32(1) else { return };
    let context = WrapContext { cluster: ClusterId::from_bytes([2; 16]), key: id, purpose: Purpose::Raft };
    let decrypted = key.map(|key| key.unwrap(context, &wrapped).is_ok());
    assert_eq!(decrypted, Ok(false), "{} arbitrary bytes were unwrapped as a key", data.len());
}

fn dek<U: Usage>(id: Option<KeyId>) -> Dek<U> {
    let id = id.expect("the key id is not zero");
    Dek::new(KeyMaterial::generate(id, U::PURPOSE, |bytes| bytes.fill(1))).expect("the purpose matches")
}
