//! Compares and writes load marks. A load mark identifies the last process that used a part of the data directory.

use std::io;

use elastickv_types::LocalEpoch;

use crate::error::{KeyringError, Result};
use crate::load_mark::{DataDirPart, DataDirPartError, LoadMark, LoadRecord, MismatchedParts};

/// The parts of the data directory other than the sidecar.
#[derive(Clone, Copy, derive_more::Debug)]
#[debug("StoreAndLog(..)")]
pub struct StoreAndLog<'a> {
    pub store: &'a dyn DataDirPart,
    pub log: &'a dyn DataDirPart,
}

impl StoreAndLog<'_> {
    pub(crate) fn read_load_records(self) -> Result<LoadRecords> {
        let store = self.store.read().map_err(|error| load_mark_error("state store", error))?;
        let log = self.log.read().map_err(|error| load_mark_error("log directory", error))?;
        Ok(LoadRecords { store, log })
    }

    pub(crate) fn write_to_store(self, record: LoadRecord) -> Result<()> {
        self.store.write(record).map_err(|error| load_mark_error("state store", error))
    }

    pub(crate) fn write_to_log(self, record: LoadRecord) -> Result<()> {
        self.log.write(record).map_err(|error| load_mark_error("log directory", error))
    }
}

fn load_mark_error(part: &'static str, error: DataDirPartError) -> KeyringError {
    let kind = error.downcast_ref::<io::Error>().map_or(io::ErrorKind::Other, io::Error::kind);
    KeyringError::LoadMark { part, kind, text: error.to_string() }
}

/// The marks of the parts other than the sidecar.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LoadRecords {
    pub store: Option<LoadRecord>,
    pub log: Option<LoadRecord>,
}

impl LoadRecords {
    /// The highest epoch that the last process had for any key when it started.
    pub fn reached(self) -> Option<LocalEpoch> {
        [self.store, self.log].into_iter().flatten().filter_map(|record| record.reached).max()
    }

    /// Checks that the tokens of all parts match. Returns the mark of the sidecar, or else of the store or the log.
    ///
    /// A store without a mark is accepted, because it may be in a rebuild. If only the log lacks a mark, the check
    /// fails.
    pub fn agree(self, sidecar: Option<LoadMark>) -> Result<Option<LoadMark>> {
        let contradiction = |parts| Err(KeyringError::PartsRolledBack { parts });
        let mark = |record: LoadRecord| record.mark;
        match (sidecar, self.store.map(mark), self.log.map(mark)) {
            (Some(lead), store, log) => {
                let store_fits = store.is_none() || lead.agrees_with(store);
                match (store_fits, lead.agrees_with(log)) {
                    (true, true) => Ok(Some(lead)),
                    (true, false) => contradiction(MismatchedParts::Log),
                    (false, true) => contradiction(MismatchedParts::Store),
                    (false, false) if store == log => contradiction(MismatchedParts::Sidecar),
                    (false, false) => contradiction(MismatchedParts::All),
                }
            }
            (None, Some(lead), log) if lead.agrees_with(log) => Ok(Some(lead)),
            (None, Some(_), _) => contradiction(MismatchedParts::StoreAndLog),
            (None, None, log) => Ok(log),
        }
    }
}
