//! The members of a group.

use std::collections::{BTreeMap, BTreeSet};

use elastickv_fsm::ClusterVersion;
use elastickv_types::{FullNodeId, NodeName, PeerAddress, StoreId};

/// The Raft library's id of a member, equal to its [`FullNodeId`].
pub type MemberId = u64;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Member {
    pub name: NodeName,
    pub address: PeerAddress,
    pub store_id: StoreId,
    /// Only a founder has this: the version at which it has created the cluster. The first entry of a log is always a
    /// membership, so the version is part of that entry (ADR 74).
    pub founding_version: Option<ClusterVersion>,
}

impl Member {
    pub fn new(name: NodeName, address: PeerAddress, store_id: StoreId) -> Self {
        Self { name, address, store_id, founding_version: None }
    }

    pub fn id(&self) -> FullNodeId {
        self.name.full_id()
    }
}

/// The members of a group. During a change there are two sets of voters, and a decision needs a majority of
/// both (joint consensus).
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Membership {
    pub voters: Vec<BTreeSet<FullNodeId>>,
    pub members: BTreeMap<FullNodeId, Member>,
}

impl Membership {
    pub fn is_voter(&self, id: FullNodeId) -> bool {
        self.voters.iter().any(|set| set.contains(&id))
    }

    pub fn by_name(&self, name: &NodeName) -> Option<&Member> {
        self.members.values().find(|member| member.name == *name)
    }

    pub fn changing(&self) -> bool {
        self.voters.len() > 1
    }
}
