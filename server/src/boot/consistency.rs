//! Checks whether the parts of a data directory are consistent with each other.

use elastickv_consensus::{Membership, StoredGroup, differing_cutovers};
use elastickv_fsm::GroupState;
use elastickv_keyring::{DurableSidecar, KeyringError};
use elastickv_types::{FullNodeId, LocalEpoch, Purpose};

use crate::exit::{REJOIN, StopReason};
use crate::refusal::SIDECAR_LOST;

/// Checks that the short ids (the low 16 bits of the node ids) are unique. Equal short ids would cause equal nonces.
pub fn check_short_ids(me: FullNodeId, membership: &Membership) -> Result<(), StopReason> {
    let mut seen: Vec<FullNodeId> = vec![me];
    for id in membership.members.keys().copied().filter(|id| *id != me) {
        if let Some(other) = seen.iter().find(|other| other.short() == id.short()) {
            let name = |id| membership.members.get(id).map_or_else(|| id.to_string(), |m| m.name.to_string());
            let (one, other) = (name(other), name(&id));
            return Err(StopReason::refused(
                "NodeIdCollision",
                format!("members {one} and {other} have the same short id: their nonces could repeat"),
                "remove the member that joined last, and let it join under another name",
            ));
        }
        seen.push(id);
    }
    Ok(())
}

/// Fails if the sidecar (the file with the wrapped keys) is older than the store. The node always writes the sidecar
/// first, so an older sidecar must come from an old copy.
pub fn check_behind(found: Option<&DurableSidecar>, state: &GroupState) -> Result<(), StopReason> {
    let store = state.control.as_deref().and_then(|control| control.control_index);
    let sidecar = found.map(|found| found.sidecar().applied);
    match (sidecar, store) {
        (Some(sidecar), Some(store)) if sidecar < store => Err(StopReason::refused(
            "SidecarBehindRaftLog",
            format!(
                "the sidecar contains the keys as of log index {sidecar}, but the store as of {store}: the \
                 sidecar was restored from an old copy"
            ),
            SIDECAR_LOST,
        )),
        _ => Ok(()),
    }
}

/// After a key rotation, the store keeps encrypting with the old key until it has applied the rotation. This check
/// fails if the old key cannot encrypt any more, because its epoch (restart counter) is at the maximum.
pub fn check_exhausted(found: Option<&DurableSidecar>, stored: &StoredGroup) -> Result<(), StopReason> {
    let (Some(found), Some(control)) = (found, &stored.applied.state.control) else { return Ok(()) };
    let (sidecar, purpose) = (found.sidecar(), Purpose::Storage);
    match control.keys.active(purpose) {
        Some(key)
            if key != sidecar.active.get(purpose)
                && sidecar.keys.get(&key).is_some_and(|entry| entry.epoch == LocalEpoch::EXHAUSTED) =>
        {
            Err(KeyringError::LocalEpochExhausted { key, purpose }.into())
        }
        _ => Ok(()),
    }
}

pub fn check_cutovers(store: &GroupState, snapshot: Option<&GroupState>) -> Result<(), StopReason> {
    let Some(text) = snapshot.and_then(|snapshot| differing_cutovers(store, snapshot)) else { return Ok(()) };
    let what = format!("{text}: they do not belong to the same cluster");
    Err(StopReason::refused("CutoversDiffer", what, REJOIN))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use elastickv_consensus::Member;
    use elastickv_fsm::{ControlState, EncryptionStage};
    use elastickv_types::{GroupId, LogIndex, NodeName, StoreId};

    use super::*;

    fn membership(names: &[&str]) -> Membership {
        let member = |name: &&str| {
            let name: NodeName = name.parse().unwrap();
            let (address, store_id) = ("127.0.0.1:1".parse().unwrap(), StoreId::from_bytes([1; 16]));
            (name.full_id(), Member::new(name, address, store_id))
        };
        Membership { voters: Vec::new(), members: names.iter().map(member).collect() }
    }

    #[test]
    fn members_with_the_same_short_id_are_rejected() {
        let n1 = FullNodeId::of_name("n1");
        let mut names = (2..).map(|n| format!("n{n}"));
        let colliding = names.find(|name| FullNodeId::of_name(name).short() == n1.short()).unwrap();
        assert!(check_short_ids(n1, &membership(&["n1", "n2", "n3"])).is_ok());
        assert!(check_short_ids(n1, &membership(&[])).is_ok(), "the node is not a member yet");
        for me in ["n1", "n2", &colliding] {
            let stop =
                check_short_ids(FullNodeId::of_name(me), &membership(&["n1", "n2", &colliding])).unwrap_err();
            assert_eq!(stop.name, "NodeIdCollision");
            assert!(stop.what.contains("n1") && stop.what.contains(&colliding), "{}", stop.what);
        }
        let joining = check_short_ids(n1, &membership(&[&colliding])).unwrap_err();
        assert_eq!(joining.name, "NodeIdCollision", "the node is about to join");
    }

    fn state(rows: Option<u64>, entries: Option<u64>) -> GroupState {
        let mut state = GroupState::new(GroupId::CONTROL);
        let stage = EncryptionStage::of(Some(LogIndex::new(1)), rows.map(LogIndex::new), None).unwrap();
        state.control = Some(Arc::new(ControlState { stage, ..ControlState::default() }));
        Arc::make_mut(&mut state.raft).cutover = entries.map(LogIndex::new);
        state
    }

    #[test]
    fn cutovers_of_snapshot_and_store_must_not_contradict_each_other() {
        let differ = |store: &GroupState, snapshot: &GroupState| {
            check_cutovers(store, Some(snapshot)).err().map(|stop| stop.name)
        };
        let encrypted = state(Some(7), Some(9));
        assert!(check_cutovers(&encrypted, None).is_ok());
        for earlier in [state(None, None), state(Some(7), None), state(None, Some(9))] {
            assert_eq!((differ(&encrypted, &earlier), differ(&earlier, &encrypted)), (None, None));
        }
        for other in [state(Some(8), Some(9)), state(Some(7), Some(8)), state(None, Some(8))] {
            let both = (differ(&encrypted, &other), differ(&other, &encrypted));
            assert_eq!(both, (Some("CutoversDiffer"), Some("CutoversDiffer")));
        }
    }
}
