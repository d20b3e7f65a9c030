//! Decides whether this node is ready. `/readyz`, the gRPC health service and `cluster status` all use this result.

use std::sync::atomic::Ordering;
use std::time::Duration;

use elastickv_consensus::{GroupRole, GroupWaitReason};
use elastickv_keyring::{KeyLookupError, KeyState, KeyStatus};
use elastickv_types::Purpose;

use super::Node;

use crate::keys::KeyManager;

/// A running node is not ready if it has not applied the commits of this time.
const MAX_LAG: Duration = Duration::from_secs(30);

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{name}: {message}")]
pub struct NotReadyReason {
    pub name: &'static str,
    pub message: String,
}

impl NotReadyReason {
    fn new(name: &'static str, message: impl ToString) -> Self {
        Self { name, message: message.to_string() }
    }

    pub fn starting() -> Self {
        Self::new("Starting", "the node is still starting")
    }

    /// If the node waits for a key, the message also says why the key cannot be unwrapped.
    pub fn waiting(what: GroupWaitReason, keys: Option<&KeyManager>) -> Self {
        if let GroupWaitReason::Key(KeyLookupError::NotUnwrapped { key, .. }) = what
            && let Some(cause) = keys.and_then(|keys| keys.unwrapper.last_error(key))
        {
            return Self::new("Waiting", format!("{what}: {cause}"));
        }
        Self::new("Waiting", what)
    }
}

impl Node {
    /// Why this node is not ready. Empty if it is ready.
    pub fn reasons(&self) -> Vec<NotReadyReason> {
        let (group, state) = (self.control_group().status(), &self.serving_state);
        let mut reasons = Vec::new();
        if self.identity.cluster().is_none() || group.membership.members.is_empty() {
            reasons.push(NotReadyReason::new("NoCluster", "the node does not belong to a cluster yet"));
        } else if let Some(by) = self.removed_by() {
            let text = format!("according to {by}, this node was removed from the cluster");
            reasons.push(NotReadyReason::new("Removed", text));
        } else if let Some(fault) = &group.fault {
            reasons.push(NotReadyReason::new("Fault", fault));
        } else if group.role == GroupRole::Leader && !group.has_quorum {
            reasons
                .push(NotReadyReason::new("NoQuorum", "no quorum: a majority of the voters does not answer"));
        } else if !group.has_quorum {
            reasons.push(NotReadyReason::new("NoLeader", "no quorum: no leader is known"));
        } else if !state.serving.load(Ordering::SeqCst) {
            reasons.push(NotReadyReason::starting());
        } else if !self.store.groups().control().clock().is_synchronized() {
            let text = "the cluster's time is unknown: the clocks of a majority of the voters must agree";
            reasons.push(NotReadyReason::new("UnknownTime", text));
        }
        let lag = self.control_group().apply_lag().time;
        if let Some(waiting) = group.waiting {
            reasons.push(NotReadyReason::waiting(waiting, self.keys.as_ref()));
        } else if let Some(key) = self.missing_key().or_else(|| self.missing_older_key()) {
            reasons.push(NotReadyReason::new("Waiting", key));
        } else if state.awaits_encryption() && self.control_state().rewritten().is_some() {
            reasons.push(NotReadyReason::new("Waiting", "the node is confirming that encryption is enabled"));
        } else if state.awaits_encryption() {
            let text = "require-encryption is set, and the cluster is still enabling encryption; \
                        `elastickv-admin encryption enable-storage-envelope --dry-run` shows what prevents it";
            reasons.push(NotReadyReason::new("Waiting", text));
        } else if lag > MAX_LAG {
            let text = format!("the commits of the last {} s are not applied yet", lag.as_secs());
            reasons.push(NotReadyReason::new("CatchingUp", text));
        }
        // Later replicas do not count, because the node serves their keys by forwarding.
        if let Some(group) = self.hosting.catching_up() {
            reasons.push(NotReadyReason::new(
                "CatchingUp",
                format!("the replica of group {group} is behind its leader"),
            ));
        }
        if state.is_leaving() {
            reasons.push(NotReadyReason::new("Stopping", "the node is stopping"));
        } else if state.is_draining() {
            reasons.push(NotReadyReason::new("Draining", "the node is draining"));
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
        let keys = self.keys.as_ref().filter(|_| !self.serving_state.serving.load(Ordering::SeqCst))?;
        let is_missing =
            |it: &KeyStatus| it.purpose == Purpose::Storage && it.state > KeyState::Active && !it.unwrapped;
        let KeyStatus { key, .. } = keys.store.status().into_iter().find(is_missing)?;
        let reason = keys.unwrapper.last_error(key).unwrap_or_else(|| "unwrapping is in progress".to_owned());
        Some(format!("waiting for a key: the older storage key {key} is not unwrapped: {reason}"))
    }
}
