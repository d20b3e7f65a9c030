//! Raises the bounds of the timestamps that the group may use. The bounds never decrease.

use elastickv_types::Timestamp;

use super::{CommandAnswer, Decision};
use crate::command::TimestampBounds;
use crate::state::{GroupState, PlannedAction};

pub fn plan(state: &GroupState, bounds: TimestampBounds) -> Decision {
    let after = TimestampBounds {
        ceiling: state.ceiling.max(bounds.ceiling),
        oldest: state.oldest.max(bounds.oldest),
    };
    Decision { actions: raised(state, bounds), answer: CommandAnswer::Ceiling(after) }
}

pub(super) fn raised(state: &GroupState, bounds: TimestampBounds) -> Vec<PlannedAction> {
    let above = |proposed: Timestamp, current: Timestamp| (proposed > current).then_some(proposed);
    let ceiling = above(bounds.ceiling, state.ceiling).map(|to| PlannedAction::RaiseCeiling { to });
    let oldest = above(bounds.oldest, state.oldest).map(|to| PlannedAction::RaiseOldest { to });
    ceiling.into_iter().chain(oldest).collect()
}
