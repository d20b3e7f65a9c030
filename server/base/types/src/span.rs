//! Intervals of user keys. The debug output of these types omits keys, because they are user data.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// The keys from `start` (inclusive) to `end` (exclusive). An empty `end` means no upper bound.
#[derive(Clone, Copy, PartialEq, Eq, derive_more::Debug)]
#[debug("KeySpan({} to {} bytes)", start.len(), end.len())]
pub struct KeySpan<'a> {
    pub start: &'a [u8],
    pub end: &'a [u8],
}

/// A [`KeySpan`] that owns its keys.
#[derive(Clone, PartialEq, Eq, Default, derive_more::Debug, Serialize, Deserialize)]
#[debug("Span({} to {} bytes)", start.len(), end.len())]
pub struct Span {
    pub start: Bytes,
    pub end: Bytes,
}

/// Whether an exclusive end is above a key.
fn is_above(end: &[u8], key: &[u8]) -> bool {
    end.is_empty() || key < end
}

/// Whether an exclusive end is at or above another one.
fn reaches(end: &[u8], other_end: &[u8]) -> bool {
    end.is_empty() || (!other_end.is_empty() && other_end <= end)
}

impl<'a> KeySpan<'a> {
    pub fn is_empty(&self) -> bool {
        !is_above(self.end, self.start)
    }

    pub fn contains(&self, key: &[u8]) -> bool {
        key >= self.start && is_above(self.end, key)
    }

    pub fn covers(&self, other: KeySpan<'_>) -> bool {
        self.start <= other.start && reaches(self.end, other.end)
    }

    /// The keys that are in both spans, if there are any.
    pub fn intersection(&self, other: KeySpan<'a>) -> Option<Self> {
        let end = if reaches(self.end, other.end) { other.end } else { self.end };
        Some(Self { start: self.start.max(other.start), end }).filter(|common| !common.is_empty())
    }

    pub fn overlaps(&self, other: KeySpan<'a>) -> bool {
        self.intersection(other).is_some()
    }

    pub fn to_span(&self) -> Span {
        Span { start: Bytes::copy_from_slice(self.start), end: Bytes::copy_from_slice(self.end) }
    }
}

impl Span {
    pub const ALL: Self = Self { start: Bytes::new(), end: Bytes::new() };

    /// All keys that start with a prefix.
    pub fn with_prefix(prefix: &[u8]) -> Self {
        let mut end = prefix.to_vec();
        while end.pop_if(|last| *last == 0xff).is_some() {}
        end.last_mut().into_iter().for_each(|last| *last += 1);
        Self { start: Bytes::copy_from_slice(prefix), end: end.into() }
    }

    pub fn of_key(key: &[u8]) -> Self {
        Self { start: Bytes::copy_from_slice(key), end: [key, &[0]].concat().into() }
    }

    pub fn keys(&self) -> KeySpan<'_> {
        KeySpan { start: &self.start, end: &self.end }
    }
}

/// A set of keys, stored as sorted spans that neither overlap nor touch.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct SpanSet(Vec<Span>);

impl FromIterator<Span> for SpanSet {
    fn from_iter<I: IntoIterator<Item = Span>>(spans: I) -> Self {
        let mut spans = Vec::from_iter(spans.into_iter().filter(|span| !span.keys().is_empty()));
        spans.sort_by(|one, other| one.start.cmp(&other.start));
        spans.dedup_by(|next, merged| {
            let touches = merged.end.is_empty() || next.start <= merged.end;
            if touches && reaches(&next.end, &merged.end) {
                merged.end = next.end.clone();
            }
            touches
        });
        Self(spans)
    }
}

impl From<Span> for SpanSet {
    fn from(span: Span) -> Self {
        Self::from_iter([span])
    }
}

impl SpanSet {
    /// The keys that are in either set.
    pub fn union(&self, other: &Self) -> Self {
        self.iter().chain(other.iter()).cloned().collect()
    }

    /// The keys that are in both sets.
    pub fn intersection(&self, other: &Self) -> Self {
        let common = other.iter().flat_map(|wanted| {
            let later =
                self.0.iter().skip(self.0.partition_point(|span| !is_above(&span.end, &wanted.start)));
            later.map_while(|span| Some(span.keys().intersection(wanted.keys())?.to_span()))
        });
        Self(common.collect())
    }

    /// The keys that are not in `other`.
    pub fn without(&self, other: &Self) -> Self {
        let starts = [Some(Bytes::new())].into_iter();
        let starts =
            starts.chain(other.iter().map(|span| Some(span.end.clone()).filter(|end| !end.is_empty())));
        let ends = other.iter().map(|span| Some(span.start.clone()).filter(|start| !start.is_empty()));
        let gaps = starts.zip(ends.chain([Some(Bytes::new())]));
        self.intersection(&gaps.filter_map(|(start, end)| Some(Span { start: start?, end: end? })).collect())
    }

    pub fn all() -> Self {
        Self(vec![Span::ALL])
    }

    pub fn is_all(&self) -> bool {
        self.0 == [Span::ALL]
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn iter(&self) -> impl Iterator<Item = &Span> {
        self.0.iter()
    }

    /// The first span that ends after a key.
    fn at_or_after(&self, key: &[u8]) -> Option<KeySpan<'_>> {
        self.0.get(self.0.partition_point(|span| !is_above(&span.end, key))).map(Span::keys)
    }

    pub fn contains(&self, key: &[u8]) -> bool {
        self.at_or_after(key).is_some_and(|span| span.contains(key))
    }

    pub fn covers(&self, keys: KeySpan<'_>) -> bool {
        keys.is_empty() || self.at_or_after(keys.start).is_some_and(|span| span.covers(keys))
    }

    pub fn overlaps(&self, keys: KeySpan<'_>) -> bool {
        self.at_or_after(keys.start).is_some_and(|span| span.overlaps(keys))
    }

    pub fn insert(&mut self, added: &Span) {
        if added.keys().is_empty() {
            return;
        }
        self.remove(added);
        self.0.insert(self.0.partition_point(|span| span.start < added.start), added.clone());
        self.0.dedup_by(|next, merged| {
            let touches = merged.end == next.start;
            if touches {
                merged.end = next.end.clone();
            }
            touches
        });
    }

    pub fn remove(&mut self, removed: &Span) {
        for span in std::mem::take(&mut self.0) {
            if !span.keys().overlaps(removed.keys()) {
                self.0.push(span);
                continue;
            }
            if span.start < removed.start {
                self.0.push(Span { start: span.start, end: removed.start.clone() });
            }
            if !reaches(&removed.end, &span.end) {
                self.0.push(Span { start: removed.end.clone(), end: span.end });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The keys 1 to 4. As a bound, 0 stands for the empty key.
    const KEYS: std::ops::Range<u8> = 1..5;

    fn spans() -> impl Iterator<Item = Span> {
        let bound = |key: u8| if key == 0 { Bytes::new() } else { Bytes::from(vec![key]) };
        (0..KEYS.end).flat_map(move |start| {
            (0..KEYS.end).map(move |end| Span { start: bound(start), end: bound(end) })
        })
    }

    /// One bit for each key, and bit 0 for the keys below the first one.
    fn bits(span: &Span) -> u8 {
        (0..KEYS.end).filter(|key| span.keys().contains(&[*key])).map(|key| 1 << key).sum()
    }

    #[test]
    fn a_span_set_behaves_like_a_set_of_keys() {
        for (first, second) in spans().flat_map(|first| spans().map(move |second| (first.clone(), second))) {
            for removed in spans() {
                let mut set = SpanSet::default();
                set.insert(&first);
                set.insert(&second);
                set.remove(&removed);
                let expected = (bits(&first) | bits(&second)) & !bits(&removed);
                assert_eq!(set.iter().map(bits).sum::<u8>(), expected);
                assert_eq!(set.is_all(), expected == bits(&Span::ALL));
                for asked in spans() {
                    assert_eq!(set.covers(asked.keys()), bits(&asked) & !expected == 0);
                    assert_eq!(set.overlaps(asked.keys()), bits(&asked) & expected != 0);
                }
            }
        }
    }
}
