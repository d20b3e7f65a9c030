//! The stage and the keys of the nodes, and whether all nodes agree.

use std::collections::BTreeMap;
use std::fmt;

use anyhow::{Context, Result, ensure};
use elastickv_proto::v1::encryption_stage::Name;
use elastickv_proto::v1::{EncryptionStatusResponse, KeyState, Purpose};
use elastickv_tests::cluster::{Cluster, Node};
use elastickv_tests::wait::{self, TIMEOUT};

use super::command::KeyCommand;

/// The stage and the keys that a node has applied.
#[derive(Clone, PartialEq, Eq)]
pub struct EncryptionState {
    pub stage: Name,
    pub keys: BTreeMap<u32, (Purpose, KeyState)>,
}

impl fmt::Debug for EncryptionState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let key = |(id, (purpose, state)): (&u32, &(Purpose, KeyState))| {
            format!("{id} {} {}", purpose.as_str_name(), state.as_str_name())
        };
        write!(f, "{} with {:?}", self.stage.as_str_name(), self.keys.iter().map(key).collect::<Vec<_>>())
    }
}

impl EncryptionState {
    pub async fn of(node: &Node) -> Result<Self> {
        Ok(Self::reported(&node.client().encryption_status().await?))
    }

    fn reported(status: &EncryptionStatusResponse) -> Self {
        let stage = status.facts.as_ref().and_then(|facts| facts.stage).unwrap_or_default().name();
        let keys = status.keys.iter().map(|key| (key.key_id, (key.purpose(), key.state()))).collect();
        Self { stage, keys }
    }

    fn count(&self, purpose: Purpose, state: KeyState) -> usize {
        self.keys.values().filter(|key| **key == (purpose, state)).count()
    }

    /// Check that no key is missing and that the state is valid. Three states are valid: the state before the command,
    /// the state after the command, and a new key that is installed but not yet active.
    pub fn check_between(&self, before: &EncryptionState, command: KeyCommand) -> Result<()> {
        let stages = [before.stage, stage_after(before.stage, command)];
        ensure!(stages.contains(&self.stage), "{command:?} led from {before:?} to {self:?}");
        let lost = before.keys.keys().find(|key| !self.keys.contains_key(key));
        ensure!(lost.is_none(), "{command:?} lost key {lost:?}");
        let new_keys = self.keys.len() - before.keys.len();
        let all_or_none = if command == KeyCommand::Bootstrap { new_keys != 1 } else { true };
        ensure!(all_or_none && new_keys <= command.new_keys(), "{command:?} led to {new_keys} new keys");
        for purpose in [Purpose::Storage, Purpose::Raft] {
            let active = self.count(purpose, KeyState::Active);
            let installed = self.count(purpose, KeyState::Installed);
            ensure!(active == usize::from(!self.keys.is_empty()), "{active} active keys: {self:?}");
            ensure!(installed <= 1, "{installed} keys of one purpose are installed: {self:?}");
        }
        Ok(())
    }

    pub fn check_no_installed_key(&self) -> Result<()> {
        let installed = self.keys.values().any(|(_, state)| *state == KeyState::Installed);
        ensure!(!installed, "a key is still installed: {self:?}");
        Ok(())
    }
}

pub fn stage_after(before: Name, command: KeyCommand) -> Name {
    match command {
        KeyCommand::Bootstrap => Name::Bootstrapped,
        KeyCommand::EnableStorage => Name::StorageEncrypted,
        KeyCommand::EnableRaft => Name::FullyEncrypted,
        _ => before,
    }
}

/// Wait until all nodes have the same stage and keys. Each node must also have unwrapped all keys, and must be
/// registered for each key with its current epoch.
pub async fn wait_for_same_state(cluster: &Cluster) -> Result<EncryptionState> {
    wait::until("the same keys on every node", TIMEOUT, || async {
        let mut first: Option<(EncryptionState, _, _)> = None;
        for node in cluster.nodes() {
            let status = node.client().encryption_status().await?;
            let facts = status.facts.clone().context("the node reports no facts")?;
            for key in &facts.keys {
                let (id, epoch) = (key.key_id, key.local_epoch);
                ensure!(key.unwrapped, "{} has not unwrapped key {id}", node.name);
                let registered = key.registered_epoch == Some(epoch);
                ensure!(registered, "{} is not registered under key {id}, epoch {epoch}", node.name);
            }
            let reported = (EncryptionState::reported(&status), facts.fingerprint, facts.control_index);
            ensure!(reported.0.keys.len() == facts.keys.len(), "{} does not have all keys", node.name);
            ensure!(status.running.is_none(), "according to {}, an operation is running", node.name);
            let first = first.get_or_insert_with(|| reported.clone());
            ensure!(*first == reported, "{} has {reported:?}, but another node has {first:?}", node.name);
        }
        first.map(|(encryption_state, ..)| encryption_state).context("there are no nodes")
    })
    .await
}
