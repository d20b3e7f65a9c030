//! Finds the members and the time of the cluster. The endpoints are queried first, and their answers list the other
//! members.
//!
//! All queries run concurrently, each with its own time limit, so a hanging endpoint does not delay the others.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};
use std::time::Duration;

use elastickv_proto::v1;
use elastickv_sys::clock::SystemClock;
use elastickv_sys::random::{Random, SystemRandom};
use elastickv_sys::task;
use elastickv_types::{ClusterId, GroupId, PeerAddress, RequestId, Timestamp};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::time::Instant;

use crate::call::{CallPlan, CallTarget, TimeLimit};
use crate::client::Shared;
use crate::retry::CallKind;
use crate::{Client, Config, Error, RpcFailure, rpc};

/// If the first answer is "not ready", wait this long for an answer from a ready node.
const READY_NODE_WAIT: Duration = Duration::from_millis(100);
/// A request id contains its creation time. This constant limits how far that time may be ahead of the servers' clocks.
/// The servers' own limit is two hours.
const MAX_WRITE_ID_LEAD_MS: i64 = 60 * 60 * 1000;
const MAX_LEADER_SKEW_MS: u64 = 2_000;

/// The addresses at which a client looks for a cluster if its endpoints fail.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct KnownMembers {
    pub cluster_id: ClusterId,
    pub addresses: Vec<PeerAddress>,
}

/// What a client has learned about its cluster.
#[derive(Debug, Default)]
pub(crate) struct ClusterView {
    members: Option<KnownMembers>,
    has_connected: bool,
    /// True once no endpoint has answered a discovery. The next one then queries the known members from the start.
    endpoints_are_down: bool,
    /// The node that answered most recently. The next call tries it first.
    preferred: Option<PeerAddress>,
    /// How far the time in request ids is ahead of this machine's clock.
    clock_offset_ms: i64,
}

/// The answer of one node to the RPC `Describe`.
#[derive(Clone, derive_more::Debug)]
pub struct DescribedNode {
    pub address: PeerAddress,
    /// False if the client has found this address in the answer of another node.
    pub given: bool,
    pub took: Duration,
    /// The time of the answer, by this machine's clock.
    pub received_ms: u64,
    #[debug(skip)]
    pub answer: Result<v1::DescribeResponse, RpcFailure>,
}

impl DescribedNode {
    fn cluster_id(&self) -> Option<ClusterId> {
        ClusterId::from_slice(&self.answer.as_ref().ok()?.cluster_id)
    }

    fn control(&self) -> Option<&v1::Group> {
        self.answer.as_ref().ok()?.groups.iter().find(|group| group.group_id == GroupId::CONTROL.get())
    }

    pub(crate) fn is_leader(&self) -> bool {
        self.control().is_some_and(|control| control.role() == v1::Role::Leader)
    }
}

impl Client {
    /// Connects to a cluster, and finds its members. Fails if no endpoint accepts the connection or the credentials.
    ///
    /// A task keeps the list of members up to date, until the last clone of the client is dropped.
    pub async fn connect(config: Config) -> Result<Self, Error> {
        if config.discovery_interval.is_zero() {
            return Err(Error::InvalidArgument("the discovery interval must not be zero".to_owned()));
        }
        let client = Self::unconnected(config);
        client.call(CallPlan::read(CallTarget::Anyone), &v1::DescribeRequest {}, rpc::describe).await?;
        client.discover(|nodes| nodes.iter().any(DescribedNode::is_leader)).await;
        client.shared.cluster.lock().has_connected = true;
        task::spawn(follow_members(Arc::downgrade(&client.shared), client.shared.config.discovery_interval));
        Ok(client)
    }

    /// Queries all members, or stops when the answers are enough. The answers of the endpoints come first, in order.
    pub async fn discover(&self, is_enough: impl Fn(&[DescribedNode]) -> bool) -> Vec<DescribedNode> {
        let endpoints = &self.shared.config.endpoints;
        let mut queried: BTreeSet<PeerAddress> = endpoints.iter().cloned().collect();
        if self.shared.cluster.lock().endpoints_are_down {
            queried.extend(self.other_members());
        }
        let mut in_flight: FuturesUnordered<_> =
            queried.iter().map(|address| self.describe(address.clone(), true)).collect();
        let mut answered = BTreeSet::new();
        let mut nodes = Vec::new();
        while let Some(node) = in_flight.next().await {
            answered.extend(node.answer.iter().map(|answer| answer.node_name.clone()));
            for member in node.control().into_iter().flat_map(|control| &control.members) {
                if let Ok(address) = member.address.parse::<PeerAddress>()
                    && !answered.contains(&member.name)
                    && queried.insert(address.clone())
                {
                    in_flight.push(self.describe(address, false));
                }
            }
            nodes.push(node);
            if answered.is_empty() && in_flight.is_empty() {
                self.shared.cluster.lock().endpoints_are_down = true;
                let mut others = self.other_members();
                others.retain(|address| queried.insert(address.clone()));
                in_flight.extend(others.into_iter().map(|address| self.describe(address, true)));
            }
            if is_enough(&nodes) {
                break;
            }
        }
        nodes.sort_by_key(|node| {
            endpoints.iter().position(|endpoint| *endpoint == node.address).unwrap_or(usize::MAX)
        });
        self.learn(&nodes);
        nodes
    }

    /// Replaces what the client knows about the members, for example with the content of a cache.
    pub fn set_members(&self, members: Option<KnownMembers>) {
        self.shared.cluster.lock().members = members;
    }

    /// The cluster that this client uses. Nodes of other clusters reject its calls.
    pub fn cluster_id(&self) -> Option<ClusterId> {
        let pinned = self.shared.config.pin.as_ref().map(|pin| pin.cluster_id);
        pinned.or_else(|| Some(self.shared.cluster.lock().members.as_ref()?.cluster_id))
    }

    /// The known members that are not also endpoints.
    pub fn other_members(&self) -> Vec<PeerAddress> {
        let cluster = self.shared.cluster.lock();
        let addresses = cluster.members.iter().flat_map(|members| &members.addresses);
        addresses.filter(|address| !self.shared.config.endpoints.contains(address)).cloned().collect()
    }

    /// Creates the id of a write. The servers accept it even if this machine's clock is wrong.
    pub fn new_request_id(&self) -> RequestId {
        request_id_at(unix_ms().saturating_add_signed(self.clock_offset_ms()))
    }

    /// How far the time in request ids is ahead of this machine's clock.
    pub fn clock_offset_ms(&self) -> i64 {
        self.shared.cluster.lock().clock_offset_ms
    }

    pub(crate) fn prefer(&self, address: PeerAddress) {
        self.shared.cluster.lock().preferred = Some(address);
    }

    /// Lets the next call start with another node.
    pub(crate) fn avoid(&self, address: &PeerAddress) {
        let nodes = [self.shared.config.endpoints.clone(), self.other_members()].concat();
        let following = nodes.iter().skip_while(|node| *node != address).nth(1);
        self.shared.cluster.lock().preferred = following.or(nodes.first()).cloned();
    }

    /// Whether the client comes from [`Self::connect`], so that its endpoints and credentials have worked.
    pub(crate) fn has_connected(&self) -> bool {
        self.shared.cluster.lock().has_connected
    }

    /// Chooses the node to call first. If a node has already answered, this method returns that node. Otherwise, it
    /// queries all endpoints concurrently and returns the first one that is ready. A hanging endpoint thus causes no
    /// delay.
    pub(crate) async fn live_node(&self) -> Option<PeerAddress> {
        let endpoints = &self.shared.config.endpoints;
        let preferred = self.shared.cluster.lock().preferred.clone();
        if preferred.is_some() || endpoints.len() < 2 {
            return preferred;
        }
        let mut in_flight: FuturesUnordered<_> =
            endpoints.iter().map(|address| self.describe(address.clone(), true)).collect();
        let mut unready = None;
        loop {
            let time_limit = if unready.is_some() { READY_NODE_WAIT } else { Duration::MAX };
            let Ok(Some(node)) = tokio::time::timeout(time_limit, in_flight.next()).await else {
                return unready;
            };
            match node.answer {
                Ok(answer) if answer.ready => return Some(node.address),
                Ok(_) => unready = unready.or(Some(node.address)),
                Err(_) => {}
            }
        }
    }

    async fn describe(&self, address: PeerAddress, given: bool) -> DescribedNode {
        let started = Instant::now();
        let time_limit = self.time_limit(TimeLimit::Probe);
        let request = v1::DescribeRequest {};
        let response = self.exchange(CallKind::Read, &address, time_limit, &request, &rpc::describe).await;
        let answer = response.and_then(|response| {
            // The caller handles other nodes at the address of a member, and nodes that have not joined a cluster.
            if given {
                self.check_other_member(&address, &response.message)?;
                let pin = self.shared.config.pin.as_ref().filter(|_| !response.message.cluster_id.is_empty());
                pin.map_or(Ok(()), |pin| pin.check(&address, &response.message))?;
            }
            Ok(response.message)
        });
        DescribedNode { address, given, took: started.elapsed(), received_ms: unix_ms(), answer }
    }

    /// Takes the members and the time from the answers of the client's own cluster.
    pub fn learn(&self, nodes: &[DescribedNode]) {
        let Some(cluster_id) = self.cluster_id().or_else(|| nodes.iter().find_map(DescribedNode::cluster_id))
        else {
            return;
        };
        let nodes: Vec<_> = nodes.iter().filter(|node| node.cluster_id() == Some(cluster_id)).collect();
        for node in &nodes {
            self.shared.connections.verified(&node.address);
        }
        let mut cluster = self.shared.cluster.lock();
        let controls = nodes.iter().filter_map(|node| node.control());
        if let Some(newest) = controls.max_by_key(|control| control.membership_index) {
            let addresses = newest.members.iter().filter_map(|member| member.address.parse().ok()).collect();
            cluster.members = Some(KnownMembers { cluster_id, addresses });
        }
        if let Some(offset) = clock_offset_ms(&nodes) {
            cluster.clock_offset_ms = offset;
        }
    }
}

async fn follow_members(shared: Weak<Shared>, interval: Duration) {
    loop {
        tokio::time::sleep(interval).await;
        let Some(shared) = shared.upgrade() else { return };
        Client::of(shared).discover(|nodes| nodes.iter().any(DescribedNode::is_leader)).await;
    }
}

/// Returns the offset from the local clock to the time in a request id. The servers reject ids that are too old, and
/// the cluster's time may be behind. So this function takes the latest of three times: the cluster's time, the last
/// commit and the local clock. It limits the result to one hour after the later of the first two times.
fn clock_offset_ms(nodes: &[&DescribedNode]) -> Option<i64> {
    let leader = nodes.iter().find(|node| node.is_leader())?;
    let answer = leader.answer.as_ref().ok()?;
    let leader_ms = [answer.cluster_time_ms, answer.unix_ms].into_iter().find(|ms| *ms > 0)?;
    let replicas = nodes.iter().flat_map(|node| &node.answer).flat_map(|answer| &answer.groups);
    let commits_ms = replicas.map(|replica| Timestamp::from_u64(replica.last_commit_ts).unix_ms());
    let servers = commits_ms.fold(leader_ms, u64::max).checked_signed_diff(leader.received_ms)?;
    // If the cluster does not follow the leader's clock, the local clock has probably made the same step.
    let is_refused = answer.unix_ms > leader_ms.saturating_add(MAX_LEADER_SKEW_MS);
    let lead_ms = if is_refused { 0 } else { MAX_WRITE_ID_LEAD_MS };
    Some(servers.saturating_add(lead_ms).min(0).max(servers))
}

fn unix_ms() -> u64 {
    SystemClock::shared().unix_ms()
}

/// Creates a UUIDv7 with this Unix time. These ids sort by time in logs and in the history.
pub fn request_id_at(unix_ms: u64) -> RequestId {
    let mut random = [0; 10];
    SystemRandom.fill(&mut random);
    let id = uuid::Builder::from_unix_timestamp_millis(unix_ms, &random).into_uuid();
    RequestId::from_bytes(*id.as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::samples::address;

    const HOUR_MS: u64 = 3_600_000;

    fn leader(cluster: u8, members: &[&str], unix_ms: u64, committed_ms: u64) -> DescribedNode {
        let member = |address: &&str| v1::Member { address: address.to_string(), ..Default::default() };
        let control = v1::Group {
            group_id: GroupId::CONTROL.get(),
            role: v1::Role::Leader.into(),
            members: members.iter().map(member).collect(),
            last_commit_ts: Timestamp::from_unix_ms(committed_ms).get(),
            ..Default::default()
        };
        let cluster_id = vec![cluster; 16].into();
        let answer =
            v1::DescribeResponse { cluster_id, unix_ms, groups: vec![control], ..Default::default() };
        let received_ms = super::unix_ms();
        DescribedNode {
            address: address("a:1"),
            given: true,
            took: Duration::ZERO,
            received_ms,
            answer: Ok(answer),
        }
    }

    fn client() -> Client {
        Client::unconnected(Config::new(["a:1"]).unwrap())
    }

    #[test]
    fn the_time_in_a_request_id_is_not_before_the_last_commit() {
        // All three numbers are hours before the local time.
        for (clock, committed, expected) in [(9, 3, 2), (3, 9, 2), (9, 1, 0), (1, 9, 0), (0, 0, 0)] {
            let client = client();
            let now = unix_ms();
            client.learn(&[leader(1, &["a:1"], now - clock * HOUR_MS, now - committed * HOUR_MS)]);
            let id = uuid::Uuid::from_bytes(*client.new_request_id().as_bytes());
            assert_eq!(id.get_version_num(), 7);
            let created_ms = id.get_timestamp().unwrap().to_unix().0 * 1000;
            assert!(created_ms.abs_diff(now - expected * HOUR_MS) < 60_000, "{clock} {committed}");
        }
    }

    #[test]
    fn request_ids_have_the_time_of_a_cluster_that_refuses_a_step_of_all_clocks() {
        let client = client();
        let mut leader = leader(1, &["a:1"], unix_ms(), 0);
        leader.answer.as_mut().unwrap().cluster_time_ms = unix_ms() - 9 * HOUR_MS;
        client.learn(&[leader]);
        assert!(client.clock_offset_ms().abs_diff(-9 * HOUR_MS as i64) < 60_000);
    }

    #[test]
    fn a_client_stays_with_the_first_cluster_that_it_finds() {
        let client = client();
        client.learn(&[leader(1, &["a:1", "b:1"], unix_ms(), 0)]);
        client.learn(&[leader(2, &["a:1", "x:1"], unix_ms() + 9 * HOUR_MS, 0)]);
        assert_eq!(client.cluster_id(), Some(ClusterId::from_bytes([1; 16])));
        assert_eq!(client.other_members(), [address("b:1")]);
        assert!(client.clock_offset_ms() < 60_000);
        client.learn(&[leader(1, &["c:1"], unix_ms(), 0)]);
        assert_eq!(client.other_members(), [address("c:1")]);
    }
}
