//! A multi-version store that is simple enough to be obviously correct.

use std::collections::BTreeMap;

/// Commits are numbered from 1. The number 0 stands for the empty store.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct CommitNumber(pub u64);

#[derive(Debug, Default)]
pub struct SimulatedStore<V> {
    newest: CommitNumber,
    versions: BTreeMap<u64, Vec<(CommitNumber, V)>>,
}

impl<V: Clone + Default> SimulatedStore<V> {
    pub fn newest(&self) -> CommitNumber {
        self.newest
    }

    pub fn read(&self, key: u64, at: CommitNumber) -> V {
        let versions = self.versions.get(&key).into_iter().flatten();
        versions.rev().find(|(commit, _)| *commit <= at).map_or_default(|(_, value)| value.clone())
    }

    /// The last commit that wrote the key, or zero.
    pub fn written(&self, key: u64) -> CommitNumber {
        let last = self.versions.get(&key).and_then(|versions| versions.last());
        last.map_or(CommitNumber(0), |(commit, _)| *commit)
    }

    /// Writes all values in one commit.
    pub fn write(&mut self, writes: Vec<(u64, V)>) {
        self.newest.0 += 1;
        for (key, value) in writes {
            self.versions.entry(key).or_default().push((self.newest, value));
        }
    }
}
