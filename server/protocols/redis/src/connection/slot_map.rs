//! Which node leads the group of each slot, for the clients on the port for Redis Cluster (ADR 79).
//!
//! The map affects only speed, because any node can execute any command. So a node that is in doubt never redirects.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use elastickv_store::{Call, Procedure, Router, Store, StoreError};
use elastickv_sys::periodic;
use elastickv_types::{GroupId, LogIndex, PeerAddress, Term};
use parking_lot::RwLock;

use super::directory::Endpoint;
use crate::slots::SLOTS;
use crate::storage::partition;

const REFRESH_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Default, Debug)]
pub struct SlotMap {
    pub nodes: Vec<Endpoint>,
    /// All slots in order, with the indexes of their nodes.
    pub spans: Vec<(RangeInclusive<u16>, usize)>,
    /// Another member has a newer catalog.
    is_outdated: bool,
}

/// The address of a member's port, the groups that it leads, and the version of its catalog.
type PortReport = (String, Vec<(GroupId, Term)>, LogIndex);

#[derive(Debug)]
pub struct SlotDirectory {
    own_address: Option<PeerAddress>,
    /// The newest map, and the one before it.
    maps: RwLock<[Arc<SlotMap>; 2]>,
}

impl SlotMap {
    pub fn slots_of(&self, node: usize) -> impl Iterator<Item = RangeInclusive<u16>> {
        self.spans.iter().filter(move |(_, owner)| *owner == node).map(|(slots, _)| slots.clone())
    }

    fn owner(&self, slot: u16) -> Option<&Endpoint> {
        self.nodes.get(self.spans.get(self.spans.partition_point(|(slots, _)| *slots.end() < slot))?.1)
    }
}

impl SlotDirectory {
    pub fn start(store: &Store, own_address: Option<PeerAddress>) -> Arc<Self> {
        let directory = Arc::new(Self { own_address, maps: RwLock::default() });
        store.register(directory.clone());
        if directory.own_address.is_some() {
            store.supervisor().start("Redis slots", directory.clone().refresh_regularly(store.clone()));
        }
        directory
    }

    /// `None` if this node has no port for Redis Cluster.
    pub fn current(&self) -> Option<Arc<SlotMap>> {
        self.maps.read().first().filter(|map| !map.nodes.is_empty()).cloned()
    }

    /// Directly after the start, there is no map yet. Then the caller waits for one.
    pub async fn current_or_new(&self, store: &Store) -> Option<Arc<SlotMap>> {
        match (self.current(), &self.own_address) {
            (None, Some(_)) => Some(Arc::new(self.survey(store).await)).filter(|map| !map.nodes.is_empty()),
            (current, _) => current,
        }
    }

    /// The slots whose keys this node lists.
    pub fn own_slots(&self) -> Option<Vec<RangeInclusive<u16>>> {
        let map = self.current()?;
        Some(map.slots_of(map.nodes.iter().position(|node| node.is_me)?).collect())
    }

    /// The error that sends a client to another node. The other node may learn of a change later, and could send the
    /// client back. So a new owner counts only from the second map on.
    pub fn redirection(&self, slot: u16) -> Option<String> {
        let [newest, earlier] = &*self.maps.read();
        let Endpoint { id, host, port, is_me } = newest.owner(slot)?;
        let before = earlier.owner(slot)?;
        (!is_me && !newest.is_outdated && *id == before.id).then(|| format!("MOVED {slot} {host}:{port}"))
    }

    async fn refresh_regularly(self: Arc<Self>, store: Store) {
        loop {
            let map = Arc::new(self.survey(&store).await);
            {
                let [newest, earlier] = &mut *self.maps.write();
                *earlier = std::mem::replace(newest, map);
            }
            periodic::sleep(REFRESH_INTERVAL).await;
        }
    }

    async fn survey(&self, store: &Store) -> SlotMap {
        let me = store.members().into_iter().find(|member| member.is_me).map(|member| member.name);
        let mut reports = BTreeMap::from_iter(store.call_members::<Self>(&()).await);
        reports.extend(me.clone().map(|name| (name, self.report(store))));
        let mut map = SlotMap::default();
        let mut leaders = BTreeMap::new();
        let catalog = store.groups().catalog();
        for (name, (address, led, version)) in reports {
            map.is_outdated |= version > catalog.version;
            let Some(node) = Endpoint::new(&name, &address, Some(&name) == me.as_ref()) else { continue };
            for (group, term) in led {
                let claim = (term, map.nodes.len());
                leaders.entry(group).and_modify(|newest| *newest = claim.max(*newest)).or_insert(claim);
            }
            map.nodes.push(node);
        }
        let mut first = 0;
        while first < SLOTS {
            let range = catalog.range_of(&partition(0, first));
            let mut last = first;
            for step in (0..SLOTS.ilog2()).rev().map(|bit| 1 << bit) {
                if last + step < SLOTS && range.span.keys().contains(&partition(0, last + step)) {
                    last += step;
                }
            }
            // Without a leader, all nodes choose the same node. It forwards the commands.
            let node = leaders.get(&range.group).map_or(0, |(_, node)| *node);
            match map.spans.last_mut().filter(|(_, previous)| *previous == node) {
                Some((slots, _)) => *slots = *slots.start()..=last,
                None => map.spans.push((first..=last, node)),
            }
            first = last + 1;
        }
        map
    }

    fn report(&self, router: &Router) -> PortReport {
        let groups = router.groups().all();
        let led = groups.iter().filter_map(|group| Some((group.id(), group.handle().leading_term()?)));
        (
            self.own_address.as_ref().map_or_default(ToString::to_string),
            led.collect(),
            router.groups().catalog().version,
        )
    }
}

impl Procedure for SlotDirectory {
    const NAME: &'static str = "redis.leaderships";
    type Request = ();
    type Response = PortReport;

    async fn execute(&self, Call { router, .. }: Call<'_>, (): &()) -> Result<Self::Response, StoreError> {
        Ok(self.report(router))
    }
}
