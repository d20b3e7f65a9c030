//! Checks single puts, deletes and gets for linearizability.
//!
//! A history is linearizable if the history of each key is linearizable, so the keys are checked separately. [`search`]
//! looks for a valid order of the calls on a key. In a valid order, each call takes effect between its start and its
//! end, and each get returns the current value. Initially, a key has no value.
//!
//! A put or delete with an unknown outcome has no end: it may take effect at any time after its start, or never.
//! Such calls make the search expensive, so [`prepare`] removes these calls where possible.

mod prepare;
mod search;

use std::collections::BTreeMap;
use std::fmt::Write;

use crate::{Anomaly, ClientCall, Findings};
use search::{LinearizationSearch, SearchResult};

/// The value of a key.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Value(pub u64);

/// An operation with its argument or its result.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RegisterAction {
    Put(Value),
    Delete,
    Get(Option<Value>),
}

impl RegisterAction {
    /// The value of the key after the operation.
    fn value_after(self) -> Option<Value> {
        match self {
            RegisterAction::Put(value) => Some(value),
            RegisterAction::Delete => None,
            RegisterAction::Get(found) => found,
        }
    }

    fn is_get(self) -> bool {
        matches!(self, RegisterAction::Get(_))
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RegisterOperation {
    pub call: ClientCall,
    pub key: u64,
    pub action: RegisterAction,
}

/// Checks a history.
pub fn check(history: &[RegisterOperation]) -> Findings {
    let mut keys: BTreeMap<u64, Vec<RegisterOperation>> = BTreeMap::new();
    for operation in history {
        keys.entry(operation.key).or_default().push(*operation);
    }
    let mut findings = Findings::default();
    for (key, operations) in keys {
        let intervals = prepare::intervals(&operations);
        let mut search = LinearizationSearch::new(&intervals);
        match search.run() {
            SearchResult::Linearizable => {}
            SearchResult::Impossible => findings.note(Anomaly::NotLinearizable, || describe(key, &search)),
            SearchResult::BudgetExceeded => findings.note(Anomaly::Undecided, || describe(key, &search)),
        }
    }
    findings
}

fn describe(key: u64, search: &LinearizationSearch<'_>) -> String {
    let furthest = search.furthest();
    let value = furthest.value.map_or("nothing".to_owned(), |value| value.0.to_string());
    let (done, all) = (furthest.done, search.calls());
    let mut description = format!(
        "key {key}: {done} of {all} calls can be ordered; the value is then {value}, and the next calls are"
    );
    for interval in furthest.next {
        let _ = write!(description, "\n{:?} ({})", interval.action, interval.call);
    }
    description
}

#[cfg(test)]
mod tests;
