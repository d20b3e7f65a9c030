//! Raises the cluster version after a rolling upgrade (ADR 74).

use elastickv_consensus::ProposeError;
use elastickv_fsm::{ClusterVersion, Command, CommandAnswer};
use elastickv_types::{LogId, NodeName};

use crate::operations::{MAX_ATTEMPTS, Operations};
use crate::preflight::{GateProblem, version_blocker};

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum RaiseVersionError {
    #[error(transparent)]
    Propose(#[from] ProposeError),
    #[error("a membership change is in progress")]
    MembershipChanging,
    #[error("cannot raise the cluster version to {to}: {}", blockers_text(blockers))]
    Blocked { to: ClusterVersion, blockers: Vec<(NodeName, GateProblem)> },
}

fn blockers_text(blockers: &[(NodeName, GateProblem)]) -> String {
    blockers.iter().map(|(name, problem)| format!("{name}: {problem}")).collect::<Vec<_>>().join("; ")
}

impl Operations {
    /// Returns the membership that supports the version. `None` if the cluster has already reached it.
    pub async fn check_version(&self, to: ClusterVersion) -> Result<Option<LogId>, RaiseVersionError> {
        let view = self.cluster_view().await?;
        if to <= view.control.cluster_version {
            return Ok(None);
        }
        let membership = view.membership_id.filter(|_| !view.changing);
        let membership = membership.ok_or(RaiseVersionError::MembershipChanging)?;
        let reports = self.ask_members(&view).await;
        let blockers: Vec<_> = reports
            .iter()
            .filter_map(|report| Some((report.member.name.clone(), version_blocker(&view, report, to)?)))
            .collect();
        if !blockers.is_empty() {
            return Err(RaiseVersionError::Blocked { to, blockers });
        }
        Ok(Some(membership))
    }

    /// Raises the version if all voters and learners support it. Returns false if the cluster has already reached it.
    pub async fn raise_version(&self, to: ClusterVersion) -> Result<bool, RaiseVersionError> {
        for _ in 0..MAX_ATTEMPTS {
            let Some(membership) = self.check_version(to).await? else { return Ok(false) };
            // If the membership has changed meanwhile, the command is rejected and the new members are asked.
            let answer = self.parts.cluster.propose(Command::RaiseVersion { to, membership }).await?;
            if let CommandAnswer::Done(Ok(done)) = answer.result {
                return Ok(done.changed);
            }
        }
        Err(RaiseVersionError::MembershipChanging)
    }
}
