//! Admission of new nodes, and promotion of learners, in a cluster with keys.
//!
//! A new node must pass the same preflight checks as a member. A member may have to encrypt data as soon as it applies
//! its first entry. So the node is registered as a writer of all keys before it becomes a member.

use elastickv_consensus::{Member, MemberAdmission, ProposeError};
use elastickv_fsm::{EncryptionWriter, Rejection, WriterRegistryRow};
use elastickv_types::{KeyId, LoadToken, LocalEpoch};

use crate::member_report::MemberCapabilities;
use crate::operations::{DekError, Operations};
use crate::ports::{CapabilityRequest, ClusterView};
use crate::preflight::{GateFinding, GateProblem, check_candidate};

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum AdmitError {
    #[error(transparent)]
    Propose(#[from] ProposeError),
    #[error("cannot wrap a test key for it: {0}")]
    Key(#[from] DekError),
    #[error("{}", problems_text(.0))]
    NotCapable(Vec<GateFinding>),
    /// All problems are temporary: the node is still starting, or its KEK is unavailable.
    #[error("{}", problems_text(.0))]
    NotReady(Vec<GateFinding>),
    #[error("cannot register its start: {0}")]
    NotRegistered(Rejection),
    /// The node has used all its epochs for a key that is not retired.
    #[error("it has no local epochs left under key {0}")]
    NoEpoch(KeyId),
}

impl AdmitError {
    fn blocked(blockers: Vec<GateFinding>) -> Self {
        let transient =
            |problem: &GateProblem| problem.is_transient() || matches!(problem, GateProblem::NoAnswer(_));
        let all_transient = blockers.iter().all(|finding| finding.problem.as_ref().is_some_and(transient));
        // The list is empty if the node is still starting. That case is also `NotReady`.
        if all_transient { Self::NotReady(blockers) } else { Self::NotCapable(blockers) }
    }
}

fn problems_text(findings: &[GateFinding]) -> String {
    let problems = findings.iter().filter_map(|finding| finding.problem.as_ref());
    problems.map(ToString::to_string).collect::<Vec<_>>().join("; ")
}

impl Operations {
    /// Checks whether a node can become a member, and registers the node as a writer of all existing keys. If
    /// the cluster has no keys, every node is admitted.
    pub async fn admit(&self, candidate: &Member) -> Result<MemberAdmission, AdmitError> {
        let view = self.cluster_view().await?;
        let admission = MemberAdmission::at(&view.control);
        if view.control.stage.bootstrap().is_none() {
            return Ok(admission);
        }
        let request = self.probe_request(&view).await?;
        let report = self.ask(candidate, &request).await;
        let (facts, token) = check_candidate(&view, &report).map_err(AdmitError::blocked)?;
        for (key, _) in view.control.keys.unretired() {
            let epoch = epoch(&view, candidate, facts, key, token).ok_or(AdmitError::NoEpoch(key))?;
            let writer = EncryptionWriter { node: candidate.id(), epoch, token };
            self.register_writer(&view, WriterRegistryRow { key, writer })
                .await?
                .map_err(AdmitError::NotRegistered)?;
        }
        Ok(admission)
    }

    /// The preview of [`Self::admit`].
    pub async fn check_admission(&self, candidate: &Member) -> Result<(), AdmitError> {
        let view = self.cluster_view().await?;
        if view.control.stage.bootstrap().is_none() {
            return Ok(());
        }
        let precedes_invitation = !view.membership.members.contains_key(&candidate.id());
        let request = CapabilityRequest { precedes_invitation, ..self.probe_request(&view).await? };
        check_candidate(&view, &self.ask(candidate, &request).await).map(drop).map_err(AdmitError::blocked)
    }
}

/// Returns the epoch to register. If the node does not have the key yet, this function returns the epoch that the node
/// will use later.
fn epoch(
    view: &ClusterView,
    candidate: &Member,
    facts: &MemberCapabilities,
    key: KeyId,
    token: LoadToken,
) -> Option<LocalEpoch> {
    if let Some(held) = facts.key(key) {
        return Some(held.epoch);
    }
    match view.control.writers.of(key, candidate.id()) {
        None => Some(LocalEpoch::ZERO),
        Some(row) if row.token == token => Some(row.epoch),
        Some(row) => row.epoch.next(),
    }
}
