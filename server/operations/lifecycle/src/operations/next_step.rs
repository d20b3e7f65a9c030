//! Determines the next step of the current operation.
//!
//! The result depends only on replicated state, so any leader can continue any operation.

use elastickv_fsm::{
    EncryptionMilestone, KeyState, MilestoneReached, OperationEnd, OperationKind, RunningOperation, StepKind,
};
use elastickv_types::{KeyId, LogIndex, Purpose};

use super::data_groups::DataGroupGoal;
use super::{SuppliedValues, steps};
use crate::ports::ClusterView;

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum NextStep {
    /// Create the first two keys. If `last` is set, this step ends the operation.
    Bootstrap {
        last: bool,
    },
    EncryptStorage,
    /// Propose the raft cutover of the control group. All its later log entries are encrypted.
    CutOver,
    /// End the operation once the data groups have followed the control group.
    EndAfter(DataGroupGoal, OperationEnd),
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
    /// Make the control group reject new entries that are encrypted with the key.
    RaiseFloor {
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
        OperationKind::EnableStorage => enable_storage(view, running),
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

fn enable_storage(view: &ClusterView, running: &RunningOperation) -> NextStep {
    match (view.control.stage.bootstrap(), view.control.stage.storage()) {
        (None, _) => NextStep::Bootstrap { last: false },
        (Some(_), Some(first)) if view.has_placement() => {
            NextStep::EndAfter(DataGroupGoal::KeyVersion(first), done(running, first))
        }
        (Some(_), _) => NextStep::EncryptStorage,
    }
}

/// The operation reports the cutover index of the control group.
fn enable_raft(view: &ClusterView, running: &RunningOperation) -> NextStep {
    match view.control.stage.reach(EncryptionMilestone::EncryptRaft, LogIndex::default()) {
        Ok(MilestoneReached::Before(first)) => {
            NextStep::EndAfter(DataGroupGoal::Cutover, done(running, first))
        }
        Ok(MilestoneReached::Now(_)) => NextStep::CutOver,
        Err(_) => refused("NotBootstrapped", "encryption is not bootstrapped"),
    }
}

fn done(running: &RunningOperation, first: LogIndex) -> OperationEnd {
    OperationEnd::Done { changed: first > running.begun, first }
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
    match (row.purpose, row.state, view.raft.floor.contains_key(&key)) {
        (Purpose::Raft, KeyState::Closed { .. }, false) => NextStep::RaiseFloor { key },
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
