//! A consistent snapshot of a store.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use elastickv_sys::files::SharedFiles;
use fjall::{Keyspace, Readable, Snapshot};

use super::error_context::ErrorContext;
use super::table_checksums;
use crate::{Direction, EngineError, KeyRange, KeyValueIter, KeyspaceName, MAX_KEY_BYTES, Result, View};

pub(super) type KeyspacesByName = BTreeMap<KeyspaceName, Keyspace>;

#[derive(derive_more::Debug)]
#[debug("FjallView({})", context.0)]
pub(super) struct FjallView {
    pub(super) context: ErrorContext,
    pub(super) files: SharedFiles,
    pub(super) snapshot: Snapshot,
    /// The keyspaces at the time of the snapshot. fjall keeps the files of a keyspace as long as a handle to
    /// it exists.
    pub(super) named: Arc<KeyspacesByName>,
    /// This field counts the open views. It comes last, so that it is dropped last.
    pub(super) _open: Arc<()>,
}

impl FjallView {
    fn keyspace(&self, name: &KeyspaceName) -> Result<&Keyspace> {
        let missing = || EngineError::NoKeyspace { dir: self.context.0.to_string(), keyspace: name.clone() };
        self.named.get(name).ok_or_else(missing)
    }

    /// Turns a read error into a fault that names the damaged file.
    fn fault(&self, keyspace: &Keyspace, error: &fjall::Error) -> EngineError {
        let mut budget = u64::MAX;
        match table_checksums::first_damaged(&*self.files, &keyspace.tree, &mut budget) {
            Ok(Some(damage)) => self.context.fault(format!("{error}: {damage}")),
            Ok(None) => self.context.fault(error),
            Err(read_error) => {
                self.context.fault(format!("{error}, and its tables cannot be read: {read_error}"))
            }
        }
    }
}

impl View for FjallView {
    fn get(&self, keyspace: &KeyspaceName, key: &[u8]) -> Result<Option<Bytes>> {
        let keyspace = self.keyspace(keyspace)?;
        if key.len() > MAX_KEY_BYTES {
            return Ok(None);
        }
        self.context.guard(|| {
            let value = self.snapshot.get(keyspace, key).map_err(|error| self.fault(keyspace, &error))?;
            Ok(value.map(Bytes::from))
        })
    }

    fn range<'v>(
        &'v self,
        keyspace: &KeyspaceName,
        range: KeyRange,
        direction: Direction,
    ) -> Result<KeyValueIter<'v>> {
        let keyspace = self.keyspace(keyspace)?;
        if range.is_empty() {
            return Ok(Box::new(std::iter::empty()));
        }
        let bounds = (truncate(range.start, Bound::Excluded), truncate(range.end, Bound::Included));
        let mut pairs = self.context.guard(|| Ok(self.snapshot.range(keyspace, bounds)))?;
        let mut ended = false;
        Ok(Box::new(std::iter::from_fn(move || {
            if ended {
                return None;
            }
            let next = self.context.guard(|| {
                let next = match direction {
                    Direction::Forward => pairs.next(),
                    Direction::Backward => pairs.next_back(),
                };
                let Some(next) = next else { return Ok(None) };
                let (key, value) = next.into_inner().map_err(|error| self.fault(keyspace, &error))?;
                Ok(Some((Bytes::from(key), Bytes::from(value))))
            });
            ended = !matches!(next, Ok(Some(_)));
            next.transpose()
        })))
    }
}

/// Truncates a bound that is longer than the maximum key length, because fjall would panic. The truncated key sorts
/// before the original key. So the start of a range must exclude the truncated key, and the end must include it.
fn truncate(bound: Bound<Bytes>, truncated_bound: fn(Bytes) -> Bound<Bytes>) -> Bound<Bytes> {
    match bound {
        Bound::Included(key) | Bound::Excluded(key) if key.len() > MAX_KEY_BYTES => {
            truncated_bound(key.slice(..MAX_KEY_BYTES))
        }
        bound => bound,
    }
}
