//! Converts the response of the `Describe` RPC to a `NodeDescription`. The `*View` types also appear in the reports of
//! commands.

use elastickv_proto::v1;
use elastickv_types::{ClusterId, StoreId};
use schemars::JsonSchema;
use serde::Serialize;

use super::{GroupDescription, MembershipEntry, NodeDescription};
use crate::output::amounts::{Decimal, utc};

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct ReasonView {
    pub name: String,
    pub message: String,
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct FailingWorker {
    pub name: String,
    /// `None` if the worker belongs to the node.
    pub group: Option<u64>,
    pub last_error: String,
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, JsonSchema)]
pub struct BuildView {
    pub version: String,
    pub sha: String,
    /// The range of cluster versions that the build supports.
    pub oldest_cluster_version: u32,
    pub newest_cluster_version: u32,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct DiskView {
    pub used_bytes: Decimal,
    pub free_bytes: Decimal,
    pub total_bytes: Decimal,
    pub reserve_bytes: Decimal,
    pub full: bool,
}

/// The log level that a member reports.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, JsonSchema)]
pub struct LogView {
    /// The current level.
    pub level: String,
    /// The level with which the node was started.
    pub configured: String,
    /// When the node returns to the configured level.
    pub until: Option<String>,
}

impl From<v1::LogLevel> for LogView {
    fn from(wire: v1::LogLevel) -> Self {
        let until = Some(wire.until_ms).filter(|at| *at > 0).map(utc);
        Self { level: wire.level, configured: wire.configured, until }
    }
}

impl From<v1::DescribeResponse> for NodeDescription {
    fn from(wire: v1::DescribeResponse) -> Self {
        let evidence = wire.clone();
        let v1::Build { version, sha, oldest_cluster_version, newest_cluster_version } =
            wire.build.unwrap_or_default();
        let worker =
            |v1::FailingWorker { name, group, last_error }| FailingWorker { name, group, last_error };
        let reason = |reason: v1::Reason| ReasonView { name: reason.name, message: reason.message };
        let files =
            [("access file", wire.access_file_rejected), ("certificates", wire.certificates_rejected)];
        Self {
            name: wire.node_name,
            store_id: store_id(&wire.store_id),
            cluster_id: ClusterId::from_slice(&wire.cluster_id).map_or_default(|id| id.to_string()),
            cluster_name: wire.cluster_name,
            address: wire.address,
            build: BuildView { version, sha, oldest_cluster_version, newest_cluster_version },
            cluster_version: wire.cluster_version,
            ready: wire.ready,
            reasons: wire.reasons.into_iter().map(reason).collect(),
            draining: wire.draining,
            uptime_ms: wire.uptime_ms,
            disk: wire.disk.map(|disk| DiskView {
                used_bytes: Decimal(disk.used_bytes),
                free_bytes: Decimal(disk.free_bytes),
                total_bytes: Decimal(disk.total_bytes),
                reserve_bytes: Decimal(disk.reserve_bytes),
                full: disk.full,
            }),
            unix_ms: wire.unix_ms,
            evidence,
            failing_workers: wire.failing_workers.into_iter().map(worker).collect(),
            cluster_time_ms: Some(wire.cluster_time_ms).filter(|ms| *ms > 0),
            rejected_files: files.iter().filter(|(_, rejected)| *rejected).map(|(file, _)| *file).collect(),
            log: wire.log.map_or_default(LogView::from),
            catalog_version: wire.catalog_version,
            groups: wire.groups.into_iter().map(group).collect(),
        }
    }
}

fn store_id(bytes: &[u8]) -> String {
    StoreId::from_slice(bytes).map_or_default(|id| id.to_string())
}

fn group(wire: v1::Group) -> GroupDescription {
    GroupDescription {
        group: wire.group_id,
        role: wire.role(),
        is_unavailable: wire.availability() == v1::Availability::Unavailable,
        leader: wire.leader,
        term: wire.term,
        committed: wire.committed_index,
        applied: wire.applied_index,
        last_log: wire.last_log_index,
        first_log: wire.first_log_index,
        snapshot: wire.snapshot_index,
        has_quorum: wire.has_quorum,
        membership_index: wire.membership_index,
        membership_pending: wire.membership_pending,
        members: wire.members.into_iter().map(member).collect(),
        log_fsyncs: wire.log_fsyncs,
        log_bytes: wire.log_bytes,
        last_commit_ts: wire.last_commit_ts,
        fault: wire.fault,
        commit_age_ms: wire.commit_age_ms,
        commit_ms: wire.commit_ms,
    }
}

fn member(wire: v1::Member) -> MembershipEntry {
    MembershipEntry {
        name: wire.name,
        address: wire.address,
        store_id: store_id(&wire.store_id),
        voter: wire.voter,
        matched: wire.matched_index,
        last_contact_ms: wire.last_contact_ms,
    }
}
