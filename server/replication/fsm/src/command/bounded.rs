//! Strings, lists and sets of limited size. The same limits apply to encoding and decoding.

use std::collections::BTreeSet;
use std::ops::Deref;

use elastickv_types::KeyId;
use serde::{Deserialize, Serialize};

/// A string of at most `MAX_LEN` bytes without line breaks or other control characters.
#[derive(Clone, PartialEq, Eq, Hash, derive_more::Display, derive_more::Debug, Serialize, Deserialize)]
#[debug("{_0:?}")]
#[serde(try_from = "String")]
pub struct BoundedText<const MAX_LEN: usize>(String);

impl<const MAX_LEN: usize> TryFrom<String> for BoundedText<MAX_LEN> {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        Self::new(text).ok_or("a text is too long or has control characters")
    }
}

impl<const MAX_LEN: usize> BoundedText<MAX_LEN> {
    pub fn new(text: impl Into<String>) -> Option<Self> {
        let text = text.into();
        (text.len() <= MAX_LEN && !text.contains(char::is_control)).then_some(Self(text))
    }

    /// Truncates the text to the maximum length and replaces control characters by spaces.
    pub fn truncated(text: &str) -> Self {
        let mut text = text.replace(char::is_control, " ");
        text.truncate(text.floor_char_boundary(MAX_LEN));
        Self(text)
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(try_from = "Vec<T>")]
pub struct BoundedList<T, const MAX_LEN: usize>(Vec<T>);

impl<T, const MAX_LEN: usize> BoundedList<T, MAX_LEN> {
    pub const MAX_LEN: usize = MAX_LEN;

    pub fn new(items: Vec<T>) -> Option<Self> {
        (items.len() <= MAX_LEN).then_some(Self(items))
    }

    /// Appends an item, or returns it if the list is full.
    pub fn push(&mut self, item: T) -> Result<(), T> {
        if self.0.len() == MAX_LEN {
            return Err(item);
        }
        self.0.push(item);
        Ok(())
    }
}

impl<T, const MAX_LEN: usize> TryFrom<Vec<T>> for BoundedList<T, MAX_LEN> {
    type Error = &'static str;

    fn try_from(items: Vec<T>) -> Result<Self, Self::Error> {
        Self::new(items).ok_or("a list is too long")
    }
}

impl<T, const MAX_LEN: usize> Deref for BoundedList<T, MAX_LEN> {
    type Target = [T];

    fn deref(&self) -> &[T] {
        &self.0
    }
}

impl<T, const MAX_LEN: usize> Default for BoundedList<T, MAX_LEN> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(try_from = "BTreeSet<KeyId>")]
pub struct KeyIdSet(BTreeSet<KeyId>);

impl TryFrom<BTreeSet<KeyId>> for KeyIdSet {
    type Error = &'static str;

    fn try_from(keys: BTreeSet<KeyId>) -> Result<Self, Self::Error> {
        Self::new(keys).ok_or("a set has no keys or too many")
    }
}

impl KeyIdSet {
    pub const MAX_LEN: usize = 1024;

    pub fn new(keys: BTreeSet<KeyId>) -> Option<Self> {
        (1..=Self::MAX_LEN).contains(&keys.len()).then_some(Self(keys))
    }

    pub fn iter(&self) -> impl Iterator<Item = KeyId> + '_ {
        self.0.iter().copied()
    }

    pub fn contains(&self, key: KeyId) -> bool {
        self.0.contains(&key)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts_have_a_maximum_length_and_one_line() {
        assert!(BoundedText::<4>::new("abcd").is_some());
        assert!(BoundedText::<4>::new("abcde").is_none());
        assert!(BoundedText::<4>::new("a\nb").is_none());
        assert_eq!(BoundedText::<4>::truncated("ab\ncd").as_str(), "ab c");
        assert_eq!(BoundedText::<4>::truncated("abcü").as_str(), "abc");
    }

    #[test]
    fn key_sets_have_a_minimum_and_maximum_size() {
        assert!(KeyIdSet::new(BTreeSet::new()).is_none());
        let key = |raw: usize| KeyId::from_u32(raw as u32).unwrap();
        assert!(KeyIdSet::new((1..=KeyIdSet::MAX_LEN).map(key).collect()).is_some());
        assert!(KeyIdSet::new((1..=KeyIdSet::MAX_LEN + 1).map(key).collect()).is_none());
    }
}
