//! The traits through which this crate accesses the control group and the members of the cluster.

use std::collections::BTreeSet;
use std::sync::Arc;

use elastickv_consensus::{Member, Membership, ProposalAnswer, ProposeError};
use elastickv_fsm::{Catalog, Command, ControlState, LogEncryption};
use elastickv_kek::WrappedDataKey;
use elastickv_types::{ClusterId, Commitment, FullNodeId, GroupId, KeyId, LogId, LogIndex, Purpose};
use futures_util::future::BoxFuture;

use crate::member_report::{MemberCapabilities, NoAnswer};

/// The state of the cluster, as the leader of the control group knows it.
#[derive(Clone, Debug)]
pub struct ClusterView {
    pub me: FullNodeId,
    pub cluster: ClusterId,
    pub control: Arc<ControlState>,
    pub applied: LogIndex,
    /// The membership of the control group. Every node is a member of it.
    pub membership: Membership,
    pub membership_id: Option<LogId>,
    /// A membership change is in progress: the membership is not committed yet, or it has two sets of voters.
    pub changing: bool,
    /// All nodes that are or were members.
    pub admitted: BTreeSet<FullNodeId>,
    /// The log encryption of the control group. The members report that of the data groups.
    pub raft: Arc<LogEncryption>,
    pub catalog: Arc<Catalog>,
}

/// Whether data groups exist, or may appear at any time.
pub fn has_placement(catalog: &Catalog) -> bool {
    catalog.placement.is_some() || !catalog.groups.is_empty()
}

impl ClusterView {
    pub fn has_placement(&self) -> bool {
        has_placement(&self.catalog)
    }

    /// The data groups, except those that the balancer has given up.
    pub fn data_groups(&self) -> impl Iterator<Item = GroupId> {
        self.catalog.groups.iter().filter(|(_, group)| !group.replicas.is_empty()).map(|(id, _)| *id)
    }
}

pub trait ClusterGroups: Send + Sync + std::fmt::Debug + 'static {
    /// Returns the current state. This node must be the leader of the control group and have a quorum. It must also
    /// have applied an entry of its own term. Otherwise the call fails.
    fn cluster_view(&self) -> BoxFuture<'_, Result<ClusterView, ProposeError>>;

    /// Proposes a command to the control group. Returns once this node has applied the command.
    fn propose(&self, command: Command) -> BoxFuture<'_, Result<ProposalAnswer, ProposeError>>;
}

/// A wrapped key that a member must unwrap, to prove that the member has the KEK.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct KekProbe {
    pub key: KeyId,
    pub purpose: Purpose,
    pub commitment: Commitment,
    pub wrapped: WrappedDataKey,
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct CapabilityRequest {
    pub probe: Option<KekProbe>,
    /// The node is no member, and may not belong to the cluster yet.
    pub precedes_invitation: bool,
}

/// The members of the cluster, including this node.
pub trait ClusterMembers: Send + Sync + std::fmt::Debug + 'static {
    fn ask<'a>(
        &'a self,
        member: &'a Member,
        request: &'a CapabilityRequest,
    ) -> BoxFuture<'a, Result<MemberCapabilities, NoAnswer>>;
}
