//! Determines the next step of the current operation.
//!
//! The result depends only on replicated state, so any leader can continue any operation.

use elastickv_fsm::{
    EncryptionMilestone, KeyState, MilestoneReached, OperationEnd, OperationKind, RunningOperation, StepKind,
};
use elastickv_types::{GroupId, KeyId, LogIndex, Purpose};

use super::{SuppliedValues, steps};
use crate::ports::ClusterView;

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum NextStep {
    /// Create the first two keys. If `last` is set, this step ends the operation.
    Bootstrap {
        last: bool,
    },
    SealStorage,
    /// Propose the raft cutover of this group. All later log entries of the group are encrypted.
    CutOver(GroupId),
    /// Create the key that will replace the active one.
    Install {
        purpose: Purpose,
        replaces: KeyId,
    },
    /// Make the new key active, once all reachable members have it.
    Activate {
        key: KeyId,
        replaces: KeyId,
    },
    Rewrap,
    Close {
        key: KeyId,
    },
    /// Make this group reject new entries that are encrypted with the key.
    RaiseFloor {
        group: GroupId,
        key: KeyId,
    },
    Retire {
        key: KeyId,
        closed: LogIndex,
    },
    End(OperationEnd),
}

/// `supplied` contains the keys and writers in the request, if the operation began on this node.
pub fn next_step(
    view: &ClusterView,
    running: &RunningOperation,
    supplied: Option<&SuppliedValues>,
) -> NextStep {
    match running.kind {
        OperationKind::Bootstrap => bootstrap(view, supplied),
        OperationKind::EnableStorage => match view.control.stage.bootstrap() {
            None => NextStep::Bootstrap { last: false },
            Some(_) => NextStep::SealStorage,
        },
        OperationKind::EnableRaft => enable_raft(view, running),
        OperationKind::Rotate => rotate(view, running),
        OperationKind::Rewrap => NextStep::Rewrap,
        OperationKind::Retire => retire(view, running, supplied.and_then(|supplied| supplied.retires)),
        OperationKind::Close => refused("KindUnknown", "this build does not support this kind of operation"),
    }
}

/// Another bootstrap may have created keys after this request was validated. If this request supplies no keys, it
/// succeeds and changes nothing. If it supplies keys, they are compared with the existing keys.
fn bootstrap(view: &ClusterView, supplied: Option<&SuppliedValues>) -> NextStep {
    match (view.control.stage.bootstrap(), supplied) {
        (Some(first), Some(supplied)) if !supplied.has_keys() => {
            NextStep::End(OperationEnd::Done { changed: false, first })
        }
        (Some(_), None) => refused(
            "LeaderLost",
            "the leader has changed, and the new one does not know whether keys were supplied: try again",
        ),
        (None, _) | (Some(_), Some(_)) => NextStep::Bootstrap { last: true },
    }
}

/// Turns on log encryption for each group in turn. The operation reports the cutover index of the control group.
fn enable_raft(view: &ClusterView, running: &RunningOperation) -> NextStep {
    if let Some(pending) = view.groups.iter().find(|group| group.cutover.is_none()) {
        return NextStep::CutOver(pending.group);
    }
    match view.control.stage.reach(EncryptionMilestone::SealRaft, LogIndex::default()) {
        Ok(MilestoneReached::Before(first)) => {
            NextStep::End(OperationEnd::Done { changed: first > running.begun, first })
        }
        Ok(MilestoneReached::Now(_)) => NextStep::CutOver(GroupId::CONTROL),
        Err(_) => refused("NotBootstrapped", "encryption is not bootstrapped"),
    }
}

/// Installs a new key and then activates it. If an earlier operation left an installed key, that key is used.
fn rotate(view: &ClusterView, running: &RunningOperation) -> NextStep {
    let Some(purpose) = running.purpose else {
        return refused("PurposeUnknown", "the operation does not say which key to rotate");
    };
    let keys = &view.control.keys;
    let Some(replaces) = keys.active(purpose) else {
        return refused("NotBootstrapped", "there is no key to replace");
    };
    match (keys.installed(purpose), installed_by(running, purpose)) {
        (Some(key), _) => NextStep::Activate { key, replaces },
        (None, false) => NextStep::Install { purpose, replaces },
        // This operation installed a key, but the key is gone. It is not active, because activation ends the operation.
        (None, true) => refused("KeyGone", "the key installed by this operation no longer exists"),
    }
}

/// The first step closes the key, so that it encrypts nothing new. From this step, later leaders learn the key id.
fn retire(view: &ClusterView, running: &RunningOperation, requested: Option<KeyId>) -> NextStep {
    let closed = running.steps.iter().find_map(|(step, _)| step.key.filter(|_| step.kind == StepKind::Close));
    let Some(key) = closed.or(requested) else {
        return refused("LeaderLost", "the leader changed before it recorded which key to retire: try again");
    };
    if closed.is_none() {
        return NextStep::Close { key };
    }
    // If the key is unknown or not closed, still return `Retire`. Its preflight checks will report the problem.
    let blocked_by_gate = NextStep::Retire { key, closed: LogIndex::default() };
    let Some(row) = view.control.keys.get(key) else { return blocked_by_gate };
    match (row.purpose, row.state, view.group_accepting(key)) {
        (Purpose::Raft, KeyState::Closed { .. }, Some(group)) => NextStep::RaiseFloor { group, key },
        (_, KeyState::Closed { at }, _) => NextStep::Retire { key, closed: at },
        (_, KeyState::Retired { at, .. }, _) => {
            NextStep::End(OperationEnd::Done { changed: false, first: at })
        }
        (_, KeyState::Installed | KeyState::Active | KeyState::Retiring, _) => blocked_by_gate,
    }
}

fn installed_by(running: &RunningOperation, purpose: Purpose) -> bool {
    running.steps.iter().any(|(step, _)| step.kind == StepKind::Install && step.purpose == Some(purpose))
}

fn refused(name: &str, text: &str) -> NextStep {
    NextStep::End(steps::refusal(name, text))
}
