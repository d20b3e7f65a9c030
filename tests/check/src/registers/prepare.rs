//! Simplifies the history of a key before the search.
//!
//! A write with an unknown outcome has no end: it may take effect at any time after its start. Each such write can
//! double the number of states to search. Two rules remove almost all of these writes without changing the result:
//!
//! - A put has an unknown outcome, and no get returned its value. This put is ignored, because no result depends on it.
//! - A put has an unknown outcome, but a get returned its value. If no other put wrote that value, this put took effect
//!   before the get ended. So the end of the earliest such get becomes the end of the put.
//!
//! The search also ignores all rejected calls, and all gets with an unknown outcome.

use std::collections::HashMap;

use super::{RegisterAction, RegisterOperation, Value};
use crate::{ClientCall, CommitOutcome, ElapsedNanos};

/// A call and the time span in which it took effect.
#[derive(Clone, Copy, Debug)]
pub(super) struct Interval {
    pub action: RegisterAction,
    pub call: ClientCall,
    /// The end of the time span. `None` if the call may take effect at any later time, or never.
    pub end: Option<ElapsedNanos>,
}

/// The time spans of all relevant calls, ordered by start.
pub(super) fn intervals(operations: &[RegisterOperation]) -> Vec<Interval> {
    let mut first_read: HashMap<Value, ElapsedNanos> = HashMap::new();
    let mut puts: HashMap<Value, usize> = HashMap::new();
    for operation in operations {
        match (operation.action, operation.call.outcome) {
            (RegisterAction::Get(Some(value)), CommitOutcome::Committed) => {
                let first = first_read.entry(value).or_insert(operation.call.ended);
                *first = operation.call.ended.min(*first);
            }
            (RegisterAction::Put(value), CommitOutcome::Committed | CommitOutcome::Unknown) => {
                *puts.entry(value).or_default() += 1;
            }
            _ => {}
        }
    }
    let interval = |operation: &RegisterOperation| {
        let RegisterOperation { action, call, .. } = *operation;
        let end = match (call.outcome, action) {
            (CommitOutcome::Aborted, _) | (CommitOutcome::Unknown, RegisterAction::Get(_)) => return None,
            (CommitOutcome::Committed, _) => Some(call.ended),
            (CommitOutcome::Unknown, RegisterAction::Delete) => None,
            (CommitOutcome::Unknown, RegisterAction::Put(value)) => {
                let read = *first_read.get(&value)?;
                (puts.get(&value) == Some(&1)).then_some(read)
            }
        };
        Some(Interval { action, call, end })
    };
    let mut intervals: Vec<_> = operations.iter().filter_map(interval).collect();
    intervals.sort_by_key(|interval| interval.call.begun);
    intervals
}
