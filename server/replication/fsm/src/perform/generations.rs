//! Tables that belong to one *generation* of a group's data. Installing a snapshot starts a new generation.
//!
//! ```text
//! key   prefix 2 ‖ generation u64 ‖ …
//! ```
//!
//! The tables of a snapshot are written next to the current tables. A single batch makes the new tables
//! current. Then the records of other generations are deleted.

use std::ops::Bound;

use bytes::Bytes;
use elastickv_engine::{Batch, Direction, Engine, KeyRange};

use super::PerformError;
use crate::keyspaces::{Generation, GroupKeyspaces};

const DELETIONS_PER_BATCH: usize = 8192;

/// Prefix of all keys of one table.
#[derive(Clone, Copy, Debug)]
pub struct Prefix(pub [u8; 2]);

impl Prefix {
    pub fn key(self, generation: Generation, rest: &[u8]) -> Bytes {
        [&self.0[..], &generation.get().to_be_bytes(), rest].concat().into()
    }

    /// The part of a key after the generation.
    pub fn rest(self, key: &[u8]) -> Option<&[u8]> {
        key.strip_prefix(&self.0)?.get(8..)
    }

    pub fn range(self, generation: Generation) -> KeyRange {
        let start = Bound::Included(self.key(generation, &[]));
        KeyRange { start, end: Bound::Excluded(self.end_of(generation)) }
    }

    fn end_of(self, generation: Generation) -> Bytes {
        match generation.get().checked_add(1) {
            Some(next) => self.key(Generation::from_u64(next), &[]),
            None => self.end(),
        }
    }

    /// The first key after this table.
    fn end(self) -> Bytes {
        let [kind, slash] = self.0;
        Bytes::copy_from_slice(&[kind, slash + 1])
    }

    /// Deletes the records of all other generations.
    pub fn drop_others(
        self,
        engine: &dyn Engine,
        keyspaces: &GroupKeyspaces,
        generation: Generation,
    ) -> Result<(), PerformError> {
        let before = KeyRange {
            start: Bound::Included(Bytes::copy_from_slice(&self.0)),
            end: Bound::Excluded(self.key(generation, &[])),
        };
        let after =
            KeyRange { start: Bound::Included(self.end_of(generation)), end: Bound::Excluded(self.end()) };
        let meta = keyspaces.meta();
        for range in [before, after] {
            let view = engine.view()?;
            let mut batch = Batch::default();
            for pair in view.range(meta, range, Direction::Forward)? {
                batch.delete(meta, pair?.0);
                if batch.len() >= DELETIONS_PER_BATCH {
                    engine.write(std::mem::take(&mut batch))?;
                }
            }
            if !batch.is_empty() {
                engine.write(batch)?;
            }
        }
        Ok(())
    }
}
