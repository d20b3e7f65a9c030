//! The dependency graph of the transactions.
//!
//! If one transaction ended before another began, the graph needs a path between them. One edge per pair would make the
//! graph quadratic in size. Instead, the graph has a *time node* for the end of each transaction. The time nodes form a
//! chain.
//!
//! Each transaction has an outgoing edge to its own time node. Its incoming edge comes from the last time node before
//! its start. So real time needs only three edges per transaction.

use super::versions::{KeyVersions, VersionOrders};
use super::{Element, Key, Transaction};
use crate::ElapsedNanos;
use crate::graph::{CycleEdge, Graph};

/// The reason why one node precedes another.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Dependency {
    /// The second element follows the first one in the list.
    WriteWrite(Key, Element, Element),
    /// The first transaction appended this element. The second transaction read a list that ends with it.
    WriteRead(Key, Element),
    /// The first transaction read the list before the second transaction appended this element.
    ReadWrite(Key, Element),
    /// An edge from a transaction to the time node of its end.
    Ended,
    /// An edge from one time node to the next.
    Passed,
    /// An edge from a time node to a transaction that began later.
    Begun,
    /// The first transaction ended before the second began. In reports, this replaces a path through time nodes.
    RealTime,
}

impl Dependency {
    /// The length of the edge in a cycle. A path through time nodes counts as one step.
    pub fn length(self) -> u32 {
        if matches!(self, Dependency::Passed | Dependency::Begun) { 0 } else { 1 }
    }
}

/// An edge between two transactions, as `(from, to, reason)`.
pub(super) type DependencyEdge = (u32, u32, Dependency);

#[derive(Debug)]
pub(super) struct Dependencies {
    pub graph: Graph<Dependency>,
    transactions: u32,
}

impl Dependencies {
    pub fn of(history: &[Transaction], versions: &VersionOrders) -> Self {
        let mut edges = Vec::new();
        for (key, versions) in &versions.keys {
            add_key(*key, versions, &mut edges);
        }
        let transactions = history.len() as u32;
        let time_nodes = add_real_time(history, versions, transactions, &mut edges);
        Self { graph: Graph::new(history.len() + time_nodes, edges), transactions }
    }

    pub fn is_transaction(&self, node: u32) -> bool {
        node < self.transactions
    }

    /// Replaces the time nodes of a cycle by [`Dependency::RealTime`]. The cycle has to begin with a transaction.
    pub fn merge(&self, cycle: &[CycleEdge<Dependency>]) -> Vec<DependencyEdge> {
        let mut links = Vec::new();
        let mut ended = None;
        for (from, edge) in cycle {
            match edge.label {
                Dependency::Ended => ended = Some(*from),
                Dependency::Passed => {}
                Dependency::Begun => links.extend(ended.map(|first| (first, edge.to, Dependency::RealTime))),
                label => links.push((*from, edge.to, label)),
            }
        }
        links
    }
}

fn add_key(key: Key, versions: &KeyVersions, edges: &mut Vec<DependencyEdge>) {
    let known: Vec<_> = versions
        .order
        .iter()
        .zip(1..)
        .filter_map(|((element, writer), length)| Some((*element, (*writer)?, length)))
        .collect();
    for ((before, one, _), (after, other, _)) in known.iter().zip(known.iter().skip(1)) {
        edges.push((*one, *other, Dependency::WriteWrite(key, *before, *after)));
    }
    if let Some((before, one, _)) = known.last() {
        let unread = versions.unread.iter();
        edges.extend(
            unread.map(|(after, other)| (*one, *other, Dependency::WriteWrite(key, *before, *after))),
        );
    }
    for &(reader, seen) in &versions.readers {
        let next = known.partition_point(|(_, _, length)| *length <= seen);
        if let Some((element, writer, _)) = next.checked_sub(1).and_then(|last| known.get(last)) {
            edges.push((*writer, reader, Dependency::WriteRead(key, *element)));
        }
        match known.get(next) {
            Some((element, writer, _)) => edges.push((reader, *writer, Dependency::ReadWrite(key, *element))),
            None => {
                let unread = versions.unread.iter();
                edges.extend(
                    unread.map(|(element, writer)| (reader, *writer, Dependency::ReadWrite(key, *element))),
                );
            }
        }
    }
}

/// Adds the time nodes, which are numbered from `first`. Returns how many nodes were added.
fn add_real_time(
    history: &[Transaction],
    versions: &VersionOrders,
    first: u32,
    edges: &mut Vec<DependencyEdge>,
) -> usize {
    let effective = || (0..).zip(history).zip(&versions.effective).filter(|(_, effective)| **effective);
    let mut ends: Vec<(ElapsedNanos, u32)> = effective()
        .filter_map(|((number, transaction), _)| Some((transaction.call.effective_by()?, number)))
        .collect();
    ends.sort_unstable();
    for (at, (_, number)) in (first..).zip(&ends) {
        edges.push((*number, at, Dependency::Ended));
        if at > first {
            edges.push((at - 1, at, Dependency::Passed));
        }
    }
    for ((number, transaction), _) in effective() {
        let past = ends.partition_point(|(end, _)| *end < transaction.call.begun) as u32;
        if past > 0 {
            edges.push((first + past - 1, number, Dependency::Begun));
        }
    }
    ends.len()
}
