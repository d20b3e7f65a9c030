//! Membership changes.
//!
//! A change is sent to the leader. It is retried while the error is temporary. Examples are a leader change,
//! another change in progress, or a learner that is still too far behind.

use std::time::Duration;

use anyhow::{Context, Result};
use elastickv_proto as pb;
use pb::raft_admin_client::RaftAdminClient;
use tonic::Status;

use crate::client::CallError;
use crate::client::Channel;
use crate::cluster::Cluster;
use crate::links::NodeIndex;
use crate::wait::{self, PermanentError, TIMEOUT};

/// Temporary errors: the change may succeed later.
const RETRYABLE_REASONS: [&str; 10] = [
    "NotLeader",
    "NoLeader",
    "NoQuorum",
    "NotReady",
    "ChangeInProgress",
    "LaggingLearner",
    "OutcomeUnknown",
    "TransferTimedOut",
    // The new node was just started and does not listen yet.
    "Unreachable",
    // With `--require-encryption`, a new cluster encrypts itself while members are added.
    "OperationRunning",
];

const CALL_TIMEOUT: Duration = Duration::from_secs(20);

impl Cluster {
    pub async fn add_learner(&self, candidates: &[NodeIndex], index: NodeIndex) -> Result<()> {
        let (id, address) = (self.node(index).name.clone(), self.node(index).advertised.to_string());
        self.call_leader(candidates, &format!("add {id}"), async |admin| {
            let (id, address) = (id.clone(), address.clone());
            admin.add_learner(pb::RaftAdminAddLearnerRequest { id, address, previous_index: 0 }).await
        })
        .await
    }

    pub async fn promote(&self, candidates: &[NodeIndex], index: NodeIndex) -> Result<()> {
        let id = self.node(index).name.clone();
        self.call_leader(candidates, &format!("promote {id}"), async |admin| {
            let request = pb::RaftAdminPromoteLearnerRequest { id: id.clone(), ..Default::default() };
            admin.promote_learner(request).await
        })
        .await
    }

    pub async fn remove(&self, candidates: &[NodeIndex], index: NodeIndex) -> Result<()> {
        let id = self.node(index).name.clone();
        self.call_leader(candidates, &format!("remove {id}"), async |admin| {
            admin.remove_server(pb::RaftAdminRemoveServerRequest { id: id.clone(), previous_index: 0 }).await
        })
        .await
    }

    /// Call the leader and retry until the call succeeds or fails permanently.
    async fn call_leader<T>(
        &self,
        candidates: &[NodeIndex],
        what: &str,
        call: impl AsyncFn(&mut RaftAdminClient<Channel>) -> Result<T, Status>,
    ) -> Result<()> {
        wait::until(what, TIMEOUT, || async {
            let leader = self.leader_among(candidates, TIMEOUT).await?;
            let mut admin = self.node(leader).client().raft_admin();
            let response = tokio::time::timeout(CALL_TIMEOUT, call(&mut admin)).await.context("no answer")?;
            let Err(error) = response.map_err(CallError::from) else { return Ok(()) };
            let is_retryable = error.reason.is_empty() || RETRYABLE_REASONS.contains(&error.reason.as_str());
            Err(if is_retryable { error.into() } else { PermanentError(error.to_string()).into() })
        })
        .await
    }
}
