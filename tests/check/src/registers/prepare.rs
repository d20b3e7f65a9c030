//! Simplifies the history of a key before the search.
//!
//! A write with an unknown outcome has no end: it may take effect at any time after its start. Each such write can
//! double the number of states to search. Two rules remove almost all of these writes without changing the result:
//!
//! - If no get returned the value of such a put, the put is ignored. Any valid order that contains the put is also
//!   valid without the put.
//! - If a get returned the value and no other put wrote it, the put took effect before this get ended. The
//!   earliest end of such a get becomes the end of the put.
//!
//! Rejected calls and gets with an unknown outcome are ignored too.

use std::collections::HashMap;

use super::{RegisterAction, RegisterOperation, Value};
use crate::{ClientCall, CommitOutcome, ElapsedNanos};

/// A call and the time span in which it took effect.
#[derive(Clone, Copy, Debug)]
pub(super) struct Interval {
    pub action: RegisterAction,
    pub call: ClientCall,
    /// `None` if it may take effect at any time after its start, or never.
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
