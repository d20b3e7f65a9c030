//! `RaftAdmin`: status and membership changes. Only the leader changes the membership. Other nodes respond with the
//! leader's address.

mod addition;

use std::sync::Arc;
use std::time::Duration;

use elastickv_access::{CallEffect, Subject};
use elastickv_consensus::{
    GroupError, GroupRole, GroupStatus, LeaderTransferError, Member, MembershipChange, MembershipChangeError,
};
use elastickv_fsm::{OperationKind, Rejection};
use elastickv_lifecycle::Operations;
use elastickv_proto::raft_admin_server::RaftAdmin;
use elastickv_proto::*;
use elastickv_types::{ErrorReason, LogIndex, NodeName};
use tokio::time::Instant;
use tonic::{Code, Request, Response, Status};

use super::{RpcResult, wire};
use crate::convert::index;
use crate::error_response::ErrorResponse;
use crate::listener::{Caller, previewed};
use crate::node::Node;

/// A learner can only become a voter if it is at most this many entries behind the leader.
const MAX_PROMOTION_LAG: u64 = 10_000;
const CATCH_UP_TIMEOUT: Duration = Duration::from_mins(1);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long a new leader may take to apply the current membership, or to learn the progress of the members.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(2);
/// A healthy member can lag for a moment, because the leader may collect its entries into batches.
const BATCHING_TIMEOUT: Duration = Duration::from_millis(100);

type Changed = Response<RaftAdminConfigurationChangeResponse>;

#[derive(Debug)]
pub struct RaftAdminService {
    pub node: Arc<Node>,
    pub operations: Arc<Operations>,
}

fn expected(previous_index: u64) -> Option<LogIndex> {
    (previous_index != 0).then(|| LogIndex::new(previous_index))
}

fn state(role: GroupRole) -> RaftAdminState {
    match role {
        GroupRole::Leader => RaftAdminState::Leader,
        GroupRole::Candidate => RaftAdminState::Candidate,
        GroupRole::Follower | GroupRole::Learner => RaftAdminState::Follower,
        GroupRole::Stopped => RaftAdminState::Shutdown,
    }
}

fn unknown_member(name: &NodeName) -> ErrorResponse {
    ErrorResponse::new(Code::NotFound, ErrorReason::UnknownMember, format!("{name} is not a member"))
        .with("member", name)
}

fn unchanged(status: &GroupStatus) -> Changed {
    let index = index(status.membership_id);
    Response::new(RaftAdminConfigurationChangeResponse { index, unchanged: true })
}

impl RaftAdminService {
    /// Checks that this node is the leader and has a quorum.
    fn require_leader(&self) -> Result<GroupStatus, ErrorResponse> {
        let status = self.node.control_group().status();
        let error = match (status.role, status.has_quorum) {
            (GroupRole::Leader, true) => return Ok(status),
            (GroupRole::Leader, false) => GroupError::NoQuorum,
            _ => GroupError::NotLeader { leader: status.leader },
        };
        Err(ErrorResponse::group(self.node.control_group(), error))
    }

    /// Refuses a successor that would decline the leadership or hand it back. If the successor does not answer, the
    /// transfer itself reports that.
    async fn require_fit_to_lead(&self, name: &NodeName) -> Result<(), ErrorResponse> {
        let hosting = &self.node.hosting;
        match hosting.obstacle_of(name.full_id()).await {
            Ok(Some(obstacle)) if Some(obstacle) > hosting.obstacle() => {
                let text = format!("{name} cannot lead now, because {obstacle}");
                Err(ErrorResponse::precondition(ErrorReason::NoCandidate, text).with("member", name))
            }
            _ => Ok(()),
        }
    }

    fn to_response(&self, result: Result<LogIndex, MembershipChangeError>) -> Result<Changed, ErrorResponse> {
        let index = result.map_err(|error| ErrorResponse::change(self.node.control_group(), error))?.get();
        Ok(Response::new(RaftAdminConfigurationChangeResponse { index, unchanged: false }))
    }

    /// Fails while the operation that enables log encryption is running. That operation has checked only the current
    /// members, so no member may be added.
    fn check_no_cutover(&self) -> Result<(), ErrorResponse> {
        let state = self.node.control_group().applied().state;
        let running = state.control.as_deref().and_then(|control| control.running.as_ref());
        match running.filter(|running| running.kind == OperationKind::EnableRaft) {
            None => Ok(()),
            Some(running) => Err(ErrorResponse::rejected(&Rejection::OperationRunning {
                running: running.origin.operation,
                kind: running.kind,
                begun: running.begun,
            })),
        }
    }

    async fn preview_change(
        &self,
        change: MembershipChange,
        previous_index: u64,
    ) -> Result<Changed, ErrorResponse> {
        let group = self.node.control_group();
        let checked = group.check_change(&change, expected(previous_index)).await;
        checked.map(|_| previewed(&[])).map_err(|error| ErrorResponse::change(group, error))
    }

    /// The real transfer finds a silent successor only by its timeout.
    async fn preview_transfer(&self, successor: &Member) -> Result<(), ErrorResponse> {
        let group = self.node.control_group();
        let name = &successor.name;
        if !group.status().membership.is_voter(successor.id()) {
            return Err(ErrorResponse::transfer(group, LeaderTransferError::NotAVoter(successor.id())));
        }
        self.node.peers.identify(name, &successor.address).await.map(drop).map_err(|error| {
            let text = format!("{name} cannot take over: {error}");
            ErrorResponse::new(Code::Aborted, ErrorReason::TransferTimedOut, text).with("member", name)
        })
    }

    fn check_caught_up(
        &self,
        name: &NodeName,
        status: &GroupStatus,
        min_index: u64,
    ) -> Result<(), ErrorResponse> {
        let needed = min_index.max(index(status.committed).saturating_sub(MAX_PROMOTION_LAG));
        let progress = self.node.control_group().status().progress;
        let progress = progress.iter().find(|progress| progress.id == name.full_id());
        let matched = progress.and_then(|progress| progress.matched).map(LogIndex::get);
        if matched.is_some_and(|matched| matched >= needed) {
            return Ok(());
        }
        // A learner that has never answered is treated as lagging. It may be unreachable, and an unreachable voter
        // cannot help to form a majority.
        let matched = matched.unwrap_or(0);
        let text = format!("{name} has the log up to index {matched}, but needs it up to {needed}");
        Err(ErrorResponse::precondition(ErrorReason::LaggingLearner, text)
            .with("member", name)
            .with("matched", matched)
            .with("needed", needed))
    }

    async fn wait_until_caught_up(
        &self,
        name: &NodeName,
        min_index: u64,
        timeout: Duration,
    ) -> Result<(), ErrorResponse> {
        let deadline = Instant::now() + timeout;
        loop {
            match self.check_caught_up(name, &self.require_leader()?, min_index) {
                Err(_) if Instant::now() < deadline => tokio::time::sleep(POLL_INTERVAL).await,
                result => return result,
            }
        }
    }

    /// The voter `replaced` becomes a learner in the same change.
    pub(super) async fn promote(
        &self,
        name: &NodeName,
        replaced: Option<&NodeName>,
        previous_index: u64,
    ) -> Result<Changed, ErrorResponse> {
        loop {
            self.check_no_cutover()?;
            let member =
                self.node.control_group().member(name.full_id()).ok_or_else(|| unknown_member(name))?;
            let admission = self.admit(&member).await?;
            let group = self.node.control_group();
            let promoted = match replaced {
                Some(voter) => {
                    group.swap(member.id(), voter.full_id(), expected(previous_index), admission).await
                }
                None => group.promote(member.id(), expected(previous_index), admission).await,
            };
            match promoted {
                Err(MembershipChangeError::AdmissionExpired) => {}
                result => return self.to_response(result),
            }
        }
    }

    /// A follower only redirects the caller, so it writes no entry.
    async fn announce(&self, caller: &Caller, member: &str) -> Result<(), ErrorResponse> {
        caller.set_subject(Subject::named("node", member));
        self.require_leader()?;
        caller.announce(&self.node.store, CallEffect::Repairs, Subject::named("node", member)).await
    }
}

impl RaftAdmin for RaftAdminService {
    async fn status(&self, request: Request<RaftAdminStatusRequest>) -> RpcResult<RaftAdminStatusResponse> {
        let status = wire::group(&self.node, request.into_inner().group_id)?.handle().status();
        let leader = status.leader.and_then(|id| status.membership.members.get(&id));
        let contacts = status.progress.iter().filter_map(|progress| progress.last_contact);
        let last_contact = contacts.min().map_or(0, |age| i64::try_from(age.as_nanos()).unwrap_or(i64::MAX));
        Ok(Response::new(RaftAdminStatusResponse {
            state: state(status.role).into(),
            leader_id: leader.map_or_default(|member| member.name.to_string()),
            leader_address: leader.map_or_default(|member| member.address.to_string()),
            term: status.term.get(),
            commit_index: index(status.committed),
            applied_index: index(status.applied),
            last_log_index: index(status.last_log),
            last_snapshot_index: index(status.snapshot),
            fsm_pending: index(status.committed).saturating_sub(index(status.applied)),
            num_peers: status.membership.members.len().saturating_sub(1) as u64,
            last_contact_nanos: last_contact,
            configuration_index: index(status.membership_id),
            pending_conf_change: status.membership_pending,
            has_quorum: status.has_quorum,
        }))
    }

    async fn configuration(
        &self,
        request: Request<RaftAdminConfigurationRequest>,
    ) -> RpcResult<RaftAdminConfigurationResponse> {
        let status = wire::group(&self.node, request.into_inner().group_id)?.handle().status();
        let member = |member: &Member| RaftAdminMember {
            id: member.name.to_string(),
            address: member.address.to_string(),
            suffrage: if status.membership.is_voter(member.id()) { "voter" } else { "learner" }.to_owned(),
            store_id: bytes::Bytes::copy_from_slice(member.store_id.as_bytes()),
        };
        Ok(Response::new(RaftAdminConfigurationResponse {
            members: status.membership.members.values().map(member).collect(),
            configuration_index: index(status.membership_id),
        }))
    }

    async fn add_voter(&self, request: Request<RaftAdminAddVoterRequest>) -> Result<Changed, Status> {
        let (caller, request) = Caller::with_message(request);
        self.announce(&caller, &request.id).await?;
        let name = wire::node_name(&request.id)?;
        let status = self.require_leader()?;
        if status.membership.is_voter(name.full_id()) {
            return Ok(unchanged(&status));
        }
        self.add(&caller, &request.id, &request.address, request.previous_index).await?;
        self.wait_until_caught_up(&name, 0, CATCH_UP_TIMEOUT).await?;
        Ok(self.promote(&name, None, 0).await?)
    }

    async fn add_learner(&self, request: Request<RaftAdminAddLearnerRequest>) -> Result<Changed, Status> {
        let (caller, request) = Caller::with_message(request);
        self.announce(&caller, &request.id).await?;
        Ok(self.add(&caller, &request.id, &request.address, request.previous_index).await?)
    }

    async fn promote_learner(
        &self,
        request: Request<RaftAdminPromoteLearnerRequest>,
    ) -> Result<Changed, Status> {
        let (caller, request) = Caller::with_message(request);
        self.announce(&caller, &request.id).await?;
        let status = self.require_leader()?;
        let name = wire::node_name(&request.id)?;
        let member = status.membership.by_name(&name).ok_or_else(|| unknown_member(&name))?;
        if status.membership.is_voter(name.full_id()) && !status.membership_pending {
            return Ok(unchanged(&status));
        }
        if !request.skip_min_applied_check {
            // A new leader does not know the progress of its members yet.
            self.wait_until_caught_up(&name, request.min_applied_index, SETTLE_TIMEOUT).await?;
        }
        if caller.is_preview {
            self.check_no_cutover()?;
            self.operations
                .check_admission(member)
                .await
                .map_err(|error| self.not_admitted(member, error))?;
            return Ok(self
                .preview_change(MembershipChange::Promote(member.id()), request.previous_index)
                .await?);
        }
        Ok(self.promote(&name, None, request.previous_index).await?)
    }

    async fn remove_server(&self, request: Request<RaftAdminRemoveServerRequest>) -> Result<Changed, Status> {
        let (caller, request) = Caller::with_message(request);
        self.announce(&caller, &request.id).await?;
        let status = self.require_leader()?;
        let name = wire::node_name(&request.id)?;
        if status.membership.by_name(&name).is_none() {
            if self.node.control_group().was_removed(name.full_id()) {
                return Ok(unchanged(&status));
            }
            return Err(unknown_member(&name).into());
        }
        self.check_no_cutover()?;
        self.node.check_removal(&name).await?;
        if caller.is_preview {
            return Ok(self
                .preview_change(MembershipChange::Remove(name.full_id()), request.previous_index)
                .await?);
        }
        let removed =
            self.node.control_group().remove(name.full_id(), expected(request.previous_index)).await;
        Ok(self.to_response(removed)?)
    }

    async fn transfer_leadership(
        &self,
        request: Request<RaftAdminTransferLeadershipRequest>,
    ) -> RpcResult<RaftAdminTransferLeadershipResponse> {
        let (caller, request) = Caller::with_message(request);
        caller.set_subject(request.target_id.clone());
        let status = self.require_leader()?;
        let named = std::iter::once(request.target_id.as_str())
            .chain(request.target_candidates.iter().map(|target| target.target_id.as_str()))
            .find(|id| !id.is_empty());
        let refuse = |error| ErrorResponse::transfer(self.node.control_group(), error);
        let leader = match named {
            None if caller.is_preview => {
                let successor = self.node.control_group().transfer_candidates().into_iter().next();
                successor.ok_or_else(|| refuse(LeaderTransferError::NoCandidate))?
            }
            None => self.node.control_group().transfer_leadership().await.map_err(refuse)?,
            Some(id) => {
                let name = wire::node_name(id)?;
                let successor = status.membership.by_name(&name).ok_or_else(|| unknown_member(&name))?;
                if request.gated {
                    let min_index = index(status.committed).saturating_sub(request.max_lag);
                    self.wait_until_caught_up(&name, min_index, BATCHING_TIMEOUT).await?;
                }
                if name != self.node.config.node_name {
                    self.require_fit_to_lead(&name).await?;
                    if caller.is_preview {
                        self.preview_transfer(successor).await?;
                    } else {
                        self.node
                            .control_group()
                            .transfer_leadership_to(name.full_id())
                            .await
                            .map_err(refuse)?;
                    }
                }
                name.full_id()
            }
        };
        let name = status.membership.members.get(&leader).map(|member| member.name.to_string());
        Ok(Response::new(RaftAdminTransferLeadershipResponse { leader_id: name.unwrap_or_default() }))
    }
}
