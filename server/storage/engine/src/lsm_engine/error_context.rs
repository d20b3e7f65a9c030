//! Translates lsm-tree's errors and panics.

use std::any::Any;

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};

use elastickv_sys::files::is_damage;

use crate::{EngineError, KeyspaceName, Result};

/// The directory of a store, for error messages.
#[derive(Clone, Debug)]
pub(super) struct ErrorContext(pub(super) std::sync::Arc<str>);

impl ErrorContext {
    pub(super) fn fault(&self, reason: impl ToString) -> EngineError {
        EngineError::Fault { dir: self.0.to_string(), reason: reason.to_string() }
    }

    pub(super) fn full(&self, reason: impl ToString) -> EngineError {
        EngineError::Full { dir: self.0.to_string(), reason: reason.to_string() }
    }

    pub(super) fn unreadable(&self, reason: impl ToString) -> EngineError {
        EngineError::Unreadable { dir: self.0.to_string(), reason: reason.to_string() }
    }

    pub(super) fn unopenable(&self, reason: impl ToString) -> EngineError {
        EngineError::Unopenable { dir: self.0.to_string(), reason: reason.to_string() }
    }

    pub(super) fn no_keyspace(&self, keyspace: &KeyspaceName) -> EngineError {
        EngineError::NoKeyspace { dir: self.0.to_string(), keyspace: keyspace.clone() }
    }

    pub(super) fn timed_out(&self, waits_for: impl ToString) -> EngineError {
        EngineError::TimedOut { dir: self.0.to_string(), waits_for: waits_for.to_string() }
    }

    /// Converts an error of an open store.
    pub(super) fn runtime_error(&self, error: &lsm_tree::Error) -> EngineError {
        match system_error(error) {
            Some(system) if is_full(system) => self.full(system),
            _ => self.fault(error),
        }
    }

    /// Only damage gives `Unopenable`. Other errors, such as too many open files, are no reason to give a store up.
    pub(super) fn opening(&self, part: &str, error: io::Error) -> EngineError {
        if is_damage(&error) {
            self.unopenable(format!("{part}: {error}"))
        } else {
            self.system(part, &error)
        }
    }

    pub(super) fn system(&self, what: &str, error: &io::Error) -> EngineError {
        match is_full(error) {
            true => self.full(format!("{what}: {error}")),
            false => self.fault(format!("{what}: {error}")),
        }
    }

    /// Runs work on an open store. A panic of lsm-tree becomes a fault.
    pub(super) fn guard<T>(&self, work: impl FnOnce() -> Result<T>) -> Result<T> {
        let result = catch_unwind(AssertUnwindSafe(work)).map_err(|panic| self.fault(text_of(&*panic)))?;
        result.map_err(|error| match error {
            EngineError::Unopenable { dir, reason } => EngineError::Unreadable { dir, reason },
            other => other,
        })
    }

    /// Runs code of lsm-tree that opens a store. A panic in that code means that the content is invalid.
    pub(super) fn guard_opening<T>(&self, work: impl FnOnce() -> Result<T>) -> Result<T> {
        catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(|panic| Err(self.unopenable(text_of(&*panic))))
    }
}

fn text_of(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<&str>().copied().or(panic.downcast_ref::<String>().map(String::as_str));
    format!("panicked: {}", text.unwrap_or("without a text"))
}

fn system_error(error: &lsm_tree::Error) -> Option<&io::Error> {
    match error {
        lsm_tree::Error::Io(system) => Some(system),
        _ => None,
    }
}

fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}
