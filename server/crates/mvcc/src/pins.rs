//! The oldest readable timestamp, and the readers that keep it from advancing.
//!
//! `oldest` separates readers from the garbage collector. Reads at or above `oldest` find every version that
//! they need. The collector removes only versions that these reads cannot see. `oldest` never decreases, and
//! it rises before anything is collected.
//!
//! - A read within one view needs no pin. The read opens its view and *then* loads `oldest`. If a needed
//!   version was already collected, `oldest` has risen above the read timestamp, and the read fails.
//! - A read across several views (pages, a transaction) pins its timestamp. `oldest` cannot pass the smallest
//!   pin. The same lock is taken to add a pin and to raise `oldest`, so `oldest` never passes a pin that was
//!   granted.
//!
//! This module keeps `oldest` only in memory. The caller must store each new value and include it in
//! snapshots. This must happen before, or together with, the first deletion that the new value allows. A step
//! of the collector lets the caller write the value and the deletions in one batch.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use elastickv_types::Timestamp;
use parking_lot::Mutex;

use crate::Result;
use crate::row_reader::check_retained;

/// The oldest readable timestamp of a group, and its pins.
#[derive(Clone, Debug)]
pub struct ReadPins(Arc<PinTable>);

#[derive(Debug)]
struct PinTable {
    oldest: AtomicU64,
    /// The number of readers per pinned timestamp.
    pinned: Mutex<BTreeMap<Timestamp, usize>>,
}

/// A timestamp that `oldest` has reached, so garbage collection up to it is safe. Only [`ReadPins`] creates
/// it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Watermark(Timestamp);

impl Watermark {
    pub fn get(self) -> Timestamp {
        self.0
    }

    /// The watermark of an earlier collection round; `None` if `at` lies above this watermark.
    pub(crate) fn earlier(self, at: Timestamp) -> Option<Self> {
        (at <= self.0).then_some(Self(at))
    }
}

impl ReadPins {
    /// Starts with the value that an earlier process stored.
    pub fn new(oldest: Timestamp) -> Self {
        Self(Arc::new(PinTable { oldest: AtomicU64::new(oldest.get()), pinned: Mutex::default() }))
    }

    pub fn oldest(&self) -> Timestamp {
        Timestamp::from_u64(self.0.oldest.load(Ordering::SeqCst))
    }

    /// Keeps everything that a read at this timestamp can see, until the pin is dropped.
    pub fn pin(&self, at: Timestamp) -> Result<ReadPin> {
        let mut pinned = self.0.pinned.lock();
        check_retained(at, self.oldest())?;
        *pinned.entry(at).or_default() += 1;
        Ok(ReadPin { table: Arc::clone(&self.0), at })
    }

    pub fn oldest_pinned(&self) -> Option<Timestamp> {
        self.0.pinned.lock().keys().next().copied()
    }

    /// Raises the oldest timestamp towards `to`, at most up to the smallest pin, and returns the result.
    pub fn raise(&self, to: Timestamp) -> Watermark {
        let pinned = self.0.pinned.lock();
        let allowed = pinned.keys().next().map_or(to, |smallest| to.min(*smallest));
        let before = self.0.oldest.fetch_max(allowed.get(), Ordering::SeqCst);
        Watermark(Timestamp::from_u64(before.max(allowed.get())))
    }

    /// The oldest timestamp as a watermark for the collector.
    pub fn watermark(&self) -> Watermark {
        Watermark(self.oldest())
    }
}

/// Keeps the versions that a read at one timestamp can see.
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
    fn pins_hold_back_the_oldest_timestamp() {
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
