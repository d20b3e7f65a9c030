//! Lets a transaction replace or delete a row of which no replica has an intact copy.

use std::num::NonZeroUsize;

use bytes::Bytes;
use elastickv_mvcc::DeletableKeys;
use elastickv_types::Span;

use super::{RowPage, Transaction};
use crate::error::StoreError;

impl Transaction {
    /// The keys of [`Transaction::scan_unvalidated`], for a cleanup. A lost row does not stop it, and is listed too.
    pub fn keys_to_delete(
        &self,
        start: &Bytes,
        end: &Bytes,
        limit: NonZeroUsize,
    ) -> Result<DeletableKeys, StoreError> {
        match self.scan_unvalidated(start, end, limit) {
            Ok(RowPage { rows, next }) => {
                Ok(DeletableKeys { keys: rows.into_iter().map(|(key, _)| key).collect(), next })
            }
            Err(error) if error.is_lost_row() => {
                let span = Span { start: start.clone(), end: end.clone() };
                self.snapshot.deletable_keys(span, limit, self.limits.page_bytes)?.ok_or(error)
            }
            Err(error) => Err(error),
        }
    }

    /// After a failed read: whether no replica has the row. If so, the transaction may replace or delete it.
    pub fn is_lost(&self, key: &Bytes) -> bool {
        self.get(key).is_err_and(|error| error.is_lost_row())
            && self.changed_after(key, self.timestamp()).is_ok()
    }

    /// Like [`Self::is_lost`], for a row that must exist. An operator may have deleted it after its loss.
    pub fn is_lost_or_missing(&self, key: &Bytes) -> bool {
        matches!(self.get(key), Ok(None)) || self.is_lost(key)
    }
}
