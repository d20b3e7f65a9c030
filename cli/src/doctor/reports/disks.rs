//! What a full disk means, and what would free it.

use elastickv_health::{Availability, Health};

use super::Finding;
use crate::client::NodeDescription;
use crate::error::Code;
use crate::output::amounts::bytes_text;

/// Completes a finding about the free space of a member.
pub(super) fn explain(finding: Finding, node: &NodeDescription, health: &Health) -> Finding {
    let finding = match advice(node) {
        Some(advice) => finding.with_try(advice),
        None => finding,
    };
    if finding.code != Code::StorageFull {
        return finding;
    }
    let groups =
        || health.used_groups().map(|(_, group)| group).filter(|group| group.voters.contains_key(&node.name));
    finding.with_means(if groups().any(|group| group.has_failed()) {
        "it may be unable to store log entries, so it cannot help its groups to commit"
    } else if groups().any(|group| group.availability == Availability::Full) {
        "its groups refuse new data, because too many of their disks are full"
    } else {
        "writes continue on the other members, but may stop if one of them fails"
    })
}

/// Names the largest of the three users of the disk: the logs, the data, and the files of other programs.
fn advice(node: &NodeDescription) -> Option<String> {
    let (name, disk) = (&node.name, node.disk.as_ref()?);
    let data = disk.used_bytes.0;
    let logs: u64 = node.groups.iter().map(|group| group.log_bytes).sum();
    let others = disk.total_bytes.0.saturating_sub(disk.free_bytes.0 + data + logs);
    Some(if others >= data.max(logs) {
        format!("remove other files from the disk of {name}, or enlarge it; they use {}", bytes_text(others))
    } else if logs >= data {
        format!("{{cli}} cluster snapshot --purge --member {name}   # its logs use {}", bytes_text(logs))
    } else {
        format!("enlarge the disk of {name}, or delete data; its data uses {}", bytes_text(data))
    })
}
