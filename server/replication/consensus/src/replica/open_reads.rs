//! Counts the open read views that are older than the last scan of all rows.
//!
//! A view keeps showing old versions of rows. These versions may be encrypted with a replaced key, and that key cannot
//! be retired while the view is open. To find such views, this module divides time into *eras*. Each completed scan
//! starts a new era, and each view belongs to the era in which it was opened.

use std::sync::{Arc, Weak};

use parking_lot::Mutex;

#[derive(Debug, Default)]
pub struct OpenReads(Mutex<Eras>);

#[derive(Debug, Default)]
struct Eras {
    current: Era,
    past: Vec<Weak<()>>,
}

/// The era of a view, held while the view is open.
#[derive(Clone, Debug, Default)]
pub struct Era(Arc<()>);

impl OpenReads {
    /// Returns the current era. Call this function before opening the view, never after. An era that is too old is
    /// harmless: it only delays the retirement of a key. An era that is too new is dangerous: a key could be retired
    /// while the view needs it.
    pub fn begin(&self) -> Era {
        self.0.lock().current.clone()
    }

    pub fn start_era(&self) {
        let mut eras = self.0.lock();
        let ended = std::mem::take(&mut eras.current);
        eras.past.push(Arc::downgrade(&ended.0));
        drop(ended);
        eras.past.retain(|era| era.strong_count() > 0);
    }

    /// The number of open views from earlier eras.
    pub fn older(&self) -> usize {
        self.0.lock().past.iter().map(Weak::strong_count).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn open_reads_from_earlier_eras_are_counted() {
        let reads = OpenReads::default();
        let first = reads.begin();
        assert_eq!(reads.older(), 0, "there is only one era");
        reads.start_era();
        let (second, third) = (reads.begin(), reads.begin());
        assert_eq!(reads.older(), 1);
        reads.start_era();
        let fourth = reads.begin();
        assert_eq!(reads.older(), 3, "all earlier eras count");
        drop((first, second));
        assert_eq!(reads.older(), 1);
        drop(third);
        assert_eq!(reads.older(), 0);
        drop(fourth);
    }
}
