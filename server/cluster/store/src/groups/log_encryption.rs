//! The leader of a data group makes its log follow the encryption state of the control group (ADR 50).

use std::sync::Arc;
use std::time::Duration;

use elastickv_fsm::{
    ActorName, Command, CommandOrigin, GroupChange, GroupCommand, KeyIdSet, KeyState, ReasonText, UnixMillis,
};
use elastickv_types::{GroupId, OperationId, Purpose};

use super::Groups;
use super::replica::Group;
use crate::error::StoreError;

/// A cutover is rejected if the membership of the group changes at the same time.
const CUTOVER_ATTEMPTS: usize = 3;
const FOLLOW_INTERVAL: Duration = Duration::from_millis(200);

/// Failed attempts are repeated. An operation that waits for a group reports that group.
pub(super) fn start(groups: &Arc<Groups>, group: &Arc<Group>, timeout: Duration) {
    if group.id() == GroupId::CONTROL {
        return;
    }
    let context = (groups.clone(), group.clone(), timeout);
    group.handle().repeat_while_leading(
        "log encryption",
        FOLLOW_INTERVAL,
        context,
        |(groups, group, timeout)| async move {
            let follow = async {
                groups.encrypt_new_group(&group).await?;
                groups.raise_key_floor(&group).await
            };
            let followed = tokio::time::timeout(timeout, follow).await;
            Ok(followed.map_err(|_| StoreError::outcome_unknown())??)
        },
    );
}

impl Groups {
    /// Starts to encrypt the log of a data group, if the cluster encrypts its logs. This node must lead the group.
    ///
    /// If this node does not know of the cluster's cutover yet, the group is older than that cutover. The operation
    /// that enables the encryption then waits for the group.
    pub async fn encrypt_new_group(&self, group: &Arc<Group>) -> Result<(), StoreError> {
        if self.control().handle().applied().state.raft.cutover.is_none() {
            return Ok(());
        }
        for _ in 0..CUTOVER_ATTEMPTS {
            let state = group.handle().applied().state;
            if state.raft.cutover.is_some() {
                return Ok(());
            }
            let membership = state.membership.ok_or(StoreError::NoLeader)?;
            group.propose(&command(GroupChange::EnableRaft { membership })).await?;
        }
        Err(StoreError::NoLeader)
    }

    /// Makes a data group with an encrypted log reject the raft keys that are closed. This node must lead the group.
    async fn raise_key_floor(&self, group: &Arc<Group>) -> Result<(), StoreError> {
        let raft = group.handle().applied().state.raft;
        let control = self.control().handle().applied().state.control;
        let Some(control) = control.filter(|_| raft.cutover.is_some()) else { return Ok(()) };
        let closed = control.keys.iter().filter(|(key, row)| {
            row.purpose == Purpose::Raft
                && matches!(row.state, KeyState::Closed { .. })
                && !raft.floor.contains_key(key)
        });
        if let Some(keys) = KeyIdSet::new(closed.map(|(key, _)| key).collect()) {
            group.propose(&command(GroupChange::RaiseFloor { keys })).await?;
        }
        Ok(())
    }
}

/// A data group has no history of operations, so it ignores the origin.
fn command(change: GroupChange) -> Command {
    let origin = CommandOrigin {
        operation: OperationId::from_bytes([0; 16]),
        actor: ActorName::truncated("elastickv"),
        reason: ReasonText::truncated(""),
        at: UnixMillis::default(),
    };
    Command::Group(GroupCommand { origin, change })
}
