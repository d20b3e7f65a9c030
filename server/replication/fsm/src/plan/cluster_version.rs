//! Raises the cluster version. The version never decreases.

use elastickv_types::{LogId, LogIndex};

use super::answer::PlannedChange;
use super::checks::{control_group, membership_in_effect};
use crate::state::{ClusterVersion, GroupState, PlannedAction, Rejection};

pub fn plan(
    state: &GroupState,
    at: LogIndex,
    to: ClusterVersion,
    membership: LogId,
) -> Result<PlannedChange, Rejection> {
    if to <= control_group(state)?.cluster_version {
        return Ok(PlannedChange::already_made(at));
    }
    // A node that has joined after the leader asked the members may not support the version.
    membership_in_effect(state, membership)?;
    Ok(PlannedChange::new(at, vec![PlannedAction::RaiseVersion(to)]))
}

#[cfg(test)]
mod tests {
    use elastickv_types::GroupId;

    use super::*;
    use crate::tests::fixtures::{at, log_id};

    #[test]
    fn the_version_only_increases_and_only_for_the_checked_membership() {
        let mut state = GroupState { membership: Some(log_id(1, 4)), ..GroupState::new(GroupId::CONTROL) };
        let stale = plan(&state, at(9), ClusterVersion(2), log_id(1, 3));
        assert!(matches!(stale, Err(Rejection::MembershipChanged { .. })), "{stale:?}");
        for (to, changed) in [(2, true), (2, false), (1, false)] {
            let planned = plan(&state, at(9), ClusterVersion(to), log_id(1, 4)).unwrap();
            planned.actions.iter().for_each(|action| state.perform(action, &mut Default::default()));
            assert_eq!((planned.done.changed, state.cluster_version()), (changed, ClusterVersion(2)));
        }
        let loaded = GroupState::from_records(GroupId::CONTROL, state.records()).unwrap();
        assert_eq!(loaded.cluster_version(), ClusterVersion(2));
    }
}
