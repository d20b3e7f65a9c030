//! Parses ranges of keys.

use elastickv_proto::v1;

use super::args::RangeArgs;
use crate::error::CliError;
use crate::output::notation::{Notation, RedactedBytes, typed_bytes};

/// Keys from `start` (inclusive) to `end` (exclusive). An empty end means no limit.
#[derive(Clone, PartialEq, Eq)]
pub struct KeyBounds {
    pub start: Vec<u8>,
    pub end: Vec<u8>,
}

impl KeyBounds {
    pub fn of(args: &RangeArgs, keys: Notation) -> Result<Self, CliError> {
        let read = |typed: &Option<RedactedBytes>, what| match typed {
            Some(typed) => typed_bytes(typed, keys, what),
            None => Ok(Vec::new()),
        };
        if args.prefix.is_some() {
            let start = read(&args.prefix, "prefix")?;
            let end = after_prefix(&start);
            return Ok(KeyBounds { start, end });
        }
        Ok(KeyBounds { start: read(&args.start, "first key")?, end: read(&args.end, "last key")? })
    }

    pub fn is_everything(&self) -> bool {
        self.start.is_empty() && self.end.is_empty()
    }

    /// Returns the remaining part of the range, after a scan has read up to the key `last`.
    pub fn rest(self, last: Vec<u8>, reverse: bool) -> Self {
        if reverse {
            return KeyBounds { end: last, ..self };
        }
        let mut start = last;
        start.push(0);
        KeyBounds { start, ..self }
    }
}

// Keys may be secret, so only their lengths are printed.
impl std::fmt::Debug for KeyBounds {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Range({} to {} bytes)", self.start.len(), self.end.len())
    }
}

impl From<KeyBounds> for v1::KeyRange {
    fn from(range: KeyBounds) -> Self {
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
            let end = after_prefix(&prefix);
            let inside = key >= prefix && (end.is_empty() || key < end);
            prop_assert_eq!(inside, key.starts_with(&prefix));
        }

        #[test]
        fn the_remaining_range_starts_right_after_the_last_fetched_key(
            last in prop::collection::vec(any::<u8>(), 1..4),
            key in prop::collection::vec(any::<u8>(), 1..5),
            reverse in any::<bool>(),
        ) {
            let all = KeyBounds { start: Vec::new(), end: Vec::new() };
            let left = all.rest(last.clone(), reverse);
            let inside = key >= left.start && (left.end.is_empty() || key < left.end);
            prop_assert_eq!(inside, if reverse { key < last } else { key > last });
        }
    }
}
