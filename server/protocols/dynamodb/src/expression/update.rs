//! Updates of an item.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::path::check_disjoint;
use super::{Path, PathStep, Projection};
use crate::error::{Error, Result};
use crate::table::KeySchema;
use crate::value::{AttributeValue, Item, MAX_ITEM_BYTES, Number};

/// Limits the bytes that one update copies. Almost all of them become part of the item, so an update that
/// reaches this limit cannot produce a valid item.
const MAX_COPIED_SIZE: usize = 2 * MAX_ITEM_BYTES;

/// Actions on disjoint paths. All paths and operands refer to the item before the update.
#[derive(Clone, Debug, Default)]
pub struct Update {
    actions: Vec<(Path, UpdateAction)>,
    /// Whether the update came from `AttributeUpdates`, which has other errors and limits.
    is_legacy: bool,
}

#[derive(Clone, Debug)]
pub enum UpdateAction {
    Set(UpdateValue),
    Remove,
    /// Adds to a number, a set or a list.
    Add(Arc<AttributeValue>),
    /// Removes members from a set.
    Delete(Arc<AttributeValue>),
}

/// Evaluation is recursive, so the code that builds a tree must limit its depth.
#[derive(Clone, Debug)]
pub enum UpdateValue {
    Path(Path),
    Value(Arc<AttributeValue>),
    IfNotExists(Path, Box<UpdateValue>),
    ListAppend(Box<UpdateValue>, Box<UpdateValue>),
    Sum(Box<UpdateValue>, Box<UpdateValue>),
    Difference(Box<UpdateValue>, Box<UpdateValue>),
}

impl Update {
    /// Fails if two paths overlap.
    pub fn new(actions: Vec<(Path, UpdateAction)>) -> Result<Self> {
        check_disjoint(actions.iter().map(|(path, _)| path))?;
        Ok(Self { actions, is_legacy: false })
    }

    /// The paths must be distinct top-level attributes.
    pub(super) fn legacy(actions: Vec<(Path, UpdateAction)>) -> Self {
        Self { actions, is_legacy: true }
    }

    /// The paths that the update writes.
    pub fn paths(&self) -> impl Iterator<Item = &Path> {
        self.actions.iter().map(|(path, _)| path)
    }

    /// Whether the update has actions, and all of them remove attributes or members of sets.
    pub fn only_removes(&self) -> bool {
        let removes = |(_, action): &(Path, UpdateAction)| {
            matches!(action, UpdateAction::Remove | UpdateAction::Delete(_))
        };
        !self.actions.is_empty() && self.actions.iter().all(removes)
    }

    /// The parts of `item` that the update writes, for `UPDATED_OLD` and `UPDATED_NEW`.
    pub fn updated_attributes(&self, item: &Item) -> Item {
        Projection::new(self.paths().cloned()).apply(item)
    }

    /// Fails if the update writes an attribute of the primary key.
    pub fn check_key(&self, key: &KeySchema) -> Result<()> {
        match self.paths().find(|path| key.contains(&path.attribute)) {
            None => Ok(()),
            Some(Path { attribute, .. }) => Err(Error::invalid_parameter(format_args!(
                "Cannot update attribute {attribute}. This attribute is part of the key"
            ))),
        }
    }

    /// UpdateItem applies the size limit of an item to the update expression too, including its values.
    /// The constants here and in the functions below are the overheads that AWS counts.
    pub fn check_request_size(&self) -> Result<()> {
        let mut budget = Budget(MAX_ITEM_BYTES - 3);
        self.actions.iter().filter(|_| !self.is_legacy).try_for_each(|(path, action)| {
            budget.spend(path_size(path, 4))?;
            match action {
                UpdateAction::Set(value) => budget.spend(19).and_then(|()| value.charge(&mut budget)),
                UpdateAction::Add(value) => budget.spend(19 + value.size()),
                UpdateAction::Remove | UpdateAction::Delete(_) => budget.spend(1),
            }
        })
    }

    /// Returns the new item. The caller must check its size and depth.
    pub fn apply(&self, old: &Item) -> Result<Item> {
        let mut budget = Budget(MAX_COPIED_SIZE);
        let mut writes = Vec::new();
        let mut removals = Vec::new();
        // AWS reports the errors of ADD and DELETE first.
        let (sets, others): (Vec<_>, Vec<_>) =
            self.actions.iter().partition(|(_, action)| matches!(action, UpdateAction::Set(_)));
        for (path, action) in others.into_iter().chain(sets) {
            let current = path.get(old);
            match self.new_value(action, current, old, &mut budget)? {
                Some(value) => writes.push((path, Some(value))),
                None if current.is_some() => removals.push((path, None)),
                None => {}
            }
        }
        if !self.paths().all(|path| has_parent(path, old)) {
            return Err(Error::validation(
                "The document path provided in the update expression is invalid for update",
            ));
        }
        // In this order, no change moves a list element that a later change refers to.
        writes.sort_unstable_by_key(|(path, _)| *path);
        removals.sort_unstable_by_key(|(path, _)| std::cmp::Reverse(*path));
        let mut item = old.clone();
        for (path, value) in writes.into_iter().chain(removals) {
            store(&mut item, path, value);
        }
        Ok(item)
    }

    /// Returns `None` if the path has no value after the action.
    fn new_value(
        &self,
        action: &UpdateAction,
        current: Option<&AttributeValue>,
        old: &Item,
        budget: &mut Budget,
    ) -> Result<Option<AttributeValue>> {
        use AttributeValue::{BS, L, N, NS, SS};
        let mismatch = || match self.is_legacy {
            true => Error::validation("Type mismatch for attribute to update"),
            false => incorrect_type(),
        };
        match (action, current) {
            (UpdateAction::Set(value), _) => value.evaluate(old, budget).map(Some),
            (UpdateAction::Remove, _) | (UpdateAction::Delete(_), None) => Ok(None),
            (UpdateAction::Add(operand), None) => budget.copy(operand).map(Some),
            (UpdateAction::Add(operand), Some(current)) => Ok(Some(match (current, budget.copy(operand)?) {
                (N(number), N(operand)) => N(number.add(&operand)?),
                (SS(set), SS(operand)) => SS(set | &operand),
                (NS(set), NS(operand)) => NS(set | &operand),
                (BS(set), BS(operand)) => BS(set | &operand),
                (L(list), L(operand)) => L(list.iter().cloned().chain(operand).collect()),
                _ => return Err(mismatch()),
            })),
            (UpdateAction::Delete(operand), Some(current)) => match (current, operand.as_ref()) {
                (SS(set), SS(operand)) => Ok(remaining(set, operand).map(SS)),
                (NS(set), NS(operand)) => Ok(remaining(set, operand).map(NS)),
                (BS(set), BS(operand)) => Ok(remaining(set, operand).map(BS)),
                _ => Err(mismatch()),
            },
        }
    }
}

impl UpdateValue {
    fn evaluate(&self, item: &Item, budget: &mut Budget) -> Result<AttributeValue> {
        let mut operands = |left: &Self, right: &Self| -> Result<_> {
            Ok((left.evaluate(item, budget)?, right.evaluate(item, budget)?))
        };
        match self {
            Self::ListAppend(left, right) => operands(left, right).and_then(append),
            Self::Sum(left, right) => operands(left, right).and_then(|pair| calculate(pair, Number::add)),
            Self::Difference(left, right) => {
                operands(left, right).and_then(|pair| calculate(pair, Number::subtract))
            }
            Self::IfNotExists(path, default) if path.get(item).is_none() => default.evaluate(item, budget),
            Self::IfNotExists(path, _) | Self::Path(path) => budget.copy(path.get(item).ok_or_else(missing)?),
            Self::Value(value) => budget.copy(value),
        }
    }

    /// See [`Update::check_request_size`].
    fn charge(&self, budget: &mut Budget) -> Result<()> {
        let (size, operands) = match self {
            Self::Path(path) => (15 + path_size(path, 14), [None, None]),
            Self::Value(value) => (value.size(), [None, None]),
            Self::IfNotExists(path, default) => (54 + path_size(path, 14), [Some(default), None]),
            Self::Sum(left, right) => (34, [Some(left), Some(right)]),
            Self::Difference(left, right) | Self::ListAppend(left, right) => (37, [Some(left), Some(right)]),
        };
        budget.spend(size)?;
        operands.into_iter().flatten().try_for_each(|operand| operand.charge(budget))
    }
}

/// The bytes that are left.
struct Budget(usize);

impl Budget {
    fn spend(&mut self, size: usize) -> Result<()> {
        let too_large = || Error::validation("Item size to update has exceeded the maximum allowed size");
        self.0 = self.0.checked_sub(size).ok_or_else(too_large)?;
        Ok(())
    }

    fn copy(&mut self, value: &AttributeValue) -> Result<AttributeValue> {
        self.spend(value.size()).map(|()| value.clone())
    }
}

fn path_size(path: &Path, step_overhead: usize) -> usize {
    let step_size = |step: &PathStep| match step {
        PathStep::Name(name) => step_overhead + name.len(),
        PathStep::Index(index) => step_overhead + index.to_string().len(),
    };
    path.attribute.len() + path.steps.iter().map(step_size).sum::<usize>()
}

fn append(operands: (AttributeValue, AttributeValue)) -> Result<AttributeValue> {
    let (AttributeValue::L(mut left), AttributeValue::L(right)) = operands else {
        return Err(incorrect_type());
    };
    left.extend(right);
    Ok(AttributeValue::L(left))
}

fn calculate(
    operands: (AttributeValue, AttributeValue),
    operation: fn(&Number, &Number) -> Result<Number>,
) -> Result<AttributeValue> {
    let (AttributeValue::N(left), AttributeValue::N(right)) = operands else { return Err(incorrect_type()) };
    operation(&left, &right).map(AttributeValue::N)
}

fn remaining<T: Ord + Clone>(set: &BTreeSet<T>, removed: &BTreeSet<T>) -> Option<BTreeSet<T>> {
    Some(set - removed).filter(|set| !set.is_empty())
}

/// Whether the last step of the path starts at an existing map or list of the matching kind.
fn has_parent(path: &Path, item: &Item) -> bool {
    let Some((last, steps)) = path.steps.split_last() else { return true };
    let parent =
        item.get(&path.attribute).and_then(|top| steps.iter().try_fold(top, |at, step| step.get(at)));
    matches!(
        (last, parent),
        (PathStep::Name(_), Some(AttributeValue::M(_))) | (PathStep::Index(_), Some(AttributeValue::L(_)))
    )
}

/// Sets or removes a value. The path must have a parent. An index after the end of a list appends.
fn store(item: &mut Item, path: &Path, value: Option<AttributeValue>) {
    let store_in = |map: &mut Item, name: &String, value| match value {
        Some(value) => drop(map.insert(name.clone(), value)),
        None => drop(map.remove(name)),
    };
    let Some((last, steps)) = path.steps.split_last() else { return store_in(item, &path.attribute, value) };
    let top = item.get_mut(&path.attribute);
    match (last, top.and_then(|top| steps.iter().try_fold(top, |at, step| step.get_mut(at)))) {
        (PathStep::Name(name), Some(AttributeValue::M(map))) => store_in(map, name, value),
        (PathStep::Index(index), Some(AttributeValue::L(list))) => match (list.get_mut(*index), value) {
            (Some(element), Some(value)) => *element = value,
            (Some(_), None) => drop(list.remove(*index)),
            (None, value) => list.extend(value),
        },
        _ => {}
    }
}

fn incorrect_type() -> Error {
    Error::validation("An operand in the update expression has an incorrect data type")
}

fn missing() -> Error {
    Error::validation("The provided expression refers to an attribute that does not exist in the item")
}
