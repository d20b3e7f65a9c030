//! Simulated network partitions between nodes.
//!
//! A node listens on one address for clients and peers. In a cluster with simulated links, the node advertises the
//! address of a relay instead. Peers connect through the relay. The clients of a test use the real address, so
//! partitions do not affect them.
//!
//! All connections come from the loopback interface, so their address does not show which node opened them. The relay
//! therefore looks up the process that owns the other end of a connection ([`owner`]).
//!
//! ```text
//!            advertised            real
//!   n2 ────▶ relay of n1 ────────▶ n1 ◀──────── a test's client
//!      requests from n2 to n1 pass while the link n2→n1 is open
//!      responses from n1 to n2 pass while the link n1→n2 is open
//! ```
//!
//! A link is one direction between two nodes, so partitions can be one-way. A *silent* link holds data back
//! without an error and delivers it when the link opens again, as TCP retransmission would. A *reset* link
//! closes existing and new connections. A *slow* link limits the bandwidth.

mod owner;
mod relay;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use tokio::sync::watch;

use crate::process::locked;

/// The index of a node in a test cluster, from zero.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct NodeIndex(pub usize);

/// The state of one direction of the connection between two nodes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum LinkState {
    #[default]
    Open,
    /// Data is held back without an error, as with a broken cable.
    Silent,
    /// Existing and new connections are closed.
    Reset,
    /// Each connection is limited to this many bytes per second.
    Slow(u32),
    /// All data arrives this much later.
    Delayed(std::time::Duration),
}

/// How many times the links had an effect.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct LinkStats {
    /// How many times data was held back.
    pub held: u64,
    /// Connections that were closed or rejected.
    pub reset: u64,
}

#[derive(Debug, Default)]
struct LinkMatrix {
    /// The links that a test has set, by sender and receiver. All other links are open.
    links: watch::Sender<BTreeMap<(NodeIndex, NodeIndex), LinkState>>,
    /// The running nodes by process id.
    processes: Mutex<BTreeMap<u32, NodeIndex>>,
    stats: Mutex<LinkStats>,
    /// Becomes `true` when the relays must end.
    closed: watch::Sender<bool>,
}

#[derive(Debug, Default)]
pub struct Links {
    matrix: Arc<LinkMatrix>,
}

impl Links {
    /// Set the process id of the node at `index`.
    pub fn set_process(&self, index: NodeIndex, process: Option<u32>) {
        let mut processes = locked(&self.matrix.processes);
        processes.retain(|_, node| *node != index);
        processes.extend(process.map(|id| (id, index)));
    }

    /// Set the link in one direction.
    pub fn set(&self, from: NodeIndex, to: NodeIndex, link: LinkState) {
        self.matrix.links.send_modify(|links| links.extend([((from, to), link)]));
    }

    /// Set the links in both directions between every node of `side` and every node of `other`.
    pub fn set_between(&self, side: &[NodeIndex], other: &[NodeIndex], link: LinkState) {
        let pairs = side.iter().flat_map(|&a| other.iter().flat_map(move |&b| [(a, b), (b, a)]));
        self.matrix.links.send_modify(|links| links.extend(pairs.map(|pair| (pair, link))));
    }

    /// Open all links.
    pub fn heal(&self) {
        self.matrix.links.send_modify(BTreeMap::clear);
    }

    pub fn stats(&self) -> LinkStats {
        *locked(&self.matrix.stats)
    }
}

impl Drop for Links {
    fn drop(&mut self) {
        self.matrix.closed.send_replace(true);
    }
}
