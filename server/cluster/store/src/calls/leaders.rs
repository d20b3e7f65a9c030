//! What this node knows about the leaders of groups.
//!
//! The node may have no replica of a data group. It then keeps a *hint*: the member to try next. A refusal replaces
//! the hint with the leader that it names, or else with the next replica. A wrong hint costs only a retry.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use elastickv_consensus::Member;
use elastickv_sys::safety_rules::SafetyRule;
use elastickv_types::{FullNodeId, GroupId, NodeName};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::groups::Groups;

#[derive(Debug)]
pub(super) struct Leaders {
    groups: Arc<Groups>,
    /// For each data group, the node to try next.
    hints: Mutex<HashMap<GroupId, FullNodeId>>,
    /// The members that have not answered a call, and no test of the link since then.
    pub unreachable: Mutex<BTreeSet<FullNodeId>>,
    /// The groups for which the last search has found no leader. It is empty while the control group commits.
    pub leaderless: Mutex<BTreeSet<GroupId>>,
    /// When the test of a link has last reached a member that hears from a leader of the control group.
    pub control_leader_heard: Mutex<Option<Instant>>,
    /// All calls that wait for the same leader share its checks.
    pub checks: Mutex<HashMap<(GroupId, FullNodeId), Arc<LastCheck>>>,
}

type LastCheck = tokio::sync::Mutex<Option<(Instant, LeaderCheck)>>;

/// Why a node that was asked as the leader may never answer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct LeaderCheck {
    /// Another replica names another leader.
    pub is_replaced: bool,
    pub is_silent: bool,
}

impl Leaders {
    pub fn new(groups: Arc<Groups>) -> Self {
        Self {
            groups,
            hints: Mutex::default(),
            unreachable: Mutex::default(),
            leaderless: Mutex::default(),
            control_leader_heard: Mutex::default(),
            checks: Mutex::default(),
        }
    }

    fn me(&self) -> FullNodeId {
        self.groups.control().handle().me()
    }

    fn member(&self, id: FullNodeId) -> Option<Member> {
        self.groups.control().handle().member(id)
    }

    /// The leader that the replica on this node hears from.
    pub fn known_leader(&self, id: GroupId) -> Option<FullNodeId> {
        self.groups.by_id(id).filter(|group| group.handle().has_quorum())?.handle().leader()
    }

    pub fn seems_down(&self, id: GroupId) -> bool {
        let replicas = self.groups.catalog().groups.get(&id).map_or(0, |group| group.replicas.len());
        let others = self.other_replicas(id);
        let silent = others.iter().filter(|node| self.unreachable.lock().contains(node)).count();
        self.groups.by_id(id).map_or(2 * silent >= replicas, |own| !own.handle().has_quorum())
    }

    pub fn other_replicas(&self, id: GroupId) -> Vec<FullNodeId> {
        let catalog = self.groups.catalog();
        let nodes = catalog.groups.get(&id).into_iter().flat_map(|group| group.replicas.keys());
        nodes.copied().filter(|node| *node != self.me() && self.member(*node).is_some()).collect()
    }

    /// The node that most likely leads a data group.
    pub fn likely_leader(&self, id: GroupId) -> Option<FullNodeId> {
        let hint = || self.hints.lock().get(&id).copied().filter(|node| self.member(*node).is_some());
        self.known_leader(id).or_else(hint).or_else(|| self.other_replicas(id).first().copied())
    }

    /// Records that `asked` did not act as the leader. `named` is the leader according to that node.
    pub fn note_wrong_leader(&self, id: GroupId, asked: FullNodeId, named: Option<FullNodeId>) {
        let replicas = self.other_replicas(id);
        let named = named.filter(|node| *node != asked && replicas.contains(node));
        let next = || replicas.iter().find(|node| **node > asked).or(replicas.first()).copied();
        let mut hints = self.hints.lock();
        // Requests fail together. Only the first of them may change the hint.
        if hints.get(&id).is_none_or(|hint| *hint == asked || !replicas.contains(hint)) {
            hints.extend(named.or_else(next).map(|node| (id, node)));
        }
    }

    pub fn note_failed_relay(&self, id: GroupId, relay: FullNodeId, named: Option<FullNodeId>) {
        self.hints.lock().insert(id, named.filter(|node| *node != self.me()).unwrap_or(relay));
    }

    /// A replica that can pass calls on to the leader of a data group, if this node cannot reach that leader.
    pub fn relay_to(&self, id: GroupId, leader: FullNodeId) -> Option<Member> {
        let is_unreachable = |node: &FullNodeId| self.unreachable.lock().contains(node);
        if id == GroupId::CONTROL || !is_unreachable(&leader) || SafetyRule::Relays.is_disabled() {
            return None;
        }
        self.member(self.other_replicas(id).into_iter().find(|node| !is_unreachable(node))?)
    }

    /// The members that have not answered the last call of this node.
    pub fn unreachable_members(&self) -> Vec<NodeName> {
        let unreachable = self.unreachable.lock().clone();
        unreachable.into_iter().filter_map(|node| Some(self.member(node)?.name)).collect()
    }
}
