//! Checks whether the previous KEK is still needed.
//!
//! A *rewrap* wraps all keys with a new KEK. Older log entries and snapshots still contain keys that need the previous
//! KEK. A member that has not applied the rewrap also still needs that KEK.
//!
//! Comparing KEK labels is not reliable. So every member must also prove that its current KEK unwraps every key.

use elastickv_consensus::Member;
use elastickv_crypto::WrapContext;
use elastickv_fsm::{ControlState, OperationKind};
use elastickv_kek::WrappedDataKey;
use elastickv_sys::failpoint;
use elastickv_types::LogIndex;
use elastickv_types::{KekLabel, LoadToken};
use tokio::time::Instant;

use super::keys::{self, DekError};
use super::{Operations, WaitReason};
use crate::keks::{KEK_TIMEOUT, Keks};
use crate::member_report::{KekProbeResult, MemberReport};
use crate::operations::driver::GateError;
use crate::ports::{CapabilityRequest, KekProbe};

/// A rewrap, and the process and the KEK of each member that has proven that it no longer needs the previous KEK.
pub(super) type ProvenKeks = (LogIndex, Vec<Option<(LoadToken, KekLabel)>>);

/// How the KEKs of the leader relate to each other and to the DEKs.
#[derive(Clone, Debug)]
pub struct KekStanding {
    /// For a KMS, it has the permanent id of the key.
    pub current: KekLabel,
    pub previous: Option<KekLabel>,
    /// The previous KEK is another name of the current one, so it must not be destroyed.
    pub is_same_key: bool,
    /// The other KEKs that still wrap DEKs.
    pub outdated: Vec<KekLabel>,
}

/// The index of the last rewrap in the history.
pub fn rewrapped_at(control: &ControlState) -> Option<LogIndex> {
    let mut records = control.history.iter().rev().map(|(_, record)| record);
    records.find_map(|record| {
        let done = record.outcome.as_ref().ok()?;
        (record.kind == OperationKind::Rewrap && done.changed).then_some(done.first)
    })
}

impl Operations {
    /// Tests the KEKs of this node.
    pub async fn kek_standing(&self, keks: &Keks) -> Result<KekStanding, GateError> {
        let view = self.cluster_view().await?;
        let probe = keys::probe(&view, keks, &*self.parts.random).await?;
        let mut is_same_key = false;
        if let Some(previous) = &keks.previous {
            let context = WrapContext { cluster: view.cluster, key: probe.key, purpose: probe.purpose };
            match previous
                .unwrap(context, &probe.wrapped.key, probe.commitment, Instant::now() + KEK_TIMEOUT)
                .await
            {
                Err(error) if error.is_transient() => return Err(DekError::from(error).into()),
                unwrapped => is_same_key = unwrapped.is_ok(),
            }
        }
        let current = probe.wrapped.by;
        let used = view.control.keys.iter().filter_map(|(_, row)| Some(row.wrapping.as_ref()?.kek().clone()));
        let outdated = used.filter(|kek| kek.identity() != current.identity()).collect();
        Ok(KekStanding {
            current,
            previous: keks.previous.as_ref().map(|kek| kek.label()),
            is_same_key,
            outdated,
        })
    }

    /// The members that still need the previous KEK, and why. `None` if keys were never rewrapped.
    pub async fn members_needing_previous_kek(&self) -> Result<Option<Vec<WaitReason>>, GateError> {
        let view = self.cluster_view().await?;
        let Some(at) = rewrapped_at(&view.control) else { return Ok(None) };
        let now = self.now_ms();
        let reports = self.ask_members(&view).await;
        let process = |report: &MemberReport| {
            report.answer.as_ref().ok().and_then(|facts| facts.load.zip(facts.kek.clone()))
        };
        let proof = Some((at, Vec::from_iter(reports.iter().map(process))));
        // A proof costs each member calls to its KMS.
        if *self.proven_keks.lock() == proof {
            return Ok(Some(Vec::new()));
        }
        let silent = reports.iter().filter(|report| report.answer.is_err());
        let mut waiting = Vec::from_iter(silent.filter_map(|report| needs_previous_kek(report, at, now)));
        for (key, row) in view.control.keys.unretired() {
            let Some(wrapping) = &row.wrapping else { continue };
            let wrapped = WrappedDataKey { key: wrapping.wrapped().clone(), by: wrapping.kek().clone() };
            let probe = KekProbe { key, purpose: row.purpose, commitment: row.commitment, wrapped };
            // Skip members that are already listed. An unreachable member would cost one timeout per key.
            let is_listed =
                |member: &&Member| waiting.iter().any(|it| it.member.as_ref() == Some(&member.name));
            let remaining: Vec<_> = view.membership.members.values().filter(|it| !is_listed(it)).collect();
            let reports = self
                .ask_each(remaining, &CapabilityRequest { precedes_invitation: false, probe: Some(probe) })
                .await;
            waiting.extend(reports.iter().filter_map(|report| needs_previous_kek(report, at, now)));
        }
        failpoint!(WrappingsProven);
        *self.proven_keks.lock() =
            proof.filter(|(_, members)| waiting.is_empty() && members.iter().all(Option::is_some));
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
