//! Proposes the commands of a move on the leader of a group.

use elastickv_fsm::{Command, CommandAnswer, OwnershipCommand, RangeRejection};
use elastickv_store::{Call, Group, Procedure, Router, StoreError};
use elastickv_txn::{DiskUse, WriteError};
use elastickv_types::GroupId;

use super::{MoveError, garbage};

/// A repeated command either has no further effect, or is rejected.
#[derive(Debug)]
pub(super) struct ProposeOwnership;

impl Procedure for ProposeOwnership {
    const NAME: &'static str = "ranges.propose-ownership";
    type Request = OwnershipCommand;
    type Response = Result<(), RangeRejection>;

    async fn execute(
        &self,
        Call { router, group, .. }: Call<'_>,
        command: &OwnershipCommand,
    ) -> Result<Self::Response, StoreError> {
        match command {
            OwnershipCommand::BeginImport { span, .. } => {
                // The keys may have left this group only a moment ago.
                garbage::clear(group, span).await?;
                group.check_admission(DiskUse::Grows).map_err(WriteError::from)?;
                router.groups().encrypt_new_group(group).await?;
            }
            OwnershipCommand::Adopt { up_to, .. } => {
                router.groups().encrypt_new_group(group).await?;
                // The source may have served reads up to this timestamp, so new writes need higher timestamps.
                group.clock().advance_to(*up_to);
            }
            OwnershipCommand::Reassign { .. } if group.id() != GroupId::CONTROL => {
                router.groups().encrypt_new_group(group).await?
            }
            OwnershipCommand::EndRestore { commit_ts, .. } => {
                let written = group.handle().with_state(|state| state.ownership.restore.as_ref()?.commit_ts);
                group.clock().advance_to(written.unwrap_or_default().max(*commit_ts));
            }
            _ => {}
        }
        propose_here(group, command.clone()).await
    }
}

/// Proposes a command to a group that this node leads.
pub async fn propose_here(
    group: &Group,
    command: OwnershipCommand,
) -> Result<Result<(), RangeRejection>, StoreError> {
    match group.propose(&Command::Ownership(command)).await? {
        CommandAnswer::Ranges(answer) => Ok(answer.map(drop)),
        _ => Err(StoreError::outcome_unknown()),
    }
}

/// Proposes a command to any group.
pub async fn propose(router: &Router, group: GroupId, command: &OwnershipCommand) -> Result<(), MoveError> {
    Ok(router.call_group(&ProposeOwnership, group, command, router.request_timeout()).await??)
}
