//! Checks transactions on lists for strict serializability, by the method of Elle (Kingsbury and Alvaro,
//! 2020).
//!
//! A list contains its own history: a read of `[3 1 7]` proves that 3 was appended before 1, and 1 before 7. Each
//! element is appended by only one transaction, so the longest read of a key gives the order of its versions
//! ([`versions`]). All other reads have to be prefixes of the longest read. These orders show in which ways a
//! transaction B depends on a transaction A ([`dependencies`]):
//!
//! - *write-write*: A appended an element, and B appended the next element;
//! - *write-read*: A appended an element, and B read a list that ends with this element;
//! - *read-write* (anti-dependency): A read a list, and B appended the next element;
//! - *real time*: A ended before B began.
//!
//! Each dependency means that A took effect before B. If the dependencies form a cycle, no serial order is possible.
//! Without a cycle, there is a serial order that explains all reads and agrees with real time.
//!
//! A transaction with an unknown outcome is ignored at first. But a successful transaction may have read one of its
//! elements. That proves that the whole unknown transaction took effect, so it is added to the graph. It has no end
//! time, because it may have taken effect at any time after its start.
//!
//! Some anomalies are found without the graph: elements of aborted transactions, partly visible transactions,
//! and duplicate or missing elements.
//!
//! Time and memory are linear in the size of all reads. An append that was never read costs more, because it needs an
//! edge from each reader of the longest list. To keep this cost low, end a history with a read of all keys.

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

/// An appended element. Each element is used only once in a run.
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

/// Checks a history. In the findings, `T3` means the transaction at index 3 of `history`.
pub fn check(history: &[Transaction]) -> Findings {
    let mut findings = Findings::default();
    let versions = VersionOrders::of(history, &mut findings);
    let dependencies = Dependencies::of(history, &versions);
    for (kind, cycle) in cycles(&dependencies) {
        findings.note(kind, || describe_cycle::describe(history, &cycle));
    }
    findings
}

/// Searches for cycles in four rounds. Each round allows one more kind of dependency. Early rounds find the most
/// serious anomalies, so the first cycle is always returned. Cycles from later rounds are added only if they are
/// shorter, because short cycles are easier to understand.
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
