//! The writes of a transaction before its commit.
//!
//! The buffer is a stack of layers: the base, and one layer for each open savepoint. A write goes to the top layer, and
//! a read searches from the top. Closing a savepoint merges its layer into the one below, or drops it.

use std::collections::BTreeMap;

use bytes::Bytes;

#[derive(Clone, PartialEq, Eq, derive_more::Debug)]
#[debug("Row({} bytes)", value.len())]
pub struct Row {
    pub value: Bytes,
    /// Unix time in milliseconds. The row is invisible from this time on.
    pub expire_at: Option<u64>,
}

/// The size of buffered writes.
#[derive(Clone, Copy, Default, Debug)]
pub struct WriteSize {
    pub rows: usize,
    pub bytes: usize,
}

/// Buffered writes. `None` is a deletion.
#[derive(Default)]
struct WriteLayer {
    rows: BTreeMap<Bytes, Option<Row>>,
    bytes: usize,
}

#[derive(Default)]
pub(super) struct WriteBuffer {
    base: WriteLayer,
    savepoints: Vec<WriteLayer>,
}

impl WriteBuffer {
    pub fn open_savepoint(&mut self) {
        self.savepoints.push(WriteLayer::default());
    }

    pub fn close_savepoint(&mut self, keeps_writes: bool) {
        let closed = self.savepoints.pop().expect("a savepoint is open");
        if keeps_writes {
            self.top().merge(closed);
        }
    }

    /// `None` deletes the key.
    pub fn insert(&mut self, key: Bytes, row: Option<Row>) {
        self.top().insert(key, row);
    }

    /// The writes of each layer, oldest layer first.
    pub fn layers(&self) -> impl DoubleEndedIterator<Item = &BTreeMap<Bytes, Option<Row>>> + Clone {
        [&self.base].into_iter().chain(&self.savepoints).map(|layer| &layer.rows)
    }

    pub fn into_rows(self) -> BTreeMap<Bytes, Option<Row>> {
        assert!(self.savepoints.is_empty(), "the writes of an open savepoint would be lost");
        self.base.rows
    }

    pub fn keys_since_savepoint(&self) -> impl Iterator<Item = &Bytes> {
        self.savepoints.last().unwrap_or(&self.base).rows.keys()
    }

    /// The keys, each with the size of its value. A deletion has no value.
    pub fn sizes_since_savepoint(&self) -> impl Iterator<Item = (&Bytes, Option<usize>)> {
        let rows = &self.savepoints.last().unwrap_or(&self.base).rows;
        rows.iter().map(|(key, row)| (key, row.as_ref().map(|row| row.value.len())))
    }

    /// A key counts once for each layer that contains it.
    pub fn size(&self) -> WriteSize {
        let open = self.size_of_savepoints();
        WriteSize { rows: self.base.rows.len() + open.rows, bytes: self.base.bytes + open.bytes }
    }

    pub fn size_of_savepoints(&self) -> WriteSize {
        WriteSize {
            rows: self.savepoints.iter().map(|layer| layer.rows.len()).sum(),
            bytes: self.savepoints.iter().map(|layer| layer.bytes).sum(),
        }
    }

    fn top(&mut self) -> &mut WriteLayer {
        self.savepoints.last_mut().unwrap_or(&mut self.base)
    }
}

impl WriteLayer {
    fn merge(&mut self, newer: Self) {
        if self.rows.is_empty() {
            *self = newer;
            return;
        }
        for (key, row) in newer.rows {
            self.insert(key, row);
        }
    }

    fn insert(&mut self, key: Bytes, row: Option<Row>) {
        self.bytes += size_of_row(&key, row.as_ref());
        if let Some(replaced) = self.rows.insert(key.clone(), row) {
            self.bytes -= size_of_row(&key, replaced.as_ref());
        }
    }
}

pub(super) fn size_of_row(key: &Bytes, row: Option<&Row>) -> usize {
    key.len() + row.map_or(0, |row| row.value.len())
}
