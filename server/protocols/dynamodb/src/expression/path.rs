//! Document paths, such as `a.b[0]`.

use std::fmt;

use crate::error::{Error, Result};
use crate::value::{AttributeValue, Item};

/// In the sort order, a path comes directly before the paths that extend it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Path {
    pub attribute: String,
    pub steps: Vec<PathStep>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum PathStep {
    Name(String),
    Index(usize),
}

impl Path {
    /// The path of a top-level attribute.
    pub fn new(attribute: impl Into<String>) -> Self {
        Self { attribute: attribute.into(), steps: Vec::new() }
    }

    pub fn get<'a>(&self, item: &'a Item) -> Option<&'a AttributeValue> {
        self.steps.iter().try_fold(item.get(&self.attribute)?, |value, step| step.get(value))
    }

    /// If an expression must not contain both paths, this returns the verb for the error message.
    fn collision(&self, other: &Self) -> Option<&'static str> {
        if self.attribute != other.attribute {
            return None;
        }
        match self.steps.iter().zip(&other.steps).find(|(own, other)| own != other) {
            None => Some("overlap"),
            Some((PathStep::Name(_), PathStep::Name(_)) | (PathStep::Index(_), PathStep::Index(_))) => None,
            Some(_) => Some("conflict"),
        }
    }
}

impl PathStep {
    pub(super) fn get<'a>(&self, parent: &'a AttributeValue) -> Option<&'a AttributeValue> {
        match (self, parent) {
            (Self::Name(name), AttributeValue::M(map)) => map.get(name),
            (Self::Index(index), AttributeValue::L(list)) => list.get(*index),
            _ => None,
        }
    }

    pub(super) fn get_mut<'a>(&self, parent: &'a mut AttributeValue) -> Option<&'a mut AttributeValue> {
        match (self, parent) {
            (Self::Name(name), AttributeValue::M(map)) => map.get_mut(name),
            (Self::Index(index), AttributeValue::L(list)) => list.get_mut(*index),
            _ => None,
        }
    }
}

/// The notation of error messages: `[a, b, [0]]`.
impl fmt::Display for Path {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "[{}", self.attribute)?;
        for step in &self.steps {
            match step {
                PathStep::Name(name) => write!(f, ", {name}")?,
                PathStep::Index(index) => write!(f, ", [{index}]")?,
            }
        }
        f.write_str("]")
    }
}

/// Fails if a path contains another path, or if two paths use the same value as a map and as a list.
pub(super) fn check_disjoint<'a>(paths: impl Iterator<Item = &'a Path>) -> Result<()> {
    // If any two paths collide, then two neighbors in the sort order collide.
    let mut sorted: Vec<(&Path, usize)> = paths.zip(0..).collect();
    sorted.sort_unstable();
    let collisions = sorted.iter().zip(sorted.iter().skip(1)).filter_map(|(&(a, i), &(b, j))| {
        let verb = a.collision(b)?;
        Some(if i < j { (i, j, a, b, verb) } else { (j, i, b, a, verb) })
    });
    match collisions.min() {
        None => Ok(()),
        Some((_, _, one, two, verb)) => Err(Error::validation(format!(
            "Two document paths {verb} with each other; must remove or rewrite one of these paths; \
             path one: {one}, path two: {two}"
        ))),
    }
}
