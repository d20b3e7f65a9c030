//! Ranges of keys.

use elastickv_proto::v1;

/// Keys from `start` (inclusive) to `end` (exclusive). An empty end means no limit. The default range has all keys.
#[derive(Clone, PartialEq, Eq, Default, derive_more::Debug)]
// Keys may be secret.
#[debug("KeyRange({} to {} bytes)", start.len(), end.len())]
pub struct KeyRange {
    pub start: Vec<u8>,
    pub end: Vec<u8>,
}

impl KeyRange {
    /// The keys that begin with the prefix.
    pub fn prefix(prefix: impl AsRef<[u8]>) -> Self {
        Self { start: prefix.as_ref().to_vec(), end: after_prefix(prefix.as_ref()) }
    }

    /// Only this key.
    pub fn key(key: impl AsRef<[u8]>) -> Self {
        Self { start: key.as_ref().to_vec(), end: [key.as_ref(), &[0]].concat() }
    }

    /// The part of the range after a key, to continue a scan.
    pub fn after(self, key: impl AsRef<[u8]>) -> Self {
        Self { start: Self::key(key).end.max(self.start), ..self }
    }

    pub fn contains(&self, key: &[u8]) -> bool {
        *key >= *self.start && (self.end.is_empty() || *key < *self.end)
    }
}

impl From<KeyRange> for v1::KeyRange {
    fn from(range: KeyRange) -> Self {
        v1::KeyRange { start: range.start.into(), end: range.end.into() }
    }
}

/// The first key after all keys with this prefix. Empty if there is none.
fn after_prefix(prefix: &[u8]) -> Vec<u8> {
    let mut end = prefix.to_vec();
    while let Some(last) = end.pop() {
        if let Some(next) = last.checked_add(1) {
            end.push(next);
            break;
        }
    }
    end
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_prefix_range_ends_at_the_incremented_prefix() {
        assert_eq!(after_prefix(b"user/"), b"user0");
        assert_eq!(after_prefix(b"a\xff"), b"b");
        assert_eq!(after_prefix(b"\xff\xff"), b"");
        assert_eq!(after_prefix(b""), b"");
    }

    proptest! {
        #[test]
        fn a_prefix_range_contains_exactly_its_keys(
            prefix in prop::collection::vec(prop_oneof![Just(0xffu8), any::<u8>()], 0..4),
            key in prop::collection::vec(prop_oneof![Just(0xffu8), any::<u8>()], 0..6),
        ) {
            prop_assert_eq!(KeyRange::prefix(&prefix).contains(&key), key.starts_with(&prefix));
        }

        #[test]
        fn the_remaining_range_starts_right_after_the_last_fetched_key(
            last in prop::collection::vec(any::<u8>(), 1..4),
            key in prop::collection::vec(any::<u8>(), 1..5),
        ) {
            let range = KeyRange { start: vec![0x80], end: Vec::new() };
            prop_assert_eq!(range.clone().after(&last).contains(&key), key > last && range.contains(&key));
        }
    }
}
