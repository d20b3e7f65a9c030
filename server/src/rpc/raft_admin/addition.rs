//! Checks a new node, invites it, and adds it as a learner.

use elastickv_consensus::{
    GroupError, GroupStatus, Member, MemberAdmission, MembershipChange, MembershipChangeError, PeerError,
};
use elastickv_fsm::{ClusterVersion, SupportedVersions};
use elastickv_lifecycle::AdmitError;
use elastickv_proto::v1;
use elastickv_sys::pause_point;
use elastickv_sys::safety_rules::SafetyRule;
use elastickv_types::{ErrorReason, LogIndex, NodeName, PeerAddress, StoreId};
use tonic::Code;

use super::{Changed, RaftAdminService, SETTLE_TIMEOUT, expected, unchanged};
use crate::convert::index;
use crate::error_response::ErrorResponse;
use crate::identity::RequiredSnapshots;
use crate::lifecycle;
use crate::listener::Caller;
use crate::rpc::wire;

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

impl RaftAdminService {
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
        Ok((Member::new(name, address, store_id), versions))
    }

    /// If the cluster has DEKs, this method checks that the node supports encryption, and registers the node as a
    /// writer of the DEKs.
    pub(super) async fn admit(&self, member: &Member) -> Result<MemberAdmission, ErrorResponse> {
        self.operations.admit(member).await.map_err(|error| self.not_admitted(member, error))
    }

    pub(super) fn not_admitted(&self, member: &Member, error: AdmitError) -> ErrorResponse {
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
        let checked = self.node.peers.check_invitation(&member, self.node.identity.cluster(), None).await;
        checked.map_err(|error| invitation_error(&member, &error))?;
        self.operations.check_admission(&member).await.map_err(|error| self.not_admitted(&member, error))?;
        self.preview_change(MembershipChange::AddLearner(member), previous_index).await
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

    pub(super) async fn add(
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
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn an_unreachable_node_may_be_invited_again_but_a_refusal_is_final() {
        let member = Member {
            name: "n4".parse().unwrap(),
            address: "127.0.0.1:50054".parse().unwrap(),
            store_id: StoreId::from_bytes([1; 16]),
            founding_version: None,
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
