//! Finds the patterns that match a channel, without trying all patterns.
//!
//! Only the patterns whose literal prefix starts the channel are tried. Each prefix has at most one pattern of the form
//! `PREFIX*`, so these patterns need no limit. All other wildcards count against a limit.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::glob;

#[derive(Default, derive_more::Debug)]
#[debug("PatternIndex")]
pub struct PatternIndex {
    by_prefix: BTreeMap<Bytes, BTreeSet<Bytes>>,
    wildcard_bytes: usize,
}

impl PatternIndex {
    pub fn insert(&mut self, pattern: &Bytes) {
        if self.by_prefix.entry(pattern.slice(..prefix_len(pattern))).or_default().insert(pattern.clone()) {
            self.wildcard_bytes += wildcard_bytes(pattern);
        }
    }

    pub fn remove(&mut self, pattern: &Bytes) {
        let prefix = pattern.slice(..prefix_len(pattern));
        let Some(patterns) = self.by_prefix.get_mut(&prefix) else { return };
        if patterns.remove(pattern) {
            self.wildcard_bytes -= wildcard_bytes(pattern);
        }
        if patterns.is_empty() {
            self.by_prefix.remove(&prefix);
        }
    }

    /// The sum of [`wildcard_bytes`] for all patterns.
    pub fn wildcard_bytes(&self) -> usize {
        self.wildcard_bytes
    }

    pub fn matching(&self, channel: &[u8]) -> impl Iterator<Item = &Bytes> {
        let splits = (0..=channel.len()).filter_map(|len| channel.split_at_checked(len));
        splits.flat_map(|(prefix, rest)| {
            let candidates = self.by_prefix.get(prefix).into_iter().flatten();
            candidates.filter(|pattern| glob::matches(pattern.get(prefix.len()..).unwrap_or_default(), rest))
        })
    }
}

/// The size of a pattern after its literal prefix, or zero for `PREFIX*`. Matching needs at most this many steps for
/// each byte of a channel.
pub fn wildcard_bytes(pattern: &[u8]) -> usize {
    match pattern.split_at(prefix_len(pattern)) {
        (_, b"*") => 0,
        (_, wildcards) => wildcards.len(),
    }
}

/// An escape ends the prefix too. Otherwise, a client could write the same prefix in very many ways.
fn prefix_len(pattern: &[u8]) -> usize {
    pattern.iter().take_while(|byte| !br"*?[\".contains(byte)).count()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn text() -> impl Strategy<Value = Bytes> {
        prop::collection::vec(prop::sample::select(br"aaab**?[]\".to_vec()), 0..5).prop_map(Bytes::from)
    }

    proptest! {
        #[test]
        fn the_index_finds_each_matching_pattern_once(
            patterns in prop::collection::btree_set(text(), 0..50), channel in text(),
        ) {
            let mut index = PatternIndex::default();
            patterns.iter().chain(&patterns).for_each(|pattern| index.insert(pattern));
            let mut found: Vec<_> = index.matching(&channel).collect();
            found.sort();
            let expected: Vec<_> = patterns.iter().filter(|pattern| glob::matches(pattern, &channel)).collect();
            prop_assert_eq!(found, expected);
            patterns.iter().for_each(|pattern| index.remove(pattern));
            prop_assert!(index.by_prefix.is_empty() && index.wildcard_bytes() == 0);
        }
    }

    #[test]
    fn only_a_final_star_is_free() {
        for (pattern, bytes) in [("news", 0), ("news.*", 0), ("user:*:log", 5), ("a?", 1), (r"n\ews*", 5)] {
            assert_eq!(wildcard_bytes(pattern.as_bytes()), bytes, "{pattern}");
        }
    }
}
