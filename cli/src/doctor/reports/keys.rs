//! Findings about keys: from the status of the members, and from a test of their KEKs.

use elastickv_types::ErrorReason;

use super::{Finding, Severity};
use crate::encryption::reports::{
    EncryptionStage, EncryptionStatusReport, FindingView, JudgementView, PreviousKekView,
};
use crate::error::Code;

/// These preflight checks find problems that the rest of `doctor` cannot find.
const EXTRA_CHECKS: [&str; 4] = ["kek-unwraps-probe", "file-system", "short-id-unique", "epoch-headroom"];

pub fn of_encryption(report: &EncryptionStatusReport) -> Vec<Finding> {
    let mut found: Vec<Finding> = report.warnings().iter().map(Finding::of).collect();
    let encrypted = report.stage.is_some_and(|stage| stage != EncryptionStage::Cleartext);
    // If nothing is encrypted, nodes do not need to support encryption.
    found.retain(|finding| encrypted || finding.code != Code::NotCapable);
    // Only the first query shows whether a member is down. A later call that fails shows nothing about it.
    found.retain(|finding| finding.code != Code::MemberSilent);
    for finding in &mut found {
        specialize_command(report, finding);
    }
    if let Some(error) = report.problem().filter(|error| error.code() == Code::StateDiffers) {
        found.push(Finding::new(error.code(), "cluster", error.message()));
    }
    if report.previous_kek.as_ref().is_some_and(PreviousKekView::is_needed) {
        let text = "the previous KEK is still needed: do not remove --kek-previous";
        found.push(Finding::new(Code::PreviousKekNeeded, "cluster", text).with_severity(Severity::Note));
    }
    found.extend(incomplete_encryption(report));
    for cause in report.exposure.needs_action() {
        let remedy = cause.remedy.as_deref().unwrap_or_default().replace("elastickv-admin", "{cli}");
        found.push(Finding::new(Code::Exposed, &cause.name, &cause.message).with_try(remedy));
    }
    found
}

/// Inserts the affected node or key into the suggested command.
fn specialize_command(report: &EncryptionStatusReport, finding: &mut Finding) {
    let mut keys = report.keys.iter().map(|standing| &standing.key);
    if let Some(key) = keys.find(|key| finding.subject == format!("key {}", key.key_id))
        && finding.code != Code::KeyOld
    {
        finding.r#try = format!("{{cli}} encryption rotate-dek --purpose {}", key.purpose);
    }
    if finding.code == Code::SidecarMissing {
        let node = &finding.subject;
        finding.r#try =
            format!("stop {node}, then run on its machine: {{cli}} encryption resync-sidecar --data-dir DIR");
    }
}

/// A finding if encryption is enabled but does not cover all data yet.
fn incomplete_encryption(report: &EncryptionStatusReport) -> Option<Finding> {
    let stage = report.stage?;
    let capable = report.members.iter().any(|member| member.capable == Some(true));
    let text = match stage {
        EncryptionStage::Cleartext if capable => {
            "nodes support encryption, but values and log are still plaintext"
        }
        EncryptionStage::Bootstrapped => "the cluster has DEKs, but nothing is encrypted yet",
        EncryptionStage::StorageEncrypted => {
            "new values are encrypted, but the log contains them in plaintext"
        }
        EncryptionStage::RaftEncrypted => "the log is encrypted, but values are plaintext",
        EncryptionStage::NewDataEncrypted => {
            "new data is encrypted; older data can be read from the disks until a rewrite has finished"
        }
        _ => return None,
    };
    let next = report.next.as_deref().unwrap_or_default().replacen("elastickv-admin", "{cli}", 1);
    Some(Finding::new(Code::NotAllEncrypted, "cluster", text).with_try(next))
}

/// Converts the results of the preflight checks in `EXTRA_CHECKS` to findings.
pub fn of_gate(judgement: &JudgementView) -> Vec<Finding> {
    let is_extra = |finding: &&FindingView| EXTRA_CHECKS.contains(&finding.check.as_str());
    judgement.problems().filter(is_extra).map(of_check).collect()
}

fn of_check(finding: &FindingView) -> Finding {
    let reason = finding.reason.as_deref().and_then(ErrorReason::parse);
    let code = reason.map_or(Code::GateWarns, Code::from);
    let subject = finding.member.clone().unwrap_or_else(|| "cluster".to_owned());
    let found = Finding::new(code, &subject, format!("{subject}: {}", finding.reason_text()));
    if finding.blocks() { found.with_severity(Severity::Fault) } else { found }
}
