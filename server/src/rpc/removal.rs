//! Refuses the removal of a member if a group would stop committing without it.

use std::collections::BTreeSet;

use elastickv_consensus::MembershipChangeError;
use elastickv_health::{GroupHealth, Impairment};
use elastickv_ranges::RangesError;
use elastickv_sys::safety_rules::SafetyRule;
use elastickv_types::NodeName;

use crate::error_response::ErrorResponse;
use crate::node::Node;

impl Node {
    pub(super) async fn check_removal(&self, name: &NodeName) -> Result<(), ErrorResponse> {
        let control = self.control_group();
        let status = control.status();
        // The control group refuses a second change anyway.
        if status.membership_pending || SafetyRule::ReconfigurationCheck.is_disabled() {
            return Ok(());
        }
        let (members, data_groups) = if self.store.groups().catalog().groups.is_empty() {
            let timeout = control.config().election_timeout;
            let heard =
                status.progress.iter().filter(|member| member.last_contact.is_none_or(|age| age <= timeout));
            (heard.map(|member| member.id).collect(), BTreeSet::new())
        } else {
            let survey = async { self.balancer.leader().await?.complete_survey().await };
            let survey = survey.await.map_err(|error| self.ranges_refusal(error))?;
            (survey.answering_members(), survey.groups_that_count_on(name.full_id()))
        };
        let health = self.judge_health(members).await;
        let mut groups = data_groups.into_iter();
        if let Some(group) = groups.find(|id| !keeps_majority(health.group(id.get()), name.as_str())) {
            return Err(self.ranges_refusal(RangesError::QuorumLoss { node: name.clone(), group }));
        }
        check_disks(health.control(), name.as_str()).map_err(|error| ErrorResponse::change(control, error))
    }
}

/// A data group drops the replica only afterwards, so it needs a majority of its present voters.
fn keeps_majority(group: &GroupHealth, node: &str) -> bool {
    let others = group.voters.keys().filter(|voter| *voter != node).count();
    others - group.unfit_to_replace(node).len() > group.voters.len() / 2
}

/// The control group tests the answers and the logs of its voters itself, during the change. It does not see their disks.
fn check_disks(control: &GroupHealth, node: &str) -> Result<(), MembershipChangeError> {
    let unfit = control.unfit_to_replace(node);
    let has_bad_disk = control.impaired().any(|(name, cause)| {
        unfit.contains(name) && matches!(cause, Impairment::FullDisk | Impairment::SlowDisk)
    });
    let voters = control.voters.keys().filter(|voter| *voter != node).count();
    if has_bad_disk && control.voters.contains_key(node) && voters - unfit.len() <= voters / 2 {
        return Err(MembershipChangeError::QuorumLoss { removed: node.to_owned(), voters, silent: unfit });
    }
    Ok(())
}
