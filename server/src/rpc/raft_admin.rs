//! `RaftAdmin`: status and membership changes. Only the leader changes the membership. Other nodes respond with the
//! leader's address.

use std::sync::Arc;
use std::time::Duration;

use elastickv_consensus::{
    GroupError, GroupRole, GroupStatus, LeaderTransferError, Member, MemberAdmission, MembershipChange,
    MembershipChangeError, PeerError,
};
use elastickv_fsm::{ClusterVersion, OperationKind, Rejection, SupportedVersions};
use elastickv_lifecycle::{AdmitError, Operations};
use elastickv_proto::raft_admin_server::RaftAdmin;
use elastickv_proto::*;
use elastickv_store::{CallEffect, Subject};
use elastickv_sys::pause_point;
use elastickv_sys::safety_rules::SafetyRule;
use elastickv_types::{ErrorReason, LogIndex, NodeName, PeerAddress, StoreId};
use tokio::time::Instant;
use tonic::{Code, Request, Response, Status};

use super::{RpcResult, wire};
use crate::convert::index;
use crate::error_response::ErrorResponse;
use crate::identity::RequiredSnapshots;
use crate::lifecycle;
use crate::listener::{Caller, previewed};
use crate::node::Node;

/// A learner can only become a voter if it is at most this many entries behind the leader.
const MAX_PROMOTION_LAG: u64 = 10_000;
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(60);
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

/// Converts the error of an invitation. A refusal is final. If the node was unreachable or is still starting, a retry
/// can succeed.
fn invitation_error(member: &Member, error: &PeerError) -> ErrorResponse {
    let refused = |reason: &str| !reason.starts_with("NotReady");
    if matches!(error, PeerError::Refused { reason, .. } if refused(reason)) {
        let text = format!("{} rejected the invitation: {error}", member.name);
        return ErrorResponse::precondition(ErrorReason::InvitationRefused, text)
            .with("member", &member.name);
    }
    unreachable(&member.name, &member.address, error)
}

fn unreachable(name: &NodeName, address: &PeerAddress, text: impl ToString) -> ErrorResponse {
    ErrorResponse::new(Code::Unavailable, ErrorReason::Unreachable, text)
        .with("member", name)
        .with("address", address)
}

fn not_capable(name: &NodeName, text: String) -> ErrorResponse {
    ErrorResponse::precondition(ErrorReason::PeerNotEncryptionCapable, text).with("member", name)
}

fn check_version(
    name: &NodeName,
    supported: SupportedVersions,
    active: ClusterVersion,
) -> Result<(), ErrorResponse> {
    supported.check(active).map_err(|error| {
        let text = format!("{name} cannot join, because its build {error}");
        ErrorResponse::precondition(ErrorReason::ClusterVersionUnsupported, text).with("member", name)
    })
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

    fn check_membership(&self, status: &GroupStatus, previous_index: u64) -> Result<(), ErrorResponse> {
        let found = LogIndex::new(index(status.membership_id));
        let error = match expected(previous_index) {
            Some(expected) if expected != found => MembershipChangeError::Conflict { expected, found },
            _ if status.membership_pending => MembershipChangeError::InProgress,
            _ => return Ok(()),
        };
        Err(ErrorResponse::change(self.node.control_group(), error))
    }

    /// Waits until this leader has applied the current membership. Until then, the leader may not know the names of all
    /// current and former members.
    async fn wait_until_applied(&self, status: &GroupStatus) -> Result<(), ErrorResponse> {
        let group = self.node.control_group();
        let refuse = |error| ErrorResponse::group(self.node.control_group(), error);
        if let Some(current) = status.membership_id {
            match tokio::time::timeout(SETTLE_TIMEOUT, group.wait_applied(current.index)).await {
                Ok(applied) => applied.map_err(|error| refuse(GroupError::Stopped(error.to_string())))?,
                Err(_) => {
                    let text = "the leader has not applied the latest membership change yet";
                    return Err(ErrorResponse::new(Code::Aborted, ErrorReason::ChangeInProgress, text));
                }
            }
        }
        group.wait_until_ready_to_lead().await.map(|_| ()).map_err(refuse)
    }

    /// Asks the node at an address for its identity, and checks whether it may become a member under this
    /// name.
    async fn candidate(
        &self,
        name: NodeName,
        address: PeerAddress,
        status: &GroupStatus,
    ) -> Result<(Member, SupportedVersions), ErrorResponse> {
        let short = name.full_id().short();
        if self.node.control_group().was_removed(name.full_id()) {
            let text = format!("{name} was removed from the cluster, and its name cannot be used again");
            return Err(ErrorResponse::precondition(ErrorReason::NodeNameUsed, text).with("member", name));
        }
        // Also check removed members, because their ids remain in encrypted data and in the writer registry.
        let admitted = self.node.control_group().admitted();
        let colliding = admitted.into_iter().find(|id| *id != name.full_id() && id.short() == short);
        if let Some(colliding) = colliding.filter(|_| !SafetyRule::UniqueShortIds.is_disabled()) {
            let present = status.membership.members.get(&colliding).map(|member| member.name.to_string());
            let colliding = present.unwrap_or_else(|| "a removed member".to_owned());
            let text = format!("{name} has the same short id as {colliding}; choose another name");
            return Err(
                ErrorResponse::precondition(ErrorReason::NodeIdCollision, text).with("member", colliding)
            );
        }
        let found = self.node.peers.identify(&name, &address).await;
        let found = found.map_err(|error| unreachable(&name, &address, error))?;
        if found.node_name != name.as_str() {
            let text = format!("the node at {address} is {}, not {name}", found.node_name);
            return Err(
                ErrorResponse::precondition(ErrorReason::WrongNode, text).with("found", found.node_name)
            );
        }
        let store_id = StoreId::from_slice(&found.store_id)
            .ok_or_else(|| ErrorResponse::precondition(ErrorReason::WrongNode, "the node has no store id"))?;
        let control = self.node.control_group().applied().state.control;
        let has_keys = control.is_some_and(|control| control.stage.bootstrap().is_some());
        if has_keys && !found.encryption_enabled {
            let text = format!("{name} was started without encryption, but this cluster has keys");
            return Err(not_capable(&name, text));
        }
        let versions = crate::build::versions_of(&found.build.unwrap_or_default());
        check_version(&name, versions, self.node.control_group().applied().state.cluster_version())?;
        Ok((Member { name, address, store_id }, versions))
    }

    /// If the cluster has DEKs, this method checks that the node supports encryption, and registers the node as a
    /// writer of the DEKs.
    async fn admit(&self, member: &Member) -> Result<MemberAdmission, ErrorResponse> {
        self.operations.admit(member).await.map_err(|error| self.not_admitted(member, error))
    }

    fn not_admitted(&self, member: &Member, error: AdmitError) -> ErrorResponse {
        let name = &member.name;
        match error {
            AdmitError::Propose(error) => ErrorResponse::proposal(self.node.control_group(), error),
            AdmitError::Key(error) => ErrorResponse::new(Code::Unavailable, error.reason(), error),
            AdmitError::NotCapable(_) => {
                not_capable(name, format!("{name} cannot join a cluster with keys: {error}"))
            }
            AdmitError::NotReady(_) => {
                unreachable(name, &member.address, format!("{name} cannot join yet: {error}"))
            }
            AdmitError::NotRegistered(_) | AdmitError::NoEpoch(_) => {
                let text = format!("cannot register {name} as a writer: {error}");
                ErrorResponse::precondition(ErrorReason::PeerNotEncryptionRegistered, text)
                    .with("member", name)
            }
        }
    }

    async fn preview_addition(&self, member: Member, previous_index: u64) -> Result<Changed, ErrorResponse> {
        match self.node.peers.check_invitation(&member, self.node.identity.cluster(), None).await {
            Ok(_) => {}
            Err(PeerError::Refused { reason, .. }) if reason == ErrorReason::UnknownCall.name() => {
                return Ok(previewed(&["the KEK and the settings of the node, because its build is older"]));
            }
            Err(error) => return Err(invitation_error(&member, &error)),
        }
        self.operations.check_admission(&member).await.map_err(|error| self.not_admitted(&member, error))?;
        self.preview_change(MembershipChange::AddLearner(member), previous_index).await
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

    async fn invite(
        &self,
        member: &Member,
        versions: SupportedVersions,
        file_key: Option<v1::SidecarKey>,
    ) -> Result<(), ErrorResponse> {
        let cluster = self.node.identity.cluster().ok_or_else(|| {
            ErrorResponse::new(
                Code::Unavailable,
                ErrorReason::NotReady,
                "this node does not belong to a cluster yet",
            )
        })?;
        let (group, applied) = (self.node.control_group(), self.node.control_group().applied());
        // The new member may not support the cluster versions at which the log began.
        let needs_snapshot = applied.state.is_encrypted() || versions.oldest > ClusterVersion::FIRST;
        let min_index = applied.last.filter(|_| needs_snapshot).map(|id| id.index);
        let required: RequiredSnapshots =
            min_index.map(|min_index| (group.id(), min_index)).into_iter().collect();
        let secret = self.node.identity.get_or_create_secret(&*self.node.random);
        let secret = secret.map_err(|error| ErrorResponse::new(Code::Internal, ErrorReason::Fault, error))?;
        let invited = self.node.peers.invite(member, &cluster, &secret, &required, file_key).await;
        invited.map_err(|error| invitation_error(member, &error))
    }

    async fn add(
        &self,
        caller: &Caller,
        id: &str,
        address: &str,
        previous_index: u64,
    ) -> Result<Changed, ErrorResponse> {
        let status = self.require_leader()?;
        let name = wire::node_name(id)?;
        let address: PeerAddress =
            address.parse().map_err(|error| ErrorResponse::bad_request(ErrorReason::BadAddress, error))?;
        if let Some(known) = status.membership.by_name(&name) {
            if known.address == address {
                return Ok(unchanged(&status));
            }
            let text = format!("{name} is already a member, at {}", known.address);
            return Err(ErrorResponse::precondition(ErrorReason::AlreadyAMember, text)
                .with("member", name)
                .with("address", &known.address));
        }
        // An invitation binds the node to this cluster permanently. So run all checks first.
        self.check_no_cutover()?;
        self.check_membership(&status, previous_index)?;
        self.wait_until_applied(&status).await?;
        let (member, versions) = self.candidate(name, address, &status).await?;
        if caller.is_preview {
            return self.preview_addition(member, previous_index).await;
        }
        self.invite(&member, versions, None).await?;
        loop {
            let admission = self.admit(&member).await?;
            check_version(&member.name, versions, admission.cluster_version)?;
            pause_point!(MemberAdmitted);
            let group = self.node.control_group();
            if group.member(member.id()).is_some_and(|known| known.address == member.address) {
                // A concurrent request has added the node. It may be running already, so it must not be invited
                // again.
                return Ok(unchanged(&self.require_leader()?));
            }
            // The second invitation tells the node which snapshot it must start from. In an encrypted cluster, the node
            // can encrypt only after its registration as a writer. It would have to store earlier log entries as
            // plaintext. So it must start from a snapshot that includes the registration.
            // Its KEK has passed the checks by now, so it also gets the key for its files.
            self.invite(&member, versions, lifecycle::file_key(&self.node.control_state(), member.id()))
                .await?;
            self.check_no_cutover()?;
            match group.add_learner(member.clone(), expected(previous_index), admission).await {
                Err(MembershipChangeError::AdmissionExpired) => {}
                result => return self.to_response(result),
            }
        }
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
}

impl RaftAdminService {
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
            leader_id: leader.map(|member| member.name.to_string()).unwrap_or_default(),
            leader_address: leader.map(|member| member.address.to_string()).unwrap_or_default(),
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unreachable_node_may_be_invited_again_but_a_refusal_is_final() {
        let member = Member {
            name: "n4".parse().unwrap(),
            address: "127.0.0.1:50054".parse().unwrap(),
            store_id: StoreId::from_bytes([1; 16]),
        };
        let refusal_for = |error: PeerError| {
            let refusal = invitation_error(&member, &error);
            (refusal.code, refusal.reason)
        };
        let refused = |reason: &str| PeerError::Refused { member: "n4".into(), reason: reason.into() };
        let (to, address) = ("n4".to_owned(), "127.0.0.1:50054".to_owned());
        let lost = PeerError::Unreachable { member: to.clone(), address, reason: "canceled".into() };
        let late = PeerError::Timeout { member: to, after: Duration::from_secs(1) };
        for temporary in [lost, late, refused("NotReady: the node is still starting")] {
            assert_eq!(refusal_for(temporary), (Code::Unavailable, "Unreachable".into()));
        }
        let permanent = refused("ForeignCluster: it belongs to another cluster");
        assert_eq!(refusal_for(permanent), (Code::FailedPrecondition, "InvitationRefused".into()));
    }
}
