//! Finds out from the reports of the members whether the data groups have followed the control group (ADR 50).

use std::collections::{BTreeMap, BTreeSet};

use elastickv_consensus::ProposeError;
use elastickv_types::{FullNodeId, GroupId, KeyId, LogIndex};

use super::{Operations, WaitReason};
use crate::member_report::{MemberReport, ReplicaReport};
use crate::ports::{CapabilityRequest, ClusterView};
use crate::preflight::GroupRanges;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DataGroupGoal {
    /// Every member has reached this key version. A member that lags would store new rows of data groups in plaintext.
    KeyVersion(LogIndex),
    /// Every data group encrypts its log.
    Cutover,
    /// Every data group rejects entries that are encrypted with this key.
    Floor(KeyId),
}

impl DataGroupGoal {
    /// Everything that keeps the goal from being reached.
    pub fn obstacles(self, view: &ClusterView, reports: &[MemberReport], now_ms: u64) -> Vec<WaitReason> {
        // A replica applies only committed entries, so one replica speaks for its group.
        let groups_without = |has: &dyn Fn(&ReplicaReport) -> bool, name, text: &str| {
            let reached: BTreeSet<_> =
                replicas(reports).filter(|(_, it)| has(it)).map(|(_, it)| it.group).collect();
            let wait_for = |group: GroupId| {
                let text = format!("{}: {text}", GroupRanges::of(&view.catalog, group));
                WaitReason { group: Some(group), ..WaitReason::new(name, text, now_ms) }
            };
            view.data_groups().filter(|group| !reached.contains(group)).map(wait_for).collect()
        };
        match self {
            Self::KeyVersion(version) => {
                reports.iter().filter_map(|it| behind(it, version, now_ms)).collect()
            }
            Self::Cutover => {
                groups_without(&|it| it.cutover.is_some(), "NoCutover", "its log is not encrypted yet")
            }
            Self::Floor(key) => {
                let text = format!("it still accepts entries under key {key}");
                groups_without(&|it| it.floor.contains(&key), "NotInKeyFloor", &text)
            }
        }
    }
}

fn behind(report: &MemberReport, version: LogIndex, now_ms: u64) -> Option<WaitReason> {
    let (name, text) = match &report.answer {
        Ok(facts) if facts.key_version >= version => return None,
        Ok(_) => ("NotApplied", format!("it has not applied index {version} of the control group")),
        Err(no_answer) => ("Unreachable", no_answer.to_string()),
    };
    Some(WaitReason::of_member(report.member.name.clone(), name, text, now_ms))
}

/// The replicas of all members that have answered.
fn replicas(reports: &[MemberReport]) -> impl Iterator<Item = (FullNodeId, &ReplicaReport)> {
    let answers =
        reports.iter().filter_map(|report| Some((report.member.id(), report.answer.as_ref().ok()?)));
    answers.flat_map(|(node, facts)| facts.replicas().map(move |replica| (node, replica)))
}

fn replicas_with_data(reports: &[MemberReport]) -> BTreeSet<(FullNodeId, GroupId)> {
    replicas(reports).filter(|(_, it)| !it.is_empty).map(|(node, it)| (node, it.group)).collect()
}

impl Operations {
    /// Asks all members a second time. Returns `None` if replicas were added, filled or removed since `view` was read.
    ///
    /// Members do not answer at the same instant. After its answer, a member can get old data for a new replica, from
    /// a member that erases this data before it answers. One round of reports would then miss the data.
    pub(crate) async fn confirm_reports(
        &self,
        view: &ClusterView,
        request: &CapabilityRequest,
        first: &[MemberReport],
    ) -> Option<Vec<MemberReport>> {
        let second = self.ask_each(view.membership.members.values(), request).await;
        let later = self.cluster_view().await.ok()?;
        let assigned = |view: &ClusterView| -> Vec<_> {
            view.catalog.groups.values().map(|group| group.replicas.clone()).collect()
        };
        let is_stable =
            assigned(view) == assigned(&later) && replicas_with_data(first) == replicas_with_data(&second);
        is_stable.then_some(second)
    }

    /// The raft cutover of each data group, or `None` if no member has reported it.
    pub async fn data_group_cutovers(&self) -> Result<BTreeMap<GroupId, Option<LogIndex>>, ProposeError> {
        let (view, reports) = self.ask_all_members().await?;
        let cutover = |group| replicas(&reports).find_map(|(_, it)| it.cutover.filter(|_| it.group == group));
        Ok(view.data_groups().map(|group| (group, cutover(group))).collect())
    }

    /// What the data groups still have to do to reach the goal.
    pub(super) async fn obstacles(&self, view: &ClusterView, goal: DataGroupGoal) -> Vec<WaitReason> {
        if !view.has_placement() {
            return Vec::new();
        }
        let reports = self.ask_members(view).await;
        match goal {
            // The preflight checks come next. They refuse the retirement at once and name the silent member.
            DataGroupGoal::Floor(_) if reports.iter().any(|report| report.answer.is_err()) => Vec::new(),
            _ => goal.obstacles(view, &reports, self.now_ms()),
        }
    }
}
