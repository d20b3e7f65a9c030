//! Attribute values and items: their JSON form, their size, and their stored form.

mod codec;
mod json;
mod number;

use std::borrow::Cow;
use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use bytes::Bytes;

pub use self::codec::{decode_item, encode_item};
pub use self::json::{item_from_json, item_to_json};
pub use self::number::Number;

/// An attribute can have this many levels. A scalar has one level.
pub const MAX_DEPTH: usize = 32;
pub const MAX_ITEM_BYTES: usize = 400 << 10;

pub type Item = BTreeMap<String, AttributeValue>;

/// Sets are never empty. `Debug` shows only the type, so that values cannot get into logs.
#[derive(Clone, PartialEq, Eq, Hash)]
pub enum AttributeValue {
    S(String),
    N(Number),
    B(Bytes),
    Bool(bool),
    Null,
    SS(BTreeSet<String>),
    NS(BTreeSet<Number>),
    BS(BTreeSet<Bytes>),
    L(Vec<AttributeValue>),
    M(Item),
}

impl AttributeValue {
    /// The name of the type in the JSON form.
    pub fn type_name(&self) -> &'static str {
        match self {
            Self::S(_) => "S",
            Self::N(_) => "N",
            Self::B(_) => "B",
            Self::Bool(_) => "BOOL",
            Self::Null => "NULL",
            Self::SS(_) => "SS",
            Self::NS(_) => "NS",
            Self::BS(_) => "BS",
            Self::L(_) => "L",
            Self::M(_) => "M",
        }
    }

    /// The size that AWS uses for limits and for capacity.
    pub fn size(&self) -> usize {
        match self {
            Self::S(text) => text.len(),
            Self::N(number) => number.size(),
            Self::B(bytes) => bytes.len(),
            Self::Bool(_) | Self::Null => 1,
            Self::SS(set) => set.iter().map(String::len).sum(),
            Self::NS(set) => set.iter().map(Number::size).sum(),
            Self::BS(set) => set.iter().map(Bytes::len).sum(),
            Self::L(list) => 3 + list.len() + list.iter().map(Self::size).sum::<usize>(),
            Self::M(map) => 3 + map.len() + item_size(map),
        }
    }

    /// The number of levels. See [`MAX_DEPTH`].
    pub fn depth(&self) -> usize {
        let deepest_child = match self {
            Self::L(list) => list.iter().map(Self::depth).max(),
            Self::M(map) => map.values().map(Self::depth).max(),
            _ => None,
        };
        1 + deepest_child.unwrap_or(0)
    }

    /// Only two strings, two numbers or two binaries have an order.
    pub fn compare(&self, other: &Self) -> Option<Ordering> {
        match (self, other) {
            (Self::S(left), Self::S(right)) => Some(left.cmp(right)),
            (Self::N(left), Self::N(right)) => Some(left.cmp(right)),
            (Self::B(left), Self::B(right)) => Some(left.cmp(right)),
            _ => None,
        }
    }
}

impl fmt::Debug for AttributeValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}(..)", self.type_name())
    }
}

pub fn item_size(item: &Item) -> usize {
    item.iter().map(|(name, value)| name.len() + value.size()).sum()
}

/// The approximate memory of a decoded item, without its text and binary data.
pub fn item_overhead(item: &Item) -> usize {
    /// The first node of a B-tree.
    const TREE_BYTES: usize = 640;
    const VALUE_BYTES: usize = 96;
    fn of_value(value: &AttributeValue) -> usize {
        VALUE_BYTES
            + match value {
                AttributeValue::SS(set) => TREE_BYTES + set.len() * VALUE_BYTES,
                AttributeValue::NS(set) => TREE_BYTES + set.len() * VALUE_BYTES,
                AttributeValue::BS(set) => TREE_BYTES + set.len() * VALUE_BYTES,
                AttributeValue::L(list) => list.iter().map(of_value).sum(),
                AttributeValue::M(map) => item_overhead(map),
                _ => 0,
            }
    }
    TREE_BYTES + item.values().map(of_value).sum::<usize>()
}

/// Bytes for a row key. They sort like [`AttributeValue::compare`], and equal values have equal bytes.
/// Returns `None` if the type is not allowed in a key.
pub fn ordered_bytes(value: &AttributeValue) -> Option<Cow<'_, [u8]>> {
    match value {
        AttributeValue::S(text) => Some(Cow::Borrowed(text.as_bytes())),
        AttributeValue::N(number) => Some(Cow::Owned(number.ordered_bytes().to_vec())),
        AttributeValue::B(bytes) => Some(Cow::Borrowed(bytes)),
        _ => None,
    }
}

#[cfg(test)]
mod tests;
