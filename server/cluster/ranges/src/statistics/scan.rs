//! Measures the size of a range in small steps.

use std::time::Duration;

use bytes::Bytes;
use elastickv_fsm::RangeDescriptor;
use elastickv_store::Group;
use elastickv_types::KeySpan;
use elastickv_types::key_spaces::partition_of;
use tokio::time::Instant;

use crate::stored_rows::{StoredRows, StoredRowsError};

const STEP_ROWS: usize = 2048;
const MAX_MARKS: usize = 128;

#[derive(Debug, thiserror::Error)]
pub(super) enum ScanError {
    #[error("the group does not own the range")]
    NotOwned,
    #[error(transparent)]
    Rows(#[from] StoredRowsError),
}

#[derive(derive_more::Debug)]
#[debug("RangeSize({bytes} bytes, {keys} keys)")]
pub(super) struct RangeSize {
    pub bytes: u64,
    pub keys: u64,
    /// The key that divides the bytes most evenly. It is never the first key, and never inside of a partition.
    pub median: Option<Bytes>,
}

pub(super) struct SizeScan {
    pub range: RangeDescriptor,
    /// The total time of the steps.
    pub busy: Duration,
    next_key: Bytes,
    counter: SizeCounter,
}

impl SizeScan {
    pub fn new(range: RangeDescriptor) -> Self {
        Self {
            next_key: range.span.start.clone(),
            range,
            busy: Duration::ZERO,
            counter: SizeCounter::default(),
        }
    }

    /// Returns the size after the last step.
    pub fn step(&mut self, group: &Group) -> Result<Option<RangeSize>, ScanError> {
        let (began, now) = (Instant::now(), group.clock().now());
        let rest = KeySpan { start: &self.next_key, end: &self.range.span.end };
        let (next_key, is_owned) = StoredRows::read(group, |stored| {
            let next_key =
                stored.rows().key_sizes(rest, now, STEP_ROWS, |key, bytes| self.counter.add(key, bytes))?;
            Ok((next_key, stored.state().ownership.owned.covers(rest)))
        })?;
        self.busy += began.elapsed();
        match next_key {
            _ if !is_owned => Err(ScanError::NotOwned),
            Some(next_key) => {
                self.next_key = next_key;
                Ok(None)
            }
            None => Ok(Some(self.counter.size())),
        }
    }
}

/// Adds up the sizes of sorted keys, and finds their median with bounded memory.
#[derive(Default)]
struct SizeCounter {
    bytes: u64,
    keys: u64,
    /// Some of the keys, each with the number of bytes before it.
    marks: Vec<(u64, Bytes)>,
    /// The minimum distance between two marks, in bytes.
    spacing: u64,
    last_partition: Bytes,
}

impl SizeCounter {
    fn add(&mut self, key: Bytes, bytes: u64) {
        let key = key.slice(..partition_of(&key).len());
        let begins_partition = std::mem::replace(&mut self.last_partition, key.clone()) != key;
        if begins_partition && self.bytes > self.marks.last().map_or(0, |(before, _)| before + self.spacing) {
            self.marks.push((self.bytes, key));
        }
        if self.marks.len() > MAX_MARKS {
            self.spacing = 2 * self.bytes / MAX_MARKS as u64;
            self.marks.dedup_by(|(next, _), (kept, _)| *next - *kept <= self.spacing);
        }
        self.bytes += bytes;
        self.keys += 1;
    }

    fn size(&self) -> RangeSize {
        let median = self.marks.iter().min_by_key(|(before, _)| before.abs_diff(self.bytes / 2));
        RangeSize { bytes: self.bytes, keys: self.keys, median: median.map(|(_, key)| key.clone()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The position of the median among keys with these sizes.
    fn median(sizes: impl IntoIterator<Item = u64>) -> Option<u32> {
        let mut counter = SizeCounter::default();
        for (bytes, number) in sizes.into_iter().zip(0_u32..) {
            counter.add(number.to_be_bytes().to_vec().into(), bytes);
            assert!(counter.marks.len() <= MAX_MARKS);
        }
        counter.size().median.map(|key| u32::from_be_bytes(key[..].try_into().unwrap()))
    }

    #[test]
    fn the_median_halves_the_bytes_and_leaves_no_half_empty() {
        assert_eq!(
            [median([]), median([9]), median([900, 1]), median([1, 1, 900])],
            [None, None, Some(1), Some(2)]
        );
        let large_then_small = (0..100_000).map(|number| if number < 10_000 { 90 } else { 10 });
        assert!(median(large_then_small).unwrap().abs_diff(10_000) < 2_000);
        assert!(median((0..100_000).map(|_| 7)).unwrap().abs_diff(50_000) < 2_000);
    }
}
