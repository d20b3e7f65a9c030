//! Keeps the voters of the control group complete, and spread over the zones.

use std::collections::BTreeSet;

use elastickv_proto::v1::{self, DescribeResponse};

use crate::{Answers, CONTROL};

const MIN_VOTERS: usize = 3;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct VoterChange {
    pub promote: String,
    /// The voter that becomes a learner in the same step.
    pub demote: Option<String>,
}

/// Only a cluster that has removed a member gains voters. Otherwise, its operator has chosen their number.
pub fn next_voter_change(
    answers: &[&DescribeResponse],
    has_removed_members: bool,
    dead_after_ms: u64,
) -> Option<VoterChange> {
    let answers = Answers(answers);
    let (leader, group) = answers.leader(CONTROL).filter(|(_, group)| !group.membership_pending)?;
    let (voters, learners): (Vec<_>, Vec<_>) = group.members.iter().partition(|member| member.voter);
    let is_fit = |learner: &&v1::Member| {
        answers.impairments(group, learner).is_empty()
            && answers.of(&learner.name).is_some_and(|node| node.ready)
    };
    let crowding = |member: &v1::Member| answers.voters_in(group, answers.zone_of(member));
    let learner =
        learners.into_iter().filter(is_fit).min_by_key(|learner| (crowding(learner), &learner.name))?;
    let change = |demote: Option<&v1::Member>| {
        Some(VoterChange { promote: learner.name.clone(), demote: demote.map(|voter| voter.name.clone()) })
    };

    let followers = voters.iter().copied().filter(|voter| voter.name != leader.node_name);
    if let Some(dead) = followers
        .clone()
        .find(|voter| voter.last_contact_ms >= Some(dead_after_ms) && answers.of(&voter.name).is_none())
    {
        return change(Some(dead));
    }
    if has_removed_members && (voters.len() < MIN_VOTERS || voters.len().is_multiple_of(2)) {
        return change(None);
    }
    let are_zones_known = voters.iter().chain([&learner]).all(|member| answers.zone_of(member).is_some());
    let crowded = followers.max_by_key(|voter| crowding(voter))?;
    change(Some(crowded)).filter(|_| are_zones_known && crowding(crowded) > crowding(learner) + 1)
}

impl<'a> Answers<'a> {
    fn zone_of(self, member: &v1::Member) -> Option<&'a str> {
        self.of(&member.name).map(|node| node.zone.as_str()).filter(|zone| !zone.is_empty())
    }

    fn voters_in(self, group: &v1::Group, zone: Option<&str>) -> usize {
        group.members.iter().filter(|member| member.voter && self.zone_of(member) == zone).count()
    }

    pub(crate) fn critical_zone(self) -> Option<String> {
        let (_, group) = self.leader(CONTROL)?;
        let zones = BTreeSet::from_iter(group.members.iter().filter_map(|member| self.zone_of(member)));
        let voters = group.members.iter().filter(|member| member.voter).count();
        let critical = zones.iter().find(|zone| voters - self.voters_in(group, Some(zone)) <= voters / 2);
        critical.filter(|_| zones.len() > 1).map(|zone| (*zone).to_owned())
    }
}
