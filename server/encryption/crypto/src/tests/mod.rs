//! Tests of the public interface.

mod allocations;
mod fuzzing;
mod golden;
mod nonces;
mod round_trip;
mod tamper;
mod vectors;

use bytes::BytesMut;
use elastickv_types::{ClusterId, FullNodeId, GroupId, KeyId, LocalEpoch, Purpose, WrappedKey};

use crate::*;

pub(crate) fn key_id(raw: u32) -> KeyId {
    KeyId::from_u32(raw).unwrap()
}

pub(crate) fn material(id: u32, purpose: Purpose) -> KeyMaterial {
    KeyMaterial::generate(key_id(id), purpose, |bytes| bytes.fill(id as u8 | 1))
}

pub(crate) fn wrapping_key(byte: u8) -> WrappingKey {
    let loaded = WrappingKey::load(|bytes| {
        bytes.fill(byte);
        Ok::<(), ()>(())
    });
    loaded.unwrap()
}

/// Returns incompressible bytes, which are the same in every run.
pub(crate) fn random(len: usize) -> Vec<u8> {
    let mut state = 1_u64;
    let next = || {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (state >> 40) as u8
    };
    std::iter::repeat_with(next).take(len).collect()
}

/// A key with its nonce source.
pub(crate) struct TestKey<U: Usage> {
    pub dek: Dek<U>,
    pub nonces: NonceSource<U>,
}

impl<U: Usage> TestKey<U> {
    pub fn new(id: u32) -> Self {
        Self::of(material(id, U::PURPOSE), 7, 0x0102_0304)
    }

    pub fn of(material: KeyMaterial, epoch: u16, salt: u32) -> Self {
        let dek = Dek::new(material).unwrap();
        let node = FullNodeId::of_name("n1").short();
        let nonces = NonceSource::new(&dek, node, LocalEpoch::new(epoch), NonceSalt::new(salt));
        Self { dek, nonces }
    }
}

pub(crate) const HEADER: [u8; ROW_HEADER_BYTES] = [2, 0, 0, 0, 0, 0, 0, 0, 0];
pub(crate) const ROW: RowContext<'static> =
    RowContext { header: &HEADER, row_key: b"k\0\x01\xff\xff\xff\xff\xff\xff\xff\xfe" };
pub(crate) const ENTRY: EntryContext = EntryContext { group: GroupId::CONTROL };

impl TestKey<Storage> {
    pub fn encrypted(&self, value: &[u8]) -> BytesMut {
        let mut out = BytesMut::new();
        self.dek.encrypt(self.nonces.next().unwrap(), ROW, value, &mut out).unwrap();
        out
    }
}

impl TestKey<Raft> {
    pub fn encrypted(&self, command: &[u8]) -> BytesMut {
        let mut out = BytesMut::new();
        let write = |out: &mut BytesMut| out.extend_from_slice(command);
        self.dek.encrypt(self.nonces.next().unwrap(), ENTRY, &mut out, write).unwrap();
        out
    }
}
