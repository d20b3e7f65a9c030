//! The stored form of a sorted set.
//!
//! ```text
//! tree 0   member → score
//! tree 1   score ‖ member → (empty)
//! ```
//!
//! A score has eight bytes that sort like the number. So the rank of a member is its rank in tree 1.

use std::ops::Range;

use bytes::Bytes;

use crate::error::{CommandError, DAMAGED, Result};
use crate::storage::{Database, Entry, KeyType, Tree};

const SCORE_BYTES: usize = 8;
const SIGN_BIT: u64 = 1 << 63;

/// A member and its score.
pub type Element = (Bytes, f64);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Direction {
    Ascending,
    Descending,
}

impl Direction {
    /// Selects a part of `ranks`. The positions count from the end at which this direction starts.
    pub fn select(self, ranks: Range<u64>, positions: Range<u64>) -> Range<u64> {
        let len = ranks.end.saturating_sub(ranks.start);
        let start = positions.start.min(len);
        let end = positions.end.min(len);
        match self {
            Self::Ascending => ranks.start + start..ranks.start + end,
            Self::Descending => ranks.end - end..ranks.end - start,
        }
    }
}

#[derive(Debug)]
pub struct SortedSet<'t> {
    by_member: Tree<'t>,
    by_score: Tree<'t>,
}

impl<'t> SortedSet<'t> {
    pub fn open(db: Database<'t>, key: &Bytes) -> Result<Self> {
        let collection = db.collection(key, KeyType::SortedSet)?;
        Ok(Self { by_member: collection.tree(0), by_score: collection.tree(1) })
    }

    /// Read the entries of this tree with [`member_entry`].
    pub fn by_member(&self) -> &Tree<'t> {
        &self.by_member
    }

    pub fn len(&self) -> Result<u64> {
        self.by_member.len()
    }

    pub fn score(&self, member: &[u8]) -> Result<Option<f64>> {
        self.by_member.get(member)?.as_deref().map(decode_score).transpose()
    }

    /// The number of elements before this one.
    pub fn rank(&self, member: &[u8], score: f64) -> Result<u64> {
        self.by_score.rank(&score_key(score, member))
    }

    /// The number of elements with a lower score.
    pub fn count_below(&self, score: f64) -> Result<u64> {
        self.by_score.rank(&encode_score(score).to_be_bytes())
    }

    /// The number of elements with a lower or equal score.
    pub fn count_up_to(&self, score: f64) -> Result<u64> {
        self.by_score.rank(&encode_score(score).saturating_add(1).to_be_bytes())
    }

    pub fn iter(&self, ranks: Range<u64>) -> Result<impl DoubleEndedIterator<Item = Result<Element>>> {
        Ok(self.by_score.entries(ranks)?.map(|entry| score_entry(entry?)))
    }

    pub fn elements(&self, ranks: Range<u64>, direction: Direction) -> Result<Vec<Element>> {
        match direction {
            Direction::Ascending => self.iter(ranks)?.collect(),
            Direction::Descending => self.iter(ranks)?.rev().collect(),
        }
    }

    /// Changes the scores of members. `new_score` gets the current score of a member and the argument of its item. It
    /// returns the new score, or `None` to remove the member. The items may be processed in any order, but items
    /// with the same member keep their input order.
    pub fn update<T>(
        &self,
        items: impl IntoIterator<Item = (Bytes, T)>,
        mut new_score: impl FnMut(Option<f64>, T) -> Option<f64>,
    ) -> Result<()> {
        let mut by_score = Vec::new();
        self.by_member.update_all(items, |member, stored, argument| {
            let old = stored.as_deref().map(decode_score).transpose()?;
            let new = new_score(old, argument);
            if new.is_some_and(f64::is_nan) {
                return Err(CommandError::fixed("ERR resulting score is not a number (NaN)"));
            }
            if new != old {
                by_score.extend(old.map(|score| (score_key(score, member).into(), None)));
                by_score.extend(new.map(|score| (score_key(score, member).into(), Some(Bytes::new()))));
            }
            Ok(new.map(|score| Bytes::copy_from_slice(&encode_score(score).to_be_bytes())))
        })?;
        self.by_score.set_all(by_score).map(drop)
    }

    /// Returns the number of members that existed.
    pub fn remove(&self, members: &[Bytes]) -> Result<u64> {
        let mut removed = 0;
        self.update(members.iter().map(|member| (member.clone(), ())), |old, ()| {
            removed += u64::from(old.is_some());
            None
        })?;
        Ok(removed)
    }

    pub fn remove_ranks(&self, ranks: Range<u64>) -> Result<()> {
        if ranks == (0..self.len()?) {
            self.by_member.remove_ranks(ranks.clone())?;
        } else {
            let elements = self.elements(ranks.clone(), Direction::Ascending)?;
            self.by_member.set_all(elements.into_iter().map(|(member, _)| (member, None)))?;
        }
        self.by_score.remove_ranks(ranks)
    }
}

/// Decodes an entry of tree 0.
pub fn member_entry(entry: Entry) -> Result<Element> {
    Ok((entry.key, decode_score(&entry.value)?))
}

/// Decodes an entry of tree 1.
fn score_entry(entry: Entry) -> Result<Element> {
    let score = decode_score(&entry.key)?;
    Ok((entry.key.slice(SCORE_BYTES..), score))
}

fn score_key(score: f64, member: &[u8]) -> Vec<u8> {
    [&encode_score(score).to_be_bytes(), member].concat()
}

/// Negative zero is stored as zero, because equal scores must have equal bytes.
fn encode_score(score: f64) -> u64 {
    if score < 0.0 { !score.to_bits() } else { score.to_bits() | SIGN_BIT }
}

/// Decodes the score at the start of `bytes`.
pub fn decode_score(bytes: &[u8]) -> Result<f64> {
    let encoded = u64::from_be_bytes(*bytes.first_chunk().ok_or(DAMAGED)?);
    let score = f64::from_bits(if encoded & SIGN_BIT == 0 { !encoded } else { encoded ^ SIGN_BIT });
    if score.is_nan() { Err(DAMAGED) } else { Ok(score) }
}

#[cfg(test)]
mod tests {
    use proptest::num::f64::{INFINITE, NEGATIVE, NORMAL, POSITIVE, SUBNORMAL, ZERO};
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn example_bytes() {
        assert_eq!(score_key(1.5, b"a"), b"\xbf\xf8\0\0\0\0\0\0a");
        assert_eq!(score_key(-1.5, b"a"), b"\x40\x07\xff\xff\xff\xff\xff\xffa");
        assert_eq!(score_key(-0.0, b""), b"\x80\0\0\0\0\0\0\0");
    }

    #[test]
    fn positions_count_in_the_given_direction() {
        assert_eq!(Direction::Ascending.select(10..20, 1..3), 11..13);
        assert_eq!(Direction::Descending.select(10..20, 1..3), 17..19);
        assert_eq!(Direction::Descending.select(10..20, 8..u64::MAX), 10..12);
    }

    fn score() -> impl Strategy<Value = f64> {
        POSITIVE | NEGATIVE | NORMAL | SUBNORMAL | ZERO | INFINITE
    }

    proptest! {
        #[test]
        fn encoded_scores_sort_like_numbers(a in score(), b in score()) {
            prop_assert_eq!(Some(score_key(a, b"").cmp(&score_key(b, b""))), a.partial_cmp(&b));
            prop_assert_eq!(decode_score(&score_key(a, b"member")).unwrap(), a);
        }
    }
}
