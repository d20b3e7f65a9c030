//! Checks transactions on lists for strict serializability, by the method of Elle (Kingsbury and Alvaro,
//! 2020).
//!
//! A list contains its own history: a read of `[3 1 7]` proves that 3 was appended before 1, and 1 before 7. Each
//! element is appended by only one transaction, so the longest read of a key gives the order of its versions
//! ([`versions`]). All other reads have to be prefixes of the longest read. The dependencies between transactions
//! follow from these orders ([`dependencies`]):
//!
//! - *write-write*: the second transaction appended the element that follows the first transaction's element;
//! - *write-read*: the first transaction appended the last element that the second one read;
//! - *read-write* (anti-dependency): the second transaction appended the first element that the first one did
//!   not read;
//! - *real time*: the first transaction ended before the second one began.
//!
//! Each dependency means that the first transaction took effect before the second. If the dependencies form a
//! cycle, no serial order is possible. Without a cycle, there is a serial order that explains all reads and agrees
//! with real time.
//!
//! A transaction with an unknown outcome is ignored until a transaction that took effect has read one of its
//! elements. Then the unknown transaction must have taken effect as a whole, at any time after its start. It
//! becomes part of the graph, but has no end in real time.
//!
//! Some anomalies are found without the graph: elements of aborted transactions, partly visible transactions,
//! and duplicate or missing elements.
//!
//! Time and memory are linear in the size of all reads, except for appends that were never read. For each key, these
//! cost the number of unread appends times the number of transactions that read the longest list. A history that ends
//! with a read of all keys has few unread appends.

mod dependencies;
mod describe_cycle;
mod versions;

use std::fmt;

use crate::graph::shortest_cycle;
use crate::{Anomaly, ClientCall, Findings};
use dependencies::{Dependencies, Dependency, DependencyEdge};
use versions::VersionOrders;

/// The key of a list.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Key(pub u64);

/// An appended element. Each one is used only once in a run.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Element(pub u64);

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "k{}", self.0)
    }
}

impl fmt::Display for Element {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// A transaction: the reads from its snapshot, and the appends that follow.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Transaction {
    pub call: ClientCall,
    pub reads: Vec<(Key, Vec<Element>)>,
    pub appends: Vec<(Key, Element)>,
}

/// Checks a history. The findings refer to transactions by their position in it.
pub fn check(history: &[Transaction]) -> Findings {
    let mut findings = Findings::default();
    let versions = VersionOrders::of(history, &mut findings);
    let dependencies = Dependencies::of(history, &versions);
    for (kind, cycle) in cycles(&dependencies) {
        findings.note(kind, || describe_cycle::describe(history, &cycle));
    }
    findings
}

/// Searches for cycles in four steps, each with one more kind of dependency. A cycle with fewer kinds is a more
/// serious anomaly, and a shorter cycle is easier to understand. So the first cycle is always returned. Later
/// cycles are returned only if they are shorter.
fn cycles(dependencies: &Dependencies) -> Vec<(Anomaly, Vec<DependencyEdge>)> {
    use Dependency::{ReadWrite, WriteRead, WriteWrite};
    let levels: [fn(Dependency) -> bool; 4] = [
        |label| matches!(label, WriteWrite(..)),
        |label| matches!(label, WriteWrite(..) | WriteRead(..)),
        |label| matches!(label, WriteWrite(..) | WriteRead(..) | ReadWrite(..)),
        |_| true,
    ];
    let mut reported: Vec<(Anomaly, Vec<DependencyEdge>)> = Vec::new();
    for (level, allows) in levels.iter().enumerate() {
        let length = |label: Dependency| allows(label).then_some(label.length());
        let Some(cycle) =
            shortest_cycle(&dependencies.graph, length, |node| dependencies.is_transaction(node))
        else {
            continue;
        };
        let cycle = dependencies.merge(&cycle);
        if reported.last().is_none_or(|(_, shortest)| cycle.len() < shortest.len()) {
            reported.push((kind(level, &cycle), cycle));
        }
    }
    reported
}

fn kind(level: usize, cycle: &[DependencyEdge]) -> Anomaly {
    let anti_dependencies =
        cycle.iter().filter(|(_, _, label)| matches!(label, Dependency::ReadWrite(..))).count();
    match (level, anti_dependencies) {
        (0, _) => Anomaly::WriteCycle,
        (1, _) => Anomaly::ReadCycle,
        (2, 1) => Anomaly::ReadSkew,
        (2, _) => Anomaly::WriteSkew,
        _ => Anomaly::RealTimeCycle,
    }
}

#[cfg(test)]
mod tests;
