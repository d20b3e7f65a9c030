//! Conditions and filters.

use std::borrow::Cow;
use std::cmp::Ordering;
use std::sync::Arc;

use super::Path;
use crate::value::{AttributeValue, Item, Number};

/// The methods are recursive, so the code that builds a tree must limit its depth.
#[derive(Clone, Debug)]
pub enum Condition {
    Compare(Operand, Comparator, Operand),
    /// The operand, the lower bound and the upper bound.
    Between(Operand, Operand, Operand),
    In(Operand, Vec<Operand>),
    Exists(Path),
    HasType(Path, Operand),
    BeginsWith(Operand, Operand),
    Contains(Operand, Operand),
    Not(Box<Condition>),
    And(Vec<Condition>),
    Or(Vec<Condition>),
}

#[derive(Clone, Debug)]
pub enum Operand {
    Path(Path),
    /// Shared, because an expression can use a large value many times.
    Value(Arc<AttributeValue>),
    Size(Path),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, derive_more::Display)]
pub enum Comparator {
    #[display("=")]
    Eq,
    #[display("<>")]
    Ne,
    #[display("<")]
    Lt,
    #[display("<=")]
    Le,
    #[display(">")]
    Gt,
    #[display(">=")]
    Ge,
}

impl Condition {
    /// For an item that does not exist, pass an empty item.
    pub fn matches(&self, item: &Item) -> bool {
        let both = |left: &Operand, right: &Operand, test: fn(&AttributeValue, &AttributeValue) -> bool| {
            left.get(item).zip(right.get(item)).is_some_and(|(left, right)| test(&left, &right))
        };
        match self {
            Self::Compare(left, comparator, right) => comparator.holds_in(item, left, right),
            Self::Between(operand, low, high) => {
                Comparator::Ge.holds_in(item, operand, low) && Comparator::Le.holds_in(item, operand, high)
            }
            Self::In(operand, list) => operand.get(item).is_some_and(|value| {
                list.iter().filter_map(|other| other.get(item)).any(|other| other == value)
            }),
            Self::Exists(path) => path.get(item).is_some(),
            Self::HasType(path, name) => has_type(path.get(item), name.get(item).as_deref()),
            Self::BeginsWith(operand, prefix) => both(operand, prefix, begins_with),
            Self::Contains(operand, part) => both(operand, part, contains),
            Self::Not(condition) => !condition.matches(item),
            Self::And(conditions) => conditions.iter().all(|condition| condition.matches(item)),
            Self::Or(conditions) => conditions.iter().any(|condition| condition.matches(item)),
        }
    }

    /// All paths that the condition reads, from left to right.
    pub fn paths(&self) -> Vec<&Path> {
        let operands = match self {
            Self::Compare(a, _, b) | Self::BeginsWith(a, b) | Self::Contains(a, b) => vec![a, b],
            Self::Between(operand, low, high) => vec![operand, low, high],
            Self::In(operand, list) => [operand].into_iter().chain(list).collect(),
            Self::Exists(path) => return vec![path],
            Self::HasType(path, name) => return [path].into_iter().chain(name.path()).collect(),
            Self::Not(condition) => return condition.paths(),
            Self::And(all) | Self::Or(all) => return all.iter().flat_map(Self::paths).collect(),
        };
        operands.into_iter().filter_map(Operand::path).collect()
    }
}

impl std::ops::Not for Condition {
    type Output = Self;

    fn not(self) -> Self {
        Self::Not(Box::new(self))
    }
}

impl Operand {
    fn path(&self) -> Option<&Path> {
        match self {
            Self::Path(path) | Self::Size(path) => Some(path),
            Self::Value(_) => None,
        }
    }

    fn get<'a>(&'a self, item: &'a Item) -> Option<Cow<'a, AttributeValue>> {
        match self {
            Self::Path(path) => path.get(item).map(Cow::Borrowed),
            Self::Value(value) => Some(Cow::Borrowed(value.as_ref())),
            Self::Size(path) => Some(Cow::Owned(AttributeValue::N(Number::from(length(path.get(item)?)?)))),
        }
    }
}

impl Comparator {
    pub(super) fn holds(self, left: &AttributeValue, right: &AttributeValue) -> bool {
        match self {
            Self::Eq => left == right,
            Self::Ne => left != right,
            Self::Lt => left.compare(right).is_some_and(Ordering::is_lt),
            Self::Le => left.compare(right).is_some_and(Ordering::is_le),
            Self::Gt => left.compare(right).is_some_and(Ordering::is_gt),
            Self::Ge => left.compare(right).is_some_and(Ordering::is_ge),
        }
    }

    /// A missing attribute differs from everything, and has no order.
    fn holds_in(self, item: &Item, left: &Operand, right: &Operand) -> bool {
        let values = left.get(item).zip(right.get(item));
        values.map_or(self == Self::Ne, |(left, right)| self.holds(&left, &right))
    }

    /// The comparator that gives the same result for swapped operands.
    pub(super) fn mirrored(self) -> Self {
        match self {
            Self::Eq | Self::Ne => self,
            Self::Lt => Self::Gt,
            Self::Le => Self::Ge,
            Self::Gt => Self::Lt,
            Self::Ge => Self::Le,
        }
    }
}

/// The result of the function `size`.
fn length(value: &AttributeValue) -> Option<usize> {
    match value {
        // Like Java, AWS counts UTF-16 code units.
        AttributeValue::S(text) => Some(text.encode_utf16().count()),
        AttributeValue::B(bytes) => Some(bytes.len()),
        AttributeValue::SS(set) => Some(set.len()),
        AttributeValue::NS(set) => Some(set.len()),
        AttributeValue::BS(set) => Some(set.len()),
        AttributeValue::L(list) => Some(list.len()),
        AttributeValue::M(map) => Some(map.len()),
        AttributeValue::N(_) | AttributeValue::Bool(_) | AttributeValue::Null => None,
    }
}

fn has_type(value: Option<&AttributeValue>, name: Option<&AttributeValue>) -> bool {
    matches!((value, name), (Some(value), Some(AttributeValue::S(name))) if value.type_name() == name)
}

fn begins_with(value: &AttributeValue, prefix: &AttributeValue) -> bool {
    match (value, prefix) {
        (AttributeValue::S(text), AttributeValue::S(prefix)) => text.starts_with(prefix.as_str()),
        (AttributeValue::B(bytes), AttributeValue::B(prefix)) => bytes.starts_with(prefix),
        _ => false,
    }
}

fn contains(value: &AttributeValue, part: &AttributeValue) -> bool {
    // Compare the lengths first, because the search preprocesses all of `part` even if it cannot match.
    let search =
        |value: &[u8], part: &[u8]| part.len() <= value.len() && memchr::memmem::find(value, part).is_some();
    match (value, part) {
        (AttributeValue::S(text), AttributeValue::S(part)) => search(text.as_bytes(), part.as_bytes()),
        (AttributeValue::B(bytes), AttributeValue::B(part)) => search(bytes, part),
        (AttributeValue::SS(set), AttributeValue::S(member)) => set.contains(member),
        (AttributeValue::NS(set), AttributeValue::N(member)) => set.contains(member),
        (AttributeValue::BS(set), AttributeValue::B(member)) => set.contains(member),
        (AttributeValue::L(list), element) => list.contains(element),
        _ => false,
    }
}
