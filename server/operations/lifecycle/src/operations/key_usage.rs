//! Automatic rotation of keys that are nearly used up.
//!
//! Each nonce contains a limited counter and a 16-bit epoch. A process that runs out of counter values or epochs cannot
//! encrypt anymore. So the leader rotates a key as soon as any member gets close to one of these limits.

use elastickv_types::{KeyId, LocalEpoch, Purpose};

use crate::member_report::MemberReport;
use crate::ports::ClusterView;

/// A key is rotated after this many encryptions in one epoch. This is 90% of the counter's range.
const MAX_ENCRYPTIONS: u64 = elastickv_crypto::NONCES_PER_SOURCE / 10 * 9;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RotationDue {
    pub key: KeyId,
    pub purpose: Purpose,
    pub reason: String,
}

/// Returns a key that must be rotated. The epochs come from the reports and from the writer registry. A node in a crash
/// loop may never send a report. But it registers a new epoch at each restart, so the registry shows it.
pub fn rotation_due(view: &ClusterView, reports: &[MemberReport]) -> Option<RotationDue> {
    let keys = &view.control.keys;
    Purpose::ALL.into_iter().find_map(|purpose| {
        let key = keys.active(purpose)?;
        let registered = view.membership.members.values().filter_map(|member| {
            let writer = view.control.writers.of(key, member.name.full_id())?;
            Some((&member.name, writer.epoch, 0))
        });
        let reported = reports.iter().filter_map(|report| {
            let held = report.answer.as_ref().ok()?.key(key)?;
            Some((&report.member.name, held.epoch, held.encryptions))
        });
        registered.chain(reported).find_map(|(member, epoch, encryptions)| {
            let usage = match (epoch > LocalEpoch::WARN_ABOVE, encryptions >= MAX_ENCRYPTIONS) {
                (true, _) => format!("is at local epoch {epoch}"),
                (false, true) => format!("has encrypted {encryptions} times"),
                (false, false) => return None,
            };
            Some(RotationDue { key, purpose, reason: format!("{member} {usage} under {purpose} key {key}") })
        })
    })
}
