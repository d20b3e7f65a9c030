//! Checks whether the previous KEK is still needed.
//!
//! A *rewrap* wraps all keys with a new KEK. Older log entries and snapshots still contain keys that need the previous
//! KEK. A member that has not applied the rewrap also still needs that KEK.
//!
//! Comparing KEK labels is not reliable. So every member must also prove that its current KEK unwraps every key.

use elastickv_consensus::Member;
use elastickv_fsm::{ControlState, OperationKind};
use elastickv_kek::WrappedDataKey;
use elastickv_sys::failpoint;
use elastickv_types::LogIndex;

use super::{Operations, WaitReason};
use crate::member_report::{KekProbeResult, MemberReport};
use crate::operations::driver::GateError;
use crate::ports::{CapabilityRequest, KekProbe};

/// The index of the last rewrap in the history.
fn rewrapped_at(control: &ControlState) -> Option<LogIndex> {
    let mut records = control.history.iter().rev().map(|(_, record)| record);
    records.find_map(|record| {
        let done = record.outcome.as_ref().ok()?;
        (record.kind == OperationKind::Rewrap && done.changed).then_some(done.first)
    })
}

impl Operations {
    /// The members that still need the previous KEK, and why. `None` if keys were never rewrapped.
    pub async fn members_needing_previous_kek(&self) -> Result<Option<Vec<WaitReason>>, GateError> {
        let view = self.cluster_view().await?;
        let Some(at) = rewrapped_at(&view.control) else { return Ok(None) };
        let now = self.now_ms();
        let mut waiting: Vec<WaitReason> = Vec::new();
        for (key, row) in view.control.keys.unretired() {
            let Some(wrapping) = &row.wrapping else { continue };
            let wrapped = WrappedDataKey { key: wrapping.wrapped().clone(), by: wrapping.kek().clone() };
            let probe = KekProbe { key, purpose: row.purpose, commitment: row.commitment, wrapped };
            // Skip members that are already listed. An unreachable member would cost one timeout per key.
            let is_listed =
                |member: &&Member| waiting.iter().any(|it| it.member.as_ref() == Some(&member.name));
            let remaining: Vec<_> = view.membership.members.values().filter(|it| !is_listed(it)).collect();
            let reports = self.ask_each(remaining, &CapabilityRequest { probe: Some(probe) }).await;
            waiting.extend(reports.iter().filter_map(|report| needs_previous_kek(report, at, now)));
        }
        failpoint!(WrappingsProven);
        Ok(Some(waiting))
    }
}

/// The first reason why a member still needs the previous KEK.
fn needs_previous_kek(report: &MemberReport, at: LogIndex, now_ms: u64) -> Option<WaitReason> {
    let wait = |name, text: &str| Some(WaitReason::of_member(report.member.name.clone(), name, text, now_ms));
    let facts = match &report.answer {
        Ok(facts) => facts,
        Err(no_answer) => return wait("Unreachable", &no_answer.0),
    };
    match &facts.probe {
        KekProbeResult::UnwrappedByPrevious => wait("KekIsPrevious", "it unwraps keys with its previous KEK"),
        KekProbeResult::Unavailable(text) => wait("KekUnavailable", text),
        KekProbeResult::Refused(text) => wait("KekRefused", text),
        KekProbeResult::Mismatch | KekProbeResult::NotAsked => {
            wait("KekMismatch", "its current KEK cannot unwrap the keys")
        }
        KekProbeResult::NoKek => wait("NoKek", "it has no KEK"),
        // The member may still store keys that are wrapped by the previous KEK.
        KekProbeResult::Unwrapped if facts.control_index < Some(at) => wait(
            "NotApplied",
            &format!("it has applied index {}, but must reach {at}", facts.control.applied),
        ),
        KekProbeResult::Unwrapped if facts.control.snapshot.is_some_and(|snapshot| snapshot < at) => {
            wait("SnapshotBefore", &format!("its snapshot is older than index {at}"))
        }
        KekProbeResult::Unwrapped if facts.control.first_log <= at => wait(
            "LogBefore",
            &format!("its log starts at index {}, but must start after {at}", facts.control.first_log),
        ),
        KekProbeResult::Unwrapped => None,
    }
}
