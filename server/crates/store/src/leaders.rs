//! Finds the leaders of groups. This node may have no replica of a data group, so it remembers what other nodes say.

use std::collections::HashMap;
use std::sync::Arc;

use elastickv_consensus::Member;
use elastickv_types::{FullNodeId, GroupId};
use futures_util::future::join_all;
use parking_lot::Mutex;

use crate::{Call, Procedure, Store, StoreError};

/// For each data group, the node to try next.
pub(crate) type LeaderHints = Mutex<HashMap<GroupId, FullNodeId>>;

/// Asks a member which node leads a group.
pub(crate) struct FindLeader;

impl Procedure for FindLeader {
    const NAME: &'static str = "group.leader";
    type Request = GroupId;
    type Response = Option<FullNodeId>;

    async fn execute(
        &self,
        Call { store, .. }: Call<'_>,
        id: &GroupId,
    ) -> Result<Self::Response, StoreError> {
        Ok(store.known_leader(*id))
    }
}

impl Store {
    pub(crate) fn register_leader_calls(&self) {
        self.register(Arc::new(FindLeader));
    }

    pub fn me(&self) -> FullNodeId {
        self.groups().control().group().me()
    }

    pub(crate) fn member(&self, id: FullNodeId) -> Option<Member> {
        self.groups().control().group().member(id)
    }

    /// The leader that the replica on this node hears from.
    fn known_leader(&self, id: GroupId) -> Option<FullNodeId> {
        self.groups().by_id(id).filter(|group| group.group().has_quorum())?.group().leader()
    }

    fn other_replicas(&self, id: GroupId) -> Vec<FullNodeId> {
        let catalog = self.groups().catalog();
        let nodes = catalog.groups.get(&id).into_iter().flat_map(|group| group.replicas.keys());
        nodes.copied().filter(|node| *node != self.me() && self.member(*node).is_some()).collect()
    }

    /// The node that most likely leads a data group.
    pub(crate) fn likely_leader(&self, id: GroupId) -> Option<FullNodeId> {
        let hint = || self.leader_hints.lock().get(&id).copied().filter(|node| self.member(*node).is_some());
        self.known_leader(id).or_else(hint).or_else(|| self.other_replicas(id).first().copied())
    }

    /// Records that `asked` did not act as the leader. `named` is the leader according to that node.
    pub(crate) fn note_wrong_leader(&self, id: GroupId, asked: FullNodeId, named: Option<FullNodeId>) {
        let replicas = self.other_replicas(id);
        let named = named.filter(|node| *node != asked && replicas.contains(node));
        let next = || replicas.iter().find(|node| **node > asked).or(replicas.first()).copied();
        let mut hints = self.leader_hints.lock();
        // Requests fail together. Only the first of them may change the hint.
        if hints.get(&id).is_none_or(|hint| *hint == asked || !replicas.contains(hint)) {
            hints.extend(named.or_else(next).map(|node| (id, node)));
        }
    }

    /// Waits until a node is no longer the leader of a group. That node may have failed without closing its
    /// connections.
    pub(crate) async fn leader_replaced(&self, id: GroupId, leader: FullNodeId) {
        let control = self.groups().control().group();
        if id == GroupId::CONTROL {
            return control.wait_for_leader_change(leader).await;
        }
        // After a regular transfer of the leadership, the answer arrives during the first pause.
        let pause = control.config().election_timeout;
        loop {
            tokio::time::sleep(pause).await;
            let others = self.other_replicas(id).into_iter().filter(|node| *node != leader);
            let answers =
                join_all(others.map(|node| self.call_member(&FindLeader, node, &id, pause / 2))).await;
            let mut named = answers.into_iter().flatten().chain([self.known_leader(id)]).flatten();
            if let Some(successor) = named.find(|named| *named != leader) {
                return self.note_wrong_leader(id, leader, Some(successor));
            }
        }
    }
}
