//! The Redis addresses of all members, for clients that use the protocol of Sentinel.

use std::collections::BTreeMap;
use std::time::Duration;

use elastickv_store::{Call, Procedure, Store, StoreError};
use elastickv_types::{NodeName, PeerAddress};
use tokio::sync::Mutex;
use tokio::time::Instant;

use crate::error::{CommandError, Result};

/// How long the answers of the other members are reused.
const CACHE_TIME: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub struct Directory {
    own_address: Option<PeerAddress>,
    cache: Mutex<Option<(Instant, BTreeMap<NodeName, String>)>>,
}

#[derive(Clone, Debug)]
pub struct Endpoint {
    /// Forty hexadecimal digits.
    pub id: String,
    pub host: String,
    pub port: u16,
    pub is_me: bool,
}

/// The members that are reachable and have a Redis listener.
#[derive(Debug)]
pub struct Topology {
    /// The leader, if clients can connect to it. Otherwise this node, which forwards their commands.
    pub primary: Endpoint,
    pub replicas: Vec<Endpoint>,
}

impl Endpoint {
    pub fn new(name: &NodeName, address: &str, is_me: bool) -> Option<Self> {
        let (host, port) = address.rsplit_once(':')?;
        let host = host.trim_matches(['[', ']']).to_owned();
        Some(Self { id: format!("{:040x}", name.full_id().get()), host, port: port.parse().ok()?, is_me })
    }
}

impl Topology {
    /// Each endpoint, and whether it is the primary.
    pub fn endpoints(&self) -> impl Iterator<Item = (&Endpoint, bool)> {
        std::iter::once((&self.primary, true)).chain(self.replicas.iter().map(|replica| (replica, false)))
    }
}

impl Directory {
    pub fn new(own_address: Option<PeerAddress>) -> Self {
        Self { own_address, cache: Mutex::default() }
    }

    /// Empty if this node has no Redis listener.
    pub fn own_address(&self) -> &str {
        self.own_address.as_ref().map_or("", PeerAddress::as_str)
    }

    pub async fn topology(&self, store: &Store) -> Result<Topology> {
        let addresses = self.other_addresses(store).await;
        let mut members = store.members();
        members.sort_by_key(|member| (!member.is_leader, !member.is_me));
        let mut endpoints = members.iter().filter_map(|member| {
            let address = if member.is_me { self.own_address() } else { addresses.get(&member.name)? };
            Endpoint::new(&member.name, address, member.is_me)
        });
        let primary =
            endpoints.next().ok_or(CommandError::fixed("CLUSTERDOWN this node is not in a cluster"))?;
        Ok(Topology { primary, replicas: endpoints.collect() })
    }

    async fn other_addresses(&self, store: &Store) -> BTreeMap<NodeName, String> {
        let mut cache = self.cache.lock().await;
        if let Some((_, addresses)) = cache.as_ref().filter(|(asked_at, _)| asked_at.elapsed() < CACHE_TIME) {
            return addresses.clone();
        }
        let addresses = BTreeMap::from_iter(store.call_members::<Self>(&()).await);
        *cache = Some((Instant::now(), addresses.clone()));
        addresses
    }
}

impl Procedure for Directory {
    const NAME: &'static str = "redis.address";
    type Request = ();
    type Response = String;

    async fn execute(&self, _: Call<'_>, (): &()) -> Result<String, StoreError> {
        Ok(self.own_address().to_owned())
    }
}
