//! Decides whether this node is ready. `/readyz`, the gRPC health service and `cluster status` all use this result.

use std::time::Duration;

use elastickv_consensus::GroupWaitReason;
use elastickv_keyring::{KeyLookupError, KeyState, KeyStatus};
use elastickv_types::Purpose;

use super::Node;

use crate::keys::KeyManager;

/// A running node is not ready if it has not applied the commits of this time.
const MAX_LAG: Duration = Duration::from_secs(30);

/// Operators and scripts see these names.
#[derive(Clone, Copy, PartialEq, Eq, Debug, derive_more::Display)]
pub enum NotReadyKind {
    Starting,
    Locked,
    NoCluster,
    Removed,
    Fault,
    NoQuorum,
    NoLeader,
    NoCommit,
    NoWorkingGroup,
    UnknownTime,
    Waiting,
    CatchingUp,
    Stopping,
    Draining,
}

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{kind}: {message}")]
pub struct NotReadyReason {
    pub kind: NotReadyKind,
    pub message: String,
}

impl NotReadyReason {
    pub fn new(kind: NotReadyKind, message: impl ToString) -> Self {
        Self { kind, message: message.to_string() }
    }

    pub fn starting() -> Self {
        Self::new(NotReadyKind::Starting, "the node is still starting")
    }

    /// If the node waits for a key, the message also says why the key cannot be unwrapped.
    pub fn waiting(what: GroupWaitReason, keys: Option<&KeyManager>) -> Self {
        if let GroupWaitReason::Key(KeyLookupError::NotUnwrapped { key, .. }) = what
            && let Some(cause) = keys.and_then(|keys| keys.unwrapper.last_error(key))
        {
            return Self::new(NotReadyKind::Waiting, format!("{what}: {cause}"));
        }
        Self::new(NotReadyKind::Waiting, what)
    }
}

impl Node {
    /// Why this node is not ready. Empty if it is ready.
    pub fn reasons(&self) -> Vec<NotReadyReason> {
        let (group, state) = (self.control_group().status(), &self.serving_state);
        let mut reasons = Vec::new();
        if self.identity.cluster().is_none() || group.membership.members.is_empty() {
            reasons.push(NotReadyReason::new(
                NotReadyKind::NoCluster,
                "the node does not belong to a cluster yet",
            ));
        } else if let Some(by) = self.removed_by() {
            let text = format!("according to {by}, this node was removed from the cluster");
            reasons.push(NotReadyReason::new(NotReadyKind::Removed, text));
        } else if let Some(fault) = &group.fault {
            reasons.push(NotReadyReason::new(NotReadyKind::Fault, fault));
        } else if let Some(outage) = self.outage() {
            reasons.push(outage);
        } else if !state.is_serving() {
            reasons.push(NotReadyReason::starting());
        } else if !self.store.groups().control().clock().is_synchronized() {
            let text = "the cluster's time is unknown: the clocks of a majority of the voters must agree";
            reasons.push(NotReadyReason::new(NotReadyKind::UnknownTime, text));
        }
        let lag = self.control_group().apply_lag().time;
        if let Some(waiting) = group.waiting {
            reasons.push(NotReadyReason::waiting(waiting, self.keys.as_ref()));
        } else if let Some(key) = self.missing_key().or_else(|| self.missing_older_key()) {
            reasons.push(NotReadyReason::new(NotReadyKind::Waiting, key));
        } else if state.awaits_encryption() && self.control_state().rewritten().is_some() {
            reasons.push(NotReadyReason::new(
                NotReadyKind::Waiting,
                "the node is confirming that encryption is enabled",
            ));
        } else if state.awaits_encryption() {
            let text = "require-encryption is set, and the cluster is still enabling encryption; \
                        `elastickv-admin encryption enable-storage-envelope --dry-run` shows what prevents it";
            reasons.push(NotReadyReason::new(NotReadyKind::Waiting, text));
        } else if lag > MAX_LAG {
            let text = format!("the commits of the last {} s are not applied yet", lag.as_secs());
            reasons.push(NotReadyReason::new(NotReadyKind::CatchingUp, text));
        }
        // Later replicas do not count, because the node serves their keys by forwarding.
        if let Some(group) = self.hosting.catching_up() {
            reasons.push(NotReadyReason::new(
                NotReadyKind::CatchingUp,
                format!("the replica of group {group} is behind its leader"),
            ));
        }
        if state.is_leaving() {
            reasons.push(NotReadyReason::new(NotReadyKind::Stopping, "the node is stopping"));
        } else if state.is_draining() {
            reasons.push(NotReadyReason::new(NotReadyKind::Draining, "the node is draining"));
        }
        reasons
    }

    /// The source that reported the removal of this node: another member, or this node's own log.
    fn removed_by(&self) -> Option<String> {
        let by_log = || self.control_group().was_removed(self.me()).then(|| "its own log".to_owned());
        self.peers.removed_by.lock().clone().or_else(by_log)
    }

    /// If the cluster requires encryption and this node has no usable key, this method returns the reason.
    fn missing_key(&self) -> Option<String> {
        let keys = self.keys.as_ref()?;
        let keyring = keys.store.keyring();
        let encrypts_entries = self.control_group().applied().state.raft.cutover.is_some();
        let encrypted = [(Purpose::Storage, keys.store.encrypts_rows()), (Purpose::Raft, encrypts_entries)];
        let missing =
            |&(purpose, encrypted): &(Purpose, bool)| encrypted && keyring.encrypting_key(purpose).is_none();
        let (purpose, _) = encrypted.into_iter().find(missing)?;
        let pending = keys.unwrapper.pending_keys().into_iter().find(|(key, _)| key.purpose == purpose);
        Some(match pending {
            Some((key, reason)) => {
                format!("waiting for a key: {purpose} key {} is not unwrapped: {reason}", key.key)
            }
            None => format!("waiting for a key: this node may not encrypt under any {purpose} key yet"),
        })
    }

    /// Stored values can still need a key that was replaced. Without that key, their reads fail.
    fn missing_older_key(&self) -> Option<String> {
        // `status` can wait for the disk, so only a starting node calls it. It keeps the keys that it has unwrapped.
        let keys = self.keys.as_ref().filter(|_| !self.serving_state.is_serving())?;
        let is_missing =
            |it: &KeyStatus| it.purpose == Purpose::Storage && it.state > KeyState::Active && !it.unwrapped;
        let KeyStatus { key, .. } = keys.store.status().into_iter().find(is_missing)?;
        let reason = keys.unwrapper.last_error(key).unwrap_or_else(|| "unwrapping is in progress".to_owned());
        Some(format!("waiting for a key: the older storage key {key} is not unwrapped: {reason}"))
    }
}
