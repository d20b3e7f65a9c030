//! Projections: the parts of an item that a response contains.

use std::collections::BTreeMap;

use super::{Path, PathStep};
use crate::value::{AttributeValue, Item};

/// For each attribute, the sorted paths inside of it. An empty path selects the whole attribute.
#[derive(Clone, Debug)]
pub struct Projection(BTreeMap<String, Vec<Vec<PathStep>>>);

impl Projection {
    /// The paths may overlap.
    pub fn new(paths: impl IntoIterator<Item = Path>) -> Self {
        let mut attributes = BTreeMap::<_, Vec<_>>::new();
        for path in paths {
            attributes.entry(path.attribute).or_default().push(path.steps);
        }
        attributes.values_mut().for_each(|paths| paths.sort_unstable());
        Self(attributes)
    }

    /// The names of the top-level attributes.
    pub fn attributes(&self) -> impl Iterator<Item = &str> {
        self.0.keys().map(String::as_str)
    }

    /// Selected elements of a list keep their order, but not their indexes.
    pub fn apply(&self, item: &Item) -> Item {
        let project =
            |(name, value): (&String, _)| Some((name.clone(), select(value, self.0.get(name)?, 0)?));
        item.iter().filter_map(project).collect()
    }
}

/// The first `depth` steps of all `paths` lead to `value`. Returns `None` if no path exists.
fn select(value: &AttributeValue, paths: &[Vec<PathStep>], depth: usize) -> Option<AttributeValue> {
    if paths.first()?.len() == depth {
        return Some(value.clone());
    }
    let mut map = Item::new();
    let mut list = Vec::new();
    for group in paths.chunk_by(|a, b| a.get(depth) == b.get(depth)) {
        let step = group.first()?.get(depth)?;
        match (step, step.get(value).and_then(|child| select(child, group, depth + 1))) {
            (PathStep::Name(name), Some(child)) => drop(map.insert(name.clone(), child)),
            (PathStep::Index(_), Some(child)) => list.push(child),
            (_, None) => {}
        }
    }
    match (map.is_empty(), list.is_empty()) {
        (false, _) => Some(AttributeValue::M(map)),
        (_, false) => Some(AttributeValue::L(list)),
        _ => None,
    }
}
