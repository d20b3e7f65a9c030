//! Tracks the oldest readable timestamp, `oldest`. A reader can *pin* a timestamp to keep that timestamp readable.
//!
//! A reader at or above `oldest` finds every version that it needs. The garbage collector removes only versions that
//! these readers cannot see. The collector always raises `oldest` first and removes versions afterwards. `oldest` never
//! decreases.
//!
//! - A reader that uses only one view of the store needs no pin. The reader opens its view and *then* loads `oldest`.
//!   If a needed version was already collected, `oldest` is above the read timestamp, and the read fails.
//! - A reader that uses several views pins its timestamp. Examples are a paged scan and a transaction. `oldest` cannot
//!   pass the smallest pin. Adding a pin and raising `oldest` take the same lock, so they cannot race.
//!
//! This module keeps `oldest` only in memory. The caller must store each new value and include it in snapshots. A new
//! value must be stored before the collector deletes versions below it, or in the same batch.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use elastickv_types::Timestamp;
use parking_lot::Mutex;

use crate::Result;
use crate::row_reader::check_retained;

#[derive(Clone, Debug)]
pub struct ReadPins(Arc<PinTable>);

#[derive(Debug)]
struct PinTable {
    oldest: AtomicU64,
    /// The number of readers per pinned timestamp.
    pinned: Mutex<BTreeMap<Timestamp, usize>>,
}

/// A timestamp up to which garbage collection is safe. Only [`ReadPins`] can create a watermark.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Watermark(Timestamp);

impl Watermark {
    pub fn get(self) -> Timestamp {
        self.0
    }

    /// Converts `at` into a watermark. Returns `None` if `at` is above `self`.
    pub(crate) fn earlier(self, at: Timestamp) -> Option<Self> {
        (at <= self.0).then_some(Self(at))
    }
}

impl ReadPins {
    pub fn new(oldest: Timestamp) -> Self {
        Self(Arc::new(PinTable { oldest: AtomicU64::new(oldest.get()), pinned: Mutex::default() }))
    }

    pub fn oldest(&self) -> Timestamp {
        Timestamp::from_u64(self.0.oldest.load(Ordering::SeqCst))
    }

    /// Protects all versions that are visible at this timestamp, until the pin is dropped.
    pub fn pin(&self, at: Timestamp) -> Result<ReadPin> {
        let mut pinned = self.0.pinned.lock();
        check_retained(at, self.oldest())?;
        *pinned.entry(at).or_default() += 1;
        Ok(ReadPin { table: Arc::clone(&self.0), at })
    }

    pub fn oldest_pinned(&self) -> Option<Timestamp> {
        self.0.pinned.lock().keys().next().copied()
    }

    /// Raises the oldest readable timestamp to `to`, or to the smallest pin if that is lower. Returns the result.
    pub fn raise(&self, to: Timestamp) -> Watermark {
        let pinned = self.0.pinned.lock();
        let allowed = pinned.keys().next().map_or(to, |smallest| to.min(*smallest));
        let before = self.0.oldest.fetch_max(allowed.get(), Ordering::SeqCst);
        Watermark(Timestamp::from_u64(before.max(allowed.get())))
    }

    pub fn watermark(&self) -> Watermark {
        Watermark(self.oldest())
    }
}

/// Protects the versions that are visible at one timestamp from garbage collection.
#[derive(Debug)]
pub struct ReadPin {
    table: Arc<PinTable>,
    at: Timestamp,
}

impl ReadPin {
    pub fn at(&self) -> Timestamp {
        self.at
    }
}

impl Drop for ReadPin {
    fn drop(&mut self) {
        let mut pinned = self.table.pinned.lock();
        if let Some(readers) = pinned.get_mut(&self.at) {
            *readers -= 1;
            if *readers == 0 {
                pinned.remove(&self.at);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::RowError;

    fn ts(raw: u64) -> Timestamp {
        Timestamp::from_u64(raw)
    }

    #[test]
    fn pins_keep_the_oldest_timestamp_from_advancing() {
        let pins = ReadPins::new(ts(3));
        let [five, again, nine] = [5, 5, 9].map(|at| pins.pin(ts(at)).unwrap());
        assert_eq!(pins.raise(ts(7)).get(), ts(5));
        drop(five);
        assert_eq!(pins.raise(ts(7)).get(), ts(5));
        assert_eq!((again.at(), pins.oldest_pinned()), (ts(5), Some(ts(5))));
        drop(again);
        assert_eq!(pins.raise(ts(7)).get(), ts(7));
        drop(nine);
        assert_eq!(pins.oldest_pinned(), None);
    }

    #[test]
    fn the_oldest_timestamp_never_decreases_and_pins_below_it_are_refused() {
        let pins = ReadPins::new(ts(8));
        assert_eq!(pins.raise(ts(2)).get(), ts(8));
        let refused = pins.pin(ts(7)).unwrap_err();
        let RowError::ReadTimestampCompacted { asked, oldest } = refused else { panic!("{refused}") };
        assert_eq!((asked, oldest), (ts(7), ts(8)));
        assert_eq!(pins.pin(ts(8)).unwrap().at(), ts(8));
    }

    #[test]
    fn concurrent_threads_never_raise_the_oldest_timestamp_above_a_pin() {
        let pins = ReadPins::new(ts(0));
        std::thread::scope(|scope| {
            let raising = pins.clone();
            scope.spawn(move || (0..20_000).map(|to| raising.raise(ts(to))).max());
            for _ in 0..20_000 {
                let Ok(pin) = pins.pin(pins.oldest()) else { continue };
                assert!(pins.oldest() <= pin.at() && pins.raise(Timestamp::MAX).get() <= pin.at());
                drop(pin);
            }
        });
    }
}
