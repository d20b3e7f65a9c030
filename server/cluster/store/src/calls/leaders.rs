//! Finds the leaders of groups. This node may have no replica of a data group, so it remembers what other nodes say.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use elastickv_consensus::Member;
use elastickv_sys::periodic;
use elastickv_sys::safety_rules::SafetyRule;
use elastickv_types::{FullNodeId, GroupId, NodeName};
use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use crate::{Call, Procedure, Store, StoreError};

const LINK_TEST_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Default, Debug)]
pub(crate) struct Leaders {
    /// For each data group, the node to try next.
    hints: Mutex<HashMap<GroupId, FullNodeId>>,
    /// The members that have not answered a call, and no test of the link since then.
    unreachable: Mutex<BTreeSet<FullNodeId>>,
    /// All calls that wait for the same leader share its checks.
    checks: Mutex<HashMap<(GroupId, FullNodeId), Arc<LastCheck>>>,
}

type LastCheck = tokio::sync::Mutex<Option<(Instant, LeaderCheck)>>;

/// Why a node that was asked as the leader may never answer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct LeaderCheck {
    /// Another replica names another leader.
    pub is_replaced: bool,
    pub is_silent: bool,
}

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
        self.supervisor().start("link tests", self.clone().test_links());
    }

    /// Calls one member after the other, so that a cut link is known before a request needs it.
    async fn test_links(self) {
        let control = self.groups().control().group();
        for turn in 0_usize.. {
            periodic::sleep(LINK_TEST_INTERVAL).await;
            let members = control.status().membership.members;
            if let Some(&node) = members.keys().nth(turn % members.len().max(1))
                && self.is_distributed()
                && !self.leaders.unreachable.lock().contains(&node)
                && self
                    .call_member(&FindLeader, node, &GroupId::CONTROL, control.config().election_timeout)
                    .await
                    .is_err()
            {
                self.suspect_link(node);
            }
        }
    }

    pub fn me(&self) -> FullNodeId {
        self.groups().control().group().me()
    }

    pub(crate) fn member(&self, id: FullNodeId) -> Option<Member> {
        self.groups().control().group().member(id)
    }

    /// The leader that the replica on this node hears from.
    pub(crate) fn known_leader(&self, id: GroupId) -> Option<FullNodeId> {
        self.groups().by_id(id).filter(|group| group.group().has_quorum())?.group().leader()
    }

    fn other_replicas(&self, id: GroupId) -> Vec<FullNodeId> {
        let catalog = self.groups().catalog();
        let nodes = catalog.groups.get(&id).into_iter().flat_map(|group| group.replicas.keys());
        nodes.copied().filter(|node| *node != self.me() && self.member(*node).is_some()).collect()
    }

    /// The node that most likely leads a data group.
    pub(crate) fn likely_leader(&self, id: GroupId) -> Option<FullNodeId> {
        let hint = || self.leaders.hints.lock().get(&id).copied().filter(|node| self.member(*node).is_some());
        self.known_leader(id).or_else(hint).or_else(|| self.other_replicas(id).first().copied())
    }

    /// Records that `asked` did not act as the leader. `named` is the leader according to that node.
    pub(crate) fn note_wrong_leader(&self, id: GroupId, asked: FullNodeId, named: Option<FullNodeId>) {
        let replicas = self.other_replicas(id);
        let named = named.filter(|node| *node != asked && replicas.contains(node));
        let next = || replicas.iter().find(|node| **node > asked).or(replicas.first()).copied();
        let mut hints = self.leaders.hints.lock();
        // Requests fail together. Only the first of them may change the hint.
        if hints.get(&id).is_none_or(|hint| *hint == asked || !replicas.contains(hint)) {
            hints.extend(named.or_else(next).map(|node| (id, node)));
        }
    }

    pub(crate) fn note_failed_relay(&self, id: GroupId, relay: FullNodeId, named: Option<FullNodeId>) {
        self.leaders.hints.lock().insert(id, named.filter(|node| *node != self.me()).unwrap_or(relay));
    }

    /// A replica that can pass calls on to the leader of a data group, if this node cannot reach that leader.
    pub(crate) fn relay_to(&self, id: GroupId, leader: FullNodeId) -> Option<Member> {
        let is_unreachable = |node: &FullNodeId| self.leaders.unreachable.lock().contains(node);
        if id == GroupId::CONTROL || !is_unreachable(&leader) || SafetyRule::Relays.is_disabled() {
            return None;
        }
        self.member(self.other_replicas(id).into_iter().find(|node| !is_unreachable(node))?)
    }

    /// The members that have not answered the last call of this node.
    pub fn unreachable_members(&self) -> Vec<NodeName> {
        let unreachable = self.leaders.unreachable.lock().clone();
        unreachable.into_iter().filter_map(|node| Some(self.member(node)?.name)).collect()
    }

    /// Tests the link to a member again, if it has failed recently.
    pub(crate) async fn is_still_unreachable(&self, node: FullNodeId) -> bool {
        let limit = self.groups().control().group().config().election_timeout / 2;
        let is_suspect = self.leaders.unreachable.lock().contains(&node);
        is_suspect && self.call_member(&FindLeader, node, &GroupId::CONTROL, limit).await.is_err()
    }

    /// Avoids a member until it answers again.
    pub(crate) fn suspect_link(&self, node: FullNodeId) {
        if !self.leaders.unreachable.lock().insert(node) {
            return;
        }
        let store = self.clone();
        self.supervisor().start("link test", async move {
            let limit = store.groups().control().group().config().election_timeout;
            while store.call_member(&FindLeader, node, &GroupId::CONTROL, limit).await.is_err()
                && store.member(node).is_some()
            {
                sleep(limit / 4).await;
            }
            store.leaders.unreachable.lock().remove(&node);
        });
    }

    /// Waits until a node that was asked as the leader counts as lost. It may have failed without closing its
    /// connections.
    pub(crate) async fn leader_lost(
        &self,
        id: GroupId,
        leader: FullNodeId,
        is_lost: impl Fn(LeaderCheck) -> bool,
    ) {
        let control = self.groups().control().group();
        if id == GroupId::CONTROL {
            return control.wait_for_leader_change(leader).await;
        }
        // After a regular transfer of the leadership, the answer arrives during the first pause.
        let pause = control.config().election_timeout;
        loop {
            sleep(pause).await;
            let last = self.leaders.checks.lock().entry((id, leader)).or_default().clone();
            let mut last = last.lock().await;
            if last.is_none_or(|(at, _)| at.elapsed() > pause / 2) {
                let doubt = self.check_leader(id, leader).await;
                *last = Some((Instant::now(), doubt));
            }
            if last.is_some_and(|(_, doubt)| is_lost(doubt)) {
                return;
            }
        }
    }

    async fn check_leader(&self, id: GroupId, leader: FullNodeId) -> LeaderCheck {
        let limit = self.groups().control().group().config().election_timeout / 2;
        let ask = |node| self.call_member(&FindLeader, node, &id, limit);
        let others = self.other_replicas(id).into_iter().filter(|node| *node != leader);
        let (own, others) = tokio::join!(ask(leader), join_all(others.map(ask)));
        if own.is_err() {
            self.suspect_link(leader);
        }
        let mut named = others.into_iter().flatten().chain([self.known_leader(id)]).flatten();
        let successor = named.find(|named| *named != leader);
        if successor.is_some() {
            self.note_wrong_leader(id, leader, successor);
        }
        LeaderCheck { is_replaced: successor.is_some(), is_silent: own.is_err() }
    }
}
