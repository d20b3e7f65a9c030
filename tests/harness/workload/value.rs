//! Keys and values that identify their writer.

use bytes::Bytes;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

const PREFIX: &str = "load/";

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct WriterId(pub u32);

/// A put or a delete. The number is unique for each write of a writer.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum WriteKind {
    Put(u64),
    Delete(u64),
}

impl WriteKind {
    pub fn value_after(self, writer: WriterId, value_bytes: usize) -> Option<Bytes> {
        match self {
            WriteKind::Put(number) => Some(value(writer, number, value_bytes)),
            WriteKind::Delete(_) => None,
        }
    }
}

pub fn fresh_key(writer: WriterId, number: u64) -> Bytes {
    format!("{PREFIX}{:04}/once/{number:08}", writer.0).into()
}

/// A key that is overwritten repeatedly.
pub(super) fn hot_key(writer: WriterId, index: u64) -> Bytes {
    format!("{PREFIX}{:04}/often/{index:04}", writer.0).into()
}

/// Whether a key has the prefix of the writers.
pub fn is_workload_key(key: &[u8]) -> bool {
    key.starts_with(PREFIX.as_bytes())
}

/// A unique value: writer id and number, padded with bytes that do not compress.
fn value(writer: WriterId, number: u64, bytes: usize) -> Bytes {
    let mut value = format!("{:04}:{number:08}:", writer.0).into_bytes();
    let mut filler = vec![0; bytes.saturating_sub(value.len())];
    StdRng::seed_from_u64((u64::from(writer.0) << 40) ^ number).fill_bytes(&mut filler);
    value.extend(filler);
    value.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_unique_and_reproducible() {
        let generated = value(WriterId(3), 9, 64);
        assert_eq!((generated.len(), &generated), (64, &value(WriterId(3), 9, 64)));
        assert_ne!(generated, value(WriterId(3), 10, 64));
        assert_ne!(generated, value(WriterId(4), 9, 64));
        assert_eq!(value(WriterId(3), 9, 2), "0003:00000009:", "the header is never truncated");
    }
}
