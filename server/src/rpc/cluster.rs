//! `elastickv.v1.Cluster`: status and administration of one node.

use std::sync::Arc;
use std::time::Duration;

use elastickv_access::CallEffect;
use elastickv_backup::Backups;
use elastickv_consensus::{GroupHandle, GroupStatus, Lag, LeaderTransferError, Member};
use elastickv_datadir::OldCopy;
use elastickv_fsm::ClusterVersion;
use elastickv_lifecycle::{Operations, RaiseVersionError};
use elastickv_proto::v1;
use elastickv_proto::v1::cluster_server::Cluster;
use elastickv_sys::safety_rules::SafetyRule;
use elastickv_sys::worker::WorkerStatus;
use elastickv_tls::Expiries;
use elastickv_txn::DigestPosition;
use elastickv_types::{ErrorReason, GroupId, LogIndex, Timestamp};
use futures_util::future::join_all;
use tonic::{Code, Request, Response, Status};

use super::recovery::name_rows;
use super::{RpcResult, wire};
use crate::config::ClusterSetup;
use crate::convert::{self, index, millis, role};
use crate::error_response::ErrorResponse;
use crate::hosting::disk_space::delete_floor;
use crate::hosting::{LeadershipObstacle, ReplicaProblem};
use crate::listener::{Caller, previewed};
use crate::logging::Logs;
use crate::lost_rows::LostRowDeletion;
use crate::node::{Node, NotReadyReason};
use crate::{build, metrics};

const LOST_KEYS: &str = "a part of its store is unreadable, and it keeps trying; if the disk works, restart the node to \
                         replace the store";
const LOST_RECORDS: &str = "its damaged log has lost records, which a leader must send again; if the group stays \
                            without a leader, run `elastickv-admin cluster recover --dry-run`";

pub struct ClusterService {
    pub node: Arc<Node>,
    pub logs: Arc<Logs>,
    pub operations: Arc<Operations>,
    pub backups: Arc<Backups>,
    pub lost_rows: Arc<LostRowDeletion>,
}

pub fn member(status: &GroupStatus, member: &Member) -> v1::Member {
    let progress = status.progress.iter().find(|progress| progress.id == member.id());
    let is_leader = status.leader == Some(member.id());
    let contact = progress.and_then(|progress| progress.last_contact);
    let silent_for = contact.or(status.leading_for.filter(|_| !is_leader));
    v1::Member {
        name: member.name.to_string(),
        address: member.address.to_string(),
        store_id: bytes::Bytes::copy_from_slice(member.store_id.as_bytes()),
        voter: status.membership.is_voter(member.id()),
        matched_index: progress.and_then(|progress| progress.matched).map(LogIndex::get),
        last_contact_ms: silent_for.map(millis),
        lag: None,
    }
}

fn lag(Lag { time, bytes, needs_snapshot }: Lag) -> Option<v1::Lag> {
    (!SafetyRule::HealthEvidence.is_disabled()).then(|| v1::Lag {
        ms: millis(time),
        bytes,
        needs_copy: needs_snapshot,
    })
}

fn member_with_lag(group: &GroupHandle, status: &GroupStatus, peer: &Member) -> v1::Member {
    let behind =
        status.progress.iter().find(|progress| progress.id == peer.id() && !group.is_current(progress));
    // Without a matched index, the leader does not know how much the member lacks.
    let lag =
        behind.and_then(|progress| lag(progress.matched.map_or_default(|matched| group.lag_after(matched))));
    v1::Member { lag, ..member(status, peer) }
}

fn damage(group: &GroupHandle) -> v1::Damage {
    let found = group.replica().damaged_files();
    let rows = group.replica().lost_rows();
    let comparison = group.comparison_findings();
    v1::Damage {
        scrubbed_ms: group.replica().scrubbed_ms(),
        files: found.files,
        last_file: found.last_file.unwrap_or_default().display().to_string(),
        repaired_rows: rows.repaired,
        lost_rows: rows.unrepaired,
        lost_data: Vec::new(),
        compared_ms: comparison.ended_ms,
        differs_from: comparison.differs_from.iter().map(ToString::to_string).collect(),
        rebuilds: comparison.rebuilds,
    }
}

fn group(node: &Node, group: &GroupHandle) -> v1::Group {
    let status = group.status();
    let commits = group.commit_status();
    let leader = status.leader.and_then(|id| status.membership.members.get(&id));
    v1::Group {
        group_id: group.id().get(),
        role: role(status.role).into(),
        leader: leader.map_or_default(|member| member.name.to_string()),
        term: status.term.get(),
        committed_index: index(status.committed),
        applied_index: index(status.applied),
        last_log_index: index(status.last_log),
        first_log_index: status.first_log_index.get(),
        snapshot_index: index(status.snapshot),
        has_quorum: status.has_quorum,
        membership_index: index(status.membership_id),
        membership_pending: status.membership_pending,
        members: status
            .membership
            .members
            .values()
            .map(|peer| member_with_lag(group, &status, peer))
            .collect(),
        log_fsyncs: status.log.fsyncs,
        log_bytes: status.log.disk_bytes,
        last_commit_ts: status.last_commit_ts.get(),
        fault: status.fault.clone().unwrap_or_default(),
        lag: Some(group.apply_lag()).filter(|lag| !lag.is_current()).and_then(lag),
        obstacle: group
            .replica()
            .damaged_files()
            .has_lost_keys
            .then(|| LOST_KEYS.to_owned())
            .or(group.lost_records().map(|_| LOST_RECORDS.to_owned()))
            .or(group.copy_failure())
            .or(status.waiting.map(|reason| reason.to_string()))
            .unwrap_or_default(),
        damage: Some(damage(group)),
        availability: node.availability(group).into(),
        commit_age_ms: commits.age.map(millis),
        commit_ms: commits.duration.map(millis),
        blocked_by_restore: group.with_state(|state| state.ownership.restore.is_some()),
        blocked_by_recovery: group.with_state(|state| !state.ownership.stale.is_empty()),
    }
}

async fn drain(node: Arc<Node>) -> Result<v1::DrainResponse, ErrorResponse> {
    let unchanged = node.serving_state.set_draining(true);
    let mut transferred = 0;
    for (group, result) in node.hosting.drain().await {
        if let Err(error) = result {
            // This node is still a leader, so undo the drain.
            node.hosting.set_obstacle(LeadershipObstacle::Draining, false);
            node.serving_state.set_draining(false);
            return Err(ErrorResponse::transfer(&group, error));
        }
        transferred += 1;
    }
    Ok(v1::DrainResponse { transferred, unchanged })
}

/// The time from which this node would continue as the leader of its groups.
fn cluster_time(node: &Node) -> Timestamp {
    let clock = node.store.groups().control().clock();
    if !clock.is_synchronized() {
        return Timestamp::ZERO;
    }
    let groups = node.store.groups().all();
    groups.iter().map(|group| group.handle().timestamps().promised()).fold(clock.now(), Timestamp::max)
}

pub fn describe(node: &Node) -> v1::DescribeResponse {
    let (cluster_id, cluster_name) = convert::cluster(node.identity.cluster());
    let reasons = node.reasons();
    let (access_file_rejected, certificates_rejected) = node.authorizer.invalid_files();
    let reason = |NotReadyReason { kind, message }| v1::Reason { name: kind.to_string(), message };
    v1::DescribeResponse {
        node_name: node.config.node_name.to_string(),
        full_node_id: node.me().get(),
        store_id: bytes::Bytes::copy_from_slice(node.identity.store_id().as_bytes()),
        cluster_id,
        cluster_name,
        address: node.config.advertise.to_string(),
        build: Some(build::own()),
        ready: reasons.is_empty(),
        reasons: reasons.into_iter().map(reason).collect(),
        draining: node.serving_state.is_draining(),
        uptime_ms: millis(node.clock.now().since(node.started)),
        disk: Some(node.disk()),
        groups: node.hosting.replicas().iter().map(|replica| group(node, replica.handle())).collect(),
        unix_ms: node.clock.unix_ms(),
        log: None,
        access_file_rejected,
        certificates_rejected,
        catalog_version: node.store.groups().catalog().version.get(),
        unreachable_members: node.store.unreachable_members().iter().map(ToString::to_string).collect(),
        failing_workers: node.workers().into_iter().filter_map(failing_worker).collect(),
        cluster_time_ms: cluster_time(node).unix_ms(),
        cluster_version: node.control_group().applied().state.cluster_version().0,
        zone: node.config.locality.clone().unwrap_or_default(),
        used_groups: node
            .store
            .groups()
            .catalog()
            .groups
            .iter()
            .filter(|(_, group)| group.ranges > 0)
            .map(|(id, _)| id.get())
            .collect(),
        slow_sync_ms: node
            .hosting
            .slow_sync()
            .filter(|_| !SafetyRule::HealthEvidence.is_disabled())
            .map(millis),
        stopping: node.serving_state.is_leaving(),
        refused_clock_step_ms: node.hosting.time.refused_step_ms(),
        lost_log_lines: crate::stderr::lost_lines(),
        control_group_is_empty: node.is_control_group_empty(),
        failed_replicas: node.hosting.problems().into_iter().map(failed_replica).collect(),
        read_problem: node.hosting.read_problem().unwrap_or_default(),
        old_copies: node.hosting.old_copies().into_iter().map(old_copy).collect(),
        founding: None,
        removed_node_ids: removed_nodes(node.control_group()),
        certificate_expiries: node.authorizer.certificates().map(|files| expiries(files.expiries())),
    }
}

fn expiries(Expiries { node_ms, client_ports_ms, authority_ms }: Expiries) -> v1::CertificateExpiries {
    v1::CertificateExpiries { node_ms, client_ports_ms, authority_ms }
}

fn old_copy(OldCopy { group, path, may_be_only_copy }: OldCopy) -> v1::OldCopy {
    v1::OldCopy { group_id: group.get(), path: path.display().to_string(), may_be_only_copy }
}

fn failed_replica(ReplicaProblem { group, reason, .. }: ReplicaProblem) -> v1::FailedReplica {
    v1::FailedReplica { group_id: group.get(), reason }
}

fn removed_nodes(control: &GroupHandle) -> Vec<u64> {
    control.admitted().into_iter().filter(|id| control.was_removed(*id)).map(|id| id.get()).collect()
}

/// `None` unless this node waits to create a cluster with other founders.
async fn founding(node: &Node) -> Option<v1::Founding> {
    /// `elastickv-admin` waits only two seconds for the whole response.
    const PROBE_TIMEOUT: Duration = Duration::from_millis(500);
    let ClusterSetup::BootstrapMembers(founders) = &node.config.cluster_setup else { return None };
    if node.store.groups().has_cluster() || !node.control_group().status().membership.members.is_empty() {
        return None;
    }
    let others = founders.iter().filter(|(name, _)| *name != node.config.node_name);
    let probes = others.map(|(name, address)| async move {
        let answer = tokio::time::timeout(PROBE_TIMEOUT, node.peers.identify(name, address)).await;
        (!matches!(answer, Ok(Ok(_)))).then(|| name.to_string())
    });
    Some(v1::Founding { silent_founders: join_all(probes).await.into_iter().flatten().collect() })
}

fn failing_worker(WorkerStatus { name, group, last_error }: WorkerStatus) -> Option<v1::FailingWorker> {
    Some(v1::FailingWorker { name: name.to_owned(), group, last_error: last_error? })
}

impl Cluster for ClusterService {
    async fn describe(&self, request: Request<v1::DescribeRequest>) -> RpcResult<v1::DescribeResponse> {
        let (caller, _) = Caller::with_message(request);
        let mut response = v1::DescribeResponse { log: Some(self.logs.current()), ..describe(&self.node) };
        response.founding = founding(&self.node).await;
        for group in &mut response.groups {
            if let Some(damage) = group.damage.as_mut().filter(|damage| damage.lost_rows > 0)
                && caller.actor.has(elastickv_access::Role::Read)
                && caller.check_reads_all(elastickv_access::ResourceKind::Everything).is_ok()
                && let Some(replica) = self.node.group_named(group.group_id)
            {
                damage.lost_data = name_rows(&self.backups, &replica.handle().replica().lost_rows()).await;
            }
        }
        Ok(Response::new(response))
    }

    async fn digest(&self, request: Request<v1::DigestRequest>) -> RpcResult<v1::DigestResponse> {
        let (caller, request) = Caller::with_message(request);
        caller
            .check_reads_all(elastickv_access::ResourceKind::Everything)
            .map_err(|error| self.node.refusal(error))?;
        let replica = wire::group(&self.node, request.group_id)?;
        if request.position_only {
            let position = replica
                .digest_position()
                .await
                .map_err(|error| ErrorResponse::read(replica.handle(), &error))?;
            let oldest = position.oldest.map_or(0, Timestamp::get);
            return Ok(Response::new(v1::DigestResponse {
                index: position.index.get(),
                ts: position.ts.get(),
                oldest,
                ..Default::default()
            }));
        }
        let at = match (request.at_index, request.at_ts) {
            (0, 0) => None,
            (index, ts) => Some(DigestPosition {
                index: LogIndex::new(index),
                ts: Timestamp::from_u64(ts),
                oldest: request.at_oldest.map(Timestamp::from_u64),
            }),
        };
        let digested = replica.digest(at).await;
        let result = digested.map_err(|error| ErrorResponse::read(replica.handle(), &error))?;
        Ok(Response::new(v1::DigestResponse {
            index: result.index.get(),
            ts: result.ts.get(),
            digest: bytes::Bytes::copy_from_slice(&result.digest.hash),
            rows: result.digest.rows,
            keys: result.digest.keys,
            oldest: result.oldest.get(),
        }))
    }

    async fn snapshot(&self, request: Request<v1::SnapshotRequest>) -> RpcResult<v1::SnapshotResponse> {
        let (caller, request) = Caller::with_message(request);
        let replica = wire::group(&self.node, request.group_id)?;
        if caller.is_preview {
            return Ok(previewed(&["whether the disks have room for the snapshots"]));
        }
        let group = replica.handle();
        let snapshot = match request.purge {
            // A purge frees disk space, so its snapshot may use part of the reserved disk space.
            true => group.take_snapshot_to_purge(delete_floor(self.node.space.reserve)).await,
            false => group.take_snapshot().await,
        }
        .map_err(ErrorResponse::snapshot)?;
        let first = match request.purge {
            true => group.purge(snapshot.last, 0).await.map_err(ErrorResponse::snapshot)?,
            false => group.status().first_log_index,
        };
        Ok(Response::new(v1::SnapshotResponse {
            index: snapshot.last.index.get(),
            bytes: snapshot.bytes,
            first_log_index: first.get(),
        }))
    }

    async fn drain(&self, request: Request<v1::DrainRequest>) -> RpcResult<v1::DrainResponse> {
        let (caller, _) = Caller::with_message(request);
        if caller.is_preview {
            let mut led = self.node.hosting.groups_to_hand_over().into_iter();
            return match led.find(|replica| replica.handle().transfer_candidates().is_empty()) {
                Some(stuck) => {
                    Err(ErrorResponse::transfer(stuck.handle(), LeaderTransferError::NoCandidate).into())
                }
                None => Ok(previewed(&[])),
            };
        }
        // Use a separate task, so that a client that disconnects cannot interrupt the drain halfway.
        let drained = elastickv_sys::task::spawn(drain(self.node.clone())).await;
        let drained = drained.map_err(|error| Status::internal(error.to_string()))?;
        Ok(drained.map(Response::new)?)
    }

    async fn undrain(&self, request: Request<v1::UndrainRequest>) -> RpcResult<v1::UndrainResponse> {
        let (caller, _) = Caller::with_message(request);
        if caller.is_preview {
            return Ok(previewed(&[]));
        }
        let was_draining = self.node.serving_state.set_draining(false);
        self.node.hosting.set_obstacle(LeadershipObstacle::Draining, false);
        Ok(Response::new(v1::UndrainResponse { unchanged: !was_draining }))
    }

    async fn set_log_level(
        &self,
        request: Request<v1::SetLogLevelRequest>,
    ) -> RpcResult<v1::SetLogLevelResponse> {
        let (caller, request) = Caller::with_message(request);
        caller.announce(&self.node.store, CallEffect::Repairs, format!("{:.200}", request.level)).await?;
        let before = self.logs.current();
        let duration = Some(Duration::from_millis(request.for_ms)).filter(|duration| !duration.is_zero());
        let refusal = |error| ErrorResponse::bad_request(ErrorReason::BadLogLevel, error);
        if caller.is_preview {
            self.logs.check(&request.level, duration).map_err(refusal)?;
            return Ok(previewed(&[]));
        }
        self.logs.set(&request.level, duration).map_err(refusal)?;
        Ok(Response::new(v1::SetLogLevelResponse { before: Some(before), now: Some(self.logs.current()) }))
    }

    async fn raise_version(
        &self,
        request: Request<v1::RaiseVersionRequest>,
    ) -> RpcResult<v1::RaiseVersionResponse> {
        let (caller, request) = Caller::with_message(request);
        caller
            .announce(&self.node.store, CallEffect::Repairs, format!("version {}", request.version))
            .await?;
        let version = ClusterVersion(request.version);
        let refusal = |error| match error {
            RaiseVersionError::Propose(error) => ErrorResponse::proposal(self.node.control_group(), error),
            RaiseVersionError::MembershipChanging => {
                ErrorResponse::new(Code::Aborted, ErrorReason::ChangeInProgress, error)
            }
            RaiseVersionError::Blocked { .. } => {
                ErrorResponse::precondition(ErrorReason::ClusterVersionUnsupported, error)
            }
        };
        if caller.is_preview {
            self.operations.check_version(version).await.map_err(refusal)?;
            return Ok(previewed(&[]));
        }
        let changed = self.operations.raise_version(version).await.map_err(refusal)?;
        Ok(Response::new(v1::RaiseVersionResponse { unchanged: !changed }))
    }

    async fn delete_lost_rows(
        &self,
        request: Request<v1::DeleteLostRowsRequest>,
    ) -> RpcResult<v1::DeleteLostRowsResponse> {
        let (caller, request) = Caller::with_message(request);
        caller.announce(&self.node.store, CallEffect::Repairs, format!("group {}", request.group_id)).await?;
        let group = GroupId::from_u64(request.group_id)
            .ok_or_else(|| ErrorResponse::malformed("the group id is zero"))?;
        if caller.is_preview {
            return Ok(previewed(&["whether a last search still finds no copy of the rows"]));
        }
        let control = self.node.store.groups().control().handle();
        let deleted =
            self.lost_rows.run(group).await.map_err(|error| ErrorResponse::store(control, error))?;
        let deleted =
            deleted.map_err(|error| ErrorResponse::precondition(ErrorReason::RecoveryRefused, error))?;
        Ok(Response::new(v1::DeleteLostRowsResponse { deleted }))
    }

    async fn accept_clocks(
        &self,
        request: Request<v1::AcceptClocksRequest>,
    ) -> RpcResult<v1::AcceptClocksResponse> {
        let (caller, request) = Caller::with_message(request);
        caller
            .announce(&self.node.store, CallEffect::Repairs, format!("a step of {} ms", request.step_ms))
            .await?;
        let refusal = |error| ErrorResponse::precondition(ErrorReason::ClockStepRefused, error);
        if caller.is_preview {
            self.node.hosting.time.check_step(request.step_ms).await.map_err(refusal)?;
            return Ok(previewed(&[]));
        }
        let changed = self.node.hosting.time.accept(request.step_ms).await.map_err(refusal)?;
        Ok(Response::new(v1::AcceptClocksResponse { unchanged: !changed }))
    }

    async fn inspect(&self, _request: Request<v1::InspectRequest>) -> RpcResult<v1::InspectResponse> {
        let metrics = metrics::render(&self.node);
        let metrics = metrics.map_err(|error| Status::internal(error.to_string()))?;
        Ok(Response::new(v1::InspectResponse { settings: self.node.config.settings.for_support(), metrics }))
    }
}
