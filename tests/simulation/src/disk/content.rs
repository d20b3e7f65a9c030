//! The bytes of one file, and what a power failure leaves of them.

use std::collections::BTreeSet;
use std::ops::Range;

use rand::RngExt;
use rand::rngs::StdRng;

const SECTOR_BYTES: usize = 512;
pub const PAGE_BYTES: usize = 4096;

#[derive(Clone, Debug, Default)]
pub struct Content {
    pub bytes: Vec<u8>,
    synced_len: usize,
    /// The offset of each unsynced change, and the bytes that it has replaced.
    replaced: Vec<(usize, Vec<u8>)>,
    /// Where the changes of the last sync begin.
    pub last_synced_offset: usize,
    /// Reads of these pages fail.
    pub bad_pages: BTreeSet<usize>,
}

impl Content {
    /// Unlike `Vec::resize`, this is fast without optimization.
    fn grow(&mut self, len: usize) {
        self.bytes.append(&mut vec![0; len.saturating_sub(self.bytes.len())]);
    }

    fn change(&mut self, range: Range<usize>) -> &mut [u8] {
        self.grow(range.end);
        let bytes = self.bytes.get_mut(range.clone()).unwrap_or_default();
        self.replaced.push((range.start, bytes.to_vec()));
        bytes
    }

    pub fn write(&mut self, offset: usize, bytes: &[u8]) {
        self.change(offset..offset + bytes.len()).copy_from_slice(bytes);
    }

    pub fn set_len(&mut self, len: usize) {
        if len < self.bytes.len() {
            self.change(len..self.bytes.len());
            self.bytes.truncate(len);
        }
        self.grow(len);
    }

    pub fn sync(&mut self) {
        self.synced_len = self.bytes.len();
        self.last_synced_offset =
            self.replaced.drain(..).map(|(offset, _)| offset).min().unwrap_or(self.last_synced_offset);
    }

    /// Each unsynced sector survives with this probability.
    pub fn after_crash(&self, surviving_share: f64, random: &mut StdRng) -> Self {
        let mut left = self.clone();
        let len = if random.random_bool(surviving_share) { self.bytes.len() } else { self.synced_len };
        left.grow(len);
        for (offset, old) in self.replaced.iter().rev() {
            let mut is_lost = false;
            for (at, (byte, old)) in (*offset..).zip(left.bytes.iter_mut().skip(*offset).zip(old)) {
                if at == *offset || at.is_multiple_of(SECTOR_BYTES) {
                    is_lost = !random.random_bool(surviving_share);
                }
                if is_lost {
                    *byte = *old;
                }
            }
        }
        left.bytes.truncate(len);
        Self { synced_len: len, replaced: Vec::new(), ..left }
    }
}
