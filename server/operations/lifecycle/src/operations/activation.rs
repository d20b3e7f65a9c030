//! Decides when a new key can become active, so that members begin to encrypt with it.
//!
//! A majority of the voters must have the key. All other members must have it too, unless they are *lost*. A member is
//! lost if it has been unreachable for [`LOST_AFTER`]. So a short restart delays a rotation, but a dead member does not
//! block it.

use std::collections::BTreeMap;
use std::time::Duration;

use elastickv_sys::clock::MonotonicTime;
use elastickv_types::{FullNodeId, KeyId, NodeName};

use crate::member_report::MemberReport;
use crate::ports::ClusterView;

pub const LOST_AFTER: Duration = Duration::from_secs(10);

/// For each unreachable member, the time at which it first failed to answer.
#[derive(Clone, Default, Debug)]
pub struct UnreachableMembers(BTreeMap<FullNodeId, MonotonicTime>);

impl UnreachableMembers {
    pub fn record(&mut self, reports: &[MemberReport], now: MonotonicTime) {
        for report in reports {
            let id = report.member.id();
            match &report.answer {
                Ok(_) => drop(self.0.remove(&id)),
                Err(_) => drop(self.0.entry(id).or_insert(now)),
            }
        }
    }

    fn is_lost(&self, id: FullNodeId, now: MonotonicTime) -> bool {
        self.0.get(&id).is_some_and(|since| now.since(*since) >= LOST_AFTER)
    }
}

/// The members that must still get the key before the key can become active.
pub fn members_without_key(
    view: &ClusterView,
    key: KeyId,
    reports: &[MemberReport],
    unreachable: &UnreachableMembers,
    now: MonotonicTime,
) -> Vec<NodeName> {
    let has_key = |report: &MemberReport| report.answer.as_ref().is_ok_and(|facts| facts.has_unwrapped(key));
    let voter_has_key =
        |id: &FullNodeId| reports.iter().any(|report| report.member.id() == *id && has_key(report));
    let quorum = view
        .membership
        .voters
        .iter()
        .all(|voters| voters.iter().filter(|voter| voter_has_key(voter)).count() > voters.len() / 2);
    let without = reports.iter().filter(|report| !has_key(report));
    let required = without.filter(|report| !quorum || !unreachable.is_lost(report.member.id(), now));
    required.map(|report| report.member.name.clone()).collect()
}
