//! The errors of requests that concern ranges. Their texts contain no keys.

use elastickv_consensus::GroupError;
use elastickv_fsm::RangeRejection;
use elastickv_store::StoreError;
use elastickv_sys::worker::WorkerError;
use elastickv_txn::WriteError;
use elastickv_types::{GroupId, NodeName};

#[derive(Clone, Debug, thiserror::Error)]
pub enum RangesError {
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Rejected(#[from] RangeRejection),
    #[error("{0} is not a member")]
    UnknownMember(NodeName),
    #[error("{0}")]
    InvalidPlacement(String),
    /// Work in a data group has failed. The cause is only text, so that no client mistakes an error of that group for
    /// an error of the control group.
    #[error("{0}")]
    Failed(String),
    #[error(
        "without {node}, data group {group} has no quorum. Start the other nodes of the group, or move the replicas \
         away first: `elastickv-admin cluster drain {node}`. If the nodes are lost for good, use \
         `elastickv-admin cluster recover`"
    )]
    QuorumLoss { node: NodeName, group: GroupId },
    #[error("{0}")]
    RecoveryRefused(String),
}

impl RangesError {
    pub(crate) fn failed(cause: impl ToString) -> Self {
        Self::Failed(cause.to_string())
    }
}

impl From<WriteError> for RangesError {
    fn from(error: WriteError) -> Self {
        Self::Store(error.into())
    }
}

impl From<GroupError> for RangesError {
    fn from(error: GroupError) -> Self {
        WriteError::Group(error).into()
    }
}

impl From<RangesError> for WorkerError {
    fn from(error: RangesError) -> Self {
        match error {
            RangesError::Store(error) => error.into(),
            // The status of the placement shows these errors.
            _ => Self { message: error.to_string(), is_transient: true },
        }
    }
}
