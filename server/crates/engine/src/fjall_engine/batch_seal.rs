//! The record that each batch adds to its own changes.
//!
//! fjall cannot detect that a whole batch is missing from its journal. Also, fjall's checksum does not cover the
//! sequence number of a batch. So each batch writes one extra row, the *seal*. (The name has nothing to do with
//! encryption.) The seal contains the number of the batch (1, 2, 3, …) and a lower bound for fjall's sequence number.
//! See docs/formats/state-store.md.

/// The keyspace of the seals. The name cannot conflict with other keyspaces, because `KeyspaceName` forbids `_`.
pub(super) const KEYSPACE: &str = "_batches";
pub(super) const KEY: &[u8] = b"last";
pub(super) const LENGTH: usize = 16;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct BatchSeal {
    pub(super) number: u64,
    /// A lower bound for fjall's sequence number of the batch. The real number can be slightly higher, because
    /// background work also consumes sequence numbers.
    pub(super) floor: u64,
}

impl BatchSeal {
    pub(super) fn encode(self) -> [u8; LENGTH] {
        (u128::from(self.number) << 64 | u128::from(self.floor)).to_be_bytes()
    }

    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let both = u128::from_be_bytes(bytes.try_into().ok()?);
        Some(Self { number: (both >> 64) as u64, floor: both as u64 })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_seal_has_the_documented_layout() {
        let seal = BatchSeal { number: 0x0102, floor: 0x0a0b };
        assert_eq!(seal.encode(), [0, 0, 0, 0, 0, 0, 1, 2, 0, 0, 0, 0, 0, 0, 0x0a, 0x0b]);
        assert_eq!(BatchSeal::decode(&seal.encode()), Some(seal));
        assert_eq!(BatchSeal::decode(&seal.encode()[1..]), None);
    }
}
