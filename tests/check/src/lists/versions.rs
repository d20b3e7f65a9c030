//! The order of versions of each key, and the anomalies that are visible without a graph.

use std::collections::{BTreeMap, HashMap, HashSet};

use super::{Element, Key, Transaction};
use crate::{Anomaly, CommitOutcome, Findings};

type Writers = HashMap<(Key, Element), u32>;

/// The versions of one key.
#[derive(Debug, Default)]
pub(super) struct KeyVersions {
    /// The longest list that was read, with the transaction that appended each element.
    pub order: Vec<(Element, Option<u32>)>,
    /// Appends that took effect but were never read.
    pub unread: Vec<(Element, u32)>,
    /// The transactions that read a prefix of `order`, and the length of that prefix.
    pub readers: Vec<(u32, usize)>,
}

#[derive(Debug)]
pub(super) struct VersionOrders {
    pub keys: BTreeMap<Key, KeyVersions>,
    /// Whether each transaction certainly took effect.
    pub effective: Vec<bool>,
}

impl VersionOrders {
    pub fn of(history: &[Transaction], findings: &mut Findings) -> Self {
        let writers = writers(history, findings);
        let effective = effective(history);
        let mut checker = VersionChecker { history, writers, effective, findings };
        let mut keys: BTreeMap<_, _> =
            checker.reads().into_iter().map(|(key, reads)| (key, checker.key(key, &reads))).collect();
        checker.add_unread(&mut keys);
        checker.report_lost_appends(&keys);
        checker.report_partial_reads(&keys);
        Self { keys, effective: checker.effective }
    }
}

fn numbered(history: &[Transaction]) -> impl Iterator<Item = (u32, &Transaction)> {
    (0..).zip(history)
}

fn writers(history: &[Transaction], findings: &mut Findings) -> Writers {
    let mut writers = Writers::new();
    for (number, transaction) in numbered(history) {
        for &(key, element) in &transaction.appends {
            if let Some(other) = writers.insert((key, element), number) {
                findings.note(Anomaly::ReusedElement, || {
                    format!("T{other} and T{number} both append {element} to {key}")
                });
            }
        }
    }
    writers
}

/// Finds the transactions that certainly took effect. All committed transactions did. If one of them read an append
/// with an unknown outcome, that append's transaction took effect too. This rule is applied repeatedly.
fn effective(history: &[Transaction]) -> Vec<bool> {
    let mut effective: Vec<_> =
        history.iter().map(|txn| txn.call.outcome == CommitOutcome::Committed).collect();
    let mut unknown: Writers = numbered(history)
        .filter(|(_, transaction)| transaction.call.outcome == CommitOutcome::Unknown)
        .flat_map(|(number, transaction)| transaction.appends.iter().map(move |&append| (append, number)))
        .collect();
    let mut unvisited: Vec<_> =
        history.iter().filter(|txn| txn.call.outcome == CommitOutcome::Committed).collect();
    while let Some(transaction) = unvisited.pop().filter(|_| !unknown.is_empty()) {
        for (key, list) in &transaction.reads {
            for &element in list {
                let Some(writer) = unknown.remove(&(*key, element)) else { continue };
                if let Some(known) = effective.get_mut(writer as usize).filter(|known| !**known) {
                    *known = true;
                    unvisited.extend(history.get(writer as usize));
                }
            }
        }
    }
    effective
}

struct VersionChecker<'h, 'f> {
    history: &'h [Transaction],
    writers: Writers,
    effective: Vec<bool>,
    findings: &'f mut Findings,
}

impl<'h> VersionChecker<'h, '_> {
    fn is_effective(&self, number: u32) -> bool {
        self.effective.get(number as usize).copied().unwrap_or(false)
    }

    fn effective_transactions(&self) -> impl Iterator<Item = (u32, &'h Transaction)> {
        numbered(self.history).filter(|(number, _)| self.is_effective(*number))
    }

    /// Returns all reads of each key, each with the number of its transaction.
    fn reads(&self) -> BTreeMap<Key, Vec<(u32, &'h [Element])>> {
        let mut reads: BTreeMap<Key, Vec<_>> = BTreeMap::new();
        for (number, transaction) in self.effective_transactions() {
            for (key, list) in &transaction.reads {
                reads.entry(*key).or_default().push((number, list.as_slice()));
            }
        }
        reads
    }

    fn key(&mut self, key: Key, reads: &[(u32, &[Element])]) -> KeyVersions {
        let longest = reads.iter().max_by_key(|(_, list)| list.len());
        let order = longest.map_or_default(|&(reader, list)| self.order(key, reader, list));
        let mut readers = Vec::new();
        for &(reader, list) in reads {
            self.report_own_appends(key, reader, list);
            let same = list.iter().zip(&order).take_while(|(one, (other, _))| *one == other).count();
            if same == list.len() {
                readers.push((reader, same));
                continue;
            }
            self.order(key, reader, list);
            let longest_reader = longest.map_or(reader, |(reader, _)| *reader);
            self.findings.note(Anomaly::DivergedLists, || {
                let expected = order.get(same).map_or_default(|(element, _)| element.to_string());
                let actual = list.get(same).map_or_default(Element::to_string);
                format!(
                    "{key}, after {same} elements: T{longest_reader} read {expected}, T{reader} read {actual}"
                )
            });
        }
        KeyVersions { order, unread: Vec::new(), readers }
    }

    /// Finds the writer of each element, and reports elements that must not be in the list.
    fn order(&mut self, key: Key, reader: u32, list: &[Element]) -> Vec<(Element, Option<u32>)> {
        let mut before = HashSet::new();
        let writer_of = |&element: &Element| {
            let writer = self.writers.get(&(key, element)).copied();
            if !before.insert(element) {
                self.findings.note(Anomaly::DuplicateAppend, || {
                    let by = writer.map_or_default(|writer| format!(", appended once, by T{writer},"));
                    format!("{key}: {element}{by} is twice in the list that T{reader} read")
                });
                return (element, None);
            }
            let Some(writer) = writer else {
                self.findings.note(Anomaly::ForeignElement, || {
                    format!("{key}: T{reader} read {element}, which was never appended")
                });
                return (element, None);
            };
            let effective = self.effective.get(writer as usize).copied().unwrap_or(false);
            if !effective {
                self.findings.note(Anomaly::AbortedRead, || {
                    format!("{key}: T{reader} read {element}, but T{writer}, which wrote it, was aborted")
                });
            }
            (element, effective.then_some(writer))
        };
        list.iter().map(writer_of).collect()
    }

    fn report_own_appends(&mut self, key: Key, reader: u32, list: &[Element]) {
        let own = self.history.get(reader as usize).map_or_default(|txn| txn.appends.as_slice());
        for (_, element) in
            own.iter().filter(|(appended_key, element)| *appended_key == key && list.contains(element))
        {
            self.findings.note(Anomaly::OwnEffectRead, || {
                format!("{key}: the snapshot of T{reader} has {element}, which it appended later")
            });
        }
    }

    fn add_unread(&self, keys: &mut BTreeMap<Key, KeyVersions>) {
        let read: BTreeMap<_, HashSet<_>> = keys
            .iter()
            .map(|(key, versions)| (*key, versions.order.iter().map(|(element, _)| *element).collect()))
            .collect();
        for (number, transaction) in self.effective_transactions() {
            for &(key, element) in &transaction.appends {
                if !read.get(&key).is_some_and(|read| read.contains(&element)) {
                    keys.entry(key).or_default().unread.push((element, number));
                }
            }
        }
    }

    /// Reports an append if it was acknowledged but is missing in a later read.
    fn report_lost_appends(&mut self, keys: &BTreeMap<Key, KeyVersions>) {
        let call = |number: u32| self.history.get(number as usize).map(|txn| txn.call);
        for (key, versions) in keys {
            let last = versions.readers.iter().filter_map(|(reader, _)| Some((*reader, call(*reader)?)));
            let Some((reader, last)) = last.max_by_key(|(_, call)| call.begun) else { continue };
            for &(element, writer) in &versions.unread {
                if call(writer).is_some_and(|call| call.precedes(&last)) {
                    self.findings.note(Anomaly::LostAppend, || {
                        format!(
                            "{key}: T{writer} appended {element}, but T{reader}, which began later, did not read it"
                        )
                    });
                }
            }
        }
    }

    /// Reports reads that contain some of a transaction's appends to a key, but not all.
    fn report_partial_reads(&mut self, keys: &BTreeMap<Key, KeyVersions>) {
        for (writer, key) in self.repeated_writers() {
            let Some(versions) = keys.get(&key) else { continue };
            let missing = versions.unread.iter().any(|(_, by)| *by == writer);
            let positions = || versions.order.iter().zip(0..).filter(|((_, by), _)| *by == Some(writer));
            let Some((first, last)) =
                positions().map(|(_, at)| at).min().zip(positions().map(|(_, at)| at).max())
            else {
                continue;
            };
            let last = if missing { usize::MAX } else { last };
            for (reader, seen) in &versions.readers {
                if first < *seen && *seen <= last {
                    self.findings.note(Anomaly::IntermediateRead, || {
                        format!("{key}: T{reader} read some of what T{writer} appended, but not all")
                    });
                }
            }
        }
    }

    fn repeated_writers(&self) -> HashSet<(u32, Key)> {
        let mut once = HashSet::new();
        self.effective_transactions()
            .flat_map(|(number, transaction)| transaction.appends.iter().map(move |(key, _)| (number, *key)))
            .filter(|&append| !once.insert(append))
            .collect()
    }
}
