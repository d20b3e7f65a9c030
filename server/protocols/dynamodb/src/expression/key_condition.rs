//! The key condition of a Query.

use std::ops::Bound::{Excluded, Included, Unbounded};
use std::sync::Arc;

use super::parser::incorrect_operand;
use super::{Comparator, Condition, ORDERED_TYPES, Operand, Path};
use crate::error::{Error, Result};
use crate::storage::{KeyRange, SortRange};
use crate::table::{KeyAttribute, KeySchema};
use crate::value::AttributeValue;

/// At most one test for each top-level attribute. All tests must hold.
#[derive(Clone, Debug)]
pub struct KeyCondition(Vec<(String, KeyTest)>);

#[derive(Clone, Debug)]
enum KeyTest {
    /// The attribute is the left operand. The comparator is never `<>`.
    Compare(Comparator, Arc<AttributeValue>),
    Between(Arc<AttributeValue>, Arc<AttributeValue>),
    BeginsWith(Arc<AttributeValue>),
}

impl KeyCondition {
    /// `KeyConditions` with an operator that selects no range. AWS reports that only after it has found the table.
    pub(super) const NOT_INDEXABLE: Self = Self(Vec::new());

    /// Fails if the condition is invalid for every key schema.
    pub fn new(condition: Condition) -> Result<Self> {
        let mut tests = Self(Vec::new());
        tests.add(condition)?;
        Ok(tests)
    }

    fn add(&mut self, condition: Condition) -> Result<()> {
        if let Condition::And(conditions) = condition {
            return conditions.into_iter().try_for_each(|condition| self.add(condition));
        }
        let (path, test) = key_test(condition)?;
        if !path.steps.is_empty() {
            return Err(invalid("KeyConditionExpressions cannot have conditions on nested attributes"));
        }
        if self.test(&path.attribute).is_some() {
            return Err(invalid("KeyConditionExpressions must only contain one condition per key"));
        }
        self.0.push((path.attribute, test));
        Ok(())
    }

    fn test(&self, attribute: &str) -> Option<&KeyTest> {
        self.0.iter().find(|(name, _)| name == attribute).map(|(_, test)| test)
    }

    fn equal_value(&self, attribute: &KeyAttribute) -> Option<&AttributeValue> {
        match self.test(&attribute.name)? {
            KeyTest::Compare(Comparator::Eq, value) => Some(value),
            _ => None,
        }
    }

    /// The keys that match. Fails if the condition does not fit the schema.
    pub fn range(&self, schema: &KeySchema) -> Result<KeyRange<'_>> {
        if self.0.is_empty() {
            return Err(Error::validation("Attempted conditional constraint is not an indexable operation"));
        }
        self.check_attributes(schema).map_err(Error::validation)?;
        for attribute in schema.attributes() {
            self.test(&attribute.name).map_or(Ok(()), |test| test.check(attribute))?;
        }
        let sort = self.tested_sort_attributes(schema);
        let last_test = sort.last().and_then(|last| self.test(&last.name));
        Ok(KeyRange::Partition {
            key: schema.partition.iter().filter_map(|attribute| self.equal_value(attribute)).collect(),
            sort_prefix: all_but_last(sort)
                .iter()
                .filter_map(|attribute| self.equal_value(attribute))
                .collect(),
            sort: last_test.map_or(SortRange::Between(Unbounded, Unbounded), KeyTest::range),
        })
    }

    /// The sort attributes up to the last one that has a test.
    fn tested_sort_attributes<'a>(&self, schema: &'a KeySchema) -> &'a [KeyAttribute] {
        let last = schema.sort.iter().rposition(|attribute| self.test(&attribute.name).is_some());
        last.and_then(|last| schema.sort.get(..=last)).unwrap_or_default()
    }

    fn check_attributes(&self, schema: &KeySchema) -> Result<(), String> {
        let given = self.0.len();
        let defined = schema.attributes().count();
        if given > defined {
            return Err(format!(
                "The number of query conditions ({given}) exceeds the number of key attributes defined in the \
                 schema ({defined})"
            ));
        }
        let without_equality = |attributes: &[KeyAttribute]| {
            let missing = attributes.iter().filter(|attribute| self.equal_value(attribute).is_none());
            let names = missing.map(|attribute| attribute.name.as_str()).collect::<Vec<_>>().join(", ");
            let problem =
                format!("key attributes {names} must have equality conditions specified in the query");
            (!names.is_empty()).then_some(problem)
        };
        let missed = |attributes: &[KeyAttribute]| {
            let attribute = attributes.iter().find(|attribute| self.test(&attribute.name).is_none())?;
            Some(format!("Query condition missed key schema element: {}", attribute.name))
        };
        let unsupported = || "Query key condition not supported".to_owned();
        let sort = self.tested_sort_attributes(schema);
        match (without_equality(&schema.partition), without_equality(all_but_last(sort)).zip(sort.last())) {
            (Some(problem), _) if schema.partition.len().max(schema.sort.len()) > 1 => {
                Err(format!("HASH {problem}"))
            }
            (Some(_), _) => Err(missed(&schema.partition).unwrap_or_else(unsupported)),
            _ if self.0.iter().any(|(name, _)| !schema.contains(name)) => {
                Err(missed(&schema.sort).unwrap_or_else(unsupported))
            }
            (None, Some((problem, last))) => {
                Err(format!("RANGE {problem} because a condition is present on key attribute {}", last.name))
            }
            (None, None) => Ok(()),
        }
    }
}

fn all_but_last(attributes: &[KeyAttribute]) -> &[KeyAttribute] {
    attributes.split_last().map_or(&[], |(_, others)| others)
}

impl KeyTest {
    fn check(&self, KeyAttribute { name, kind }: &KeyAttribute) -> Result<()> {
        let (first, last) = match self {
            Self::Compare(_, value) | Self::BeginsWith(value) => (value, value),
            Self::Between(low, high) => (low, high),
        };
        if [first, last].iter().any(|value| value.type_name() != kind.name()) {
            return Err(Error::invalid_parameter("Condition parameter type does not match schema type"));
        }
        if matches!(self, Self::Compare(Comparator::Eq, _)) && first.size() == 0 {
            let kind = if first.type_name() == "S" { "string" } else { "binary" };
            return Err(Error::validation(format!(
                "One or more parameter values are not valid. The AttributeValue for a key attribute cannot \
                 contain an empty {kind} value. Key: {name}"
            )));
        }
        Ok(())
    }

    fn range(&self) -> SortRange<'_> {
        let (low, high) = match self {
            Self::BeginsWith(prefix) => return SortRange::BeginsWith(prefix),
            Self::Between(low, high) => (Included(low), Included(high)),
            Self::Compare(Comparator::Lt, value) => (Unbounded, Excluded(value)),
            Self::Compare(Comparator::Le, value) => (Unbounded, Included(value)),
            Self::Compare(Comparator::Gt, value) => (Excluded(value), Unbounded),
            Self::Compare(Comparator::Ge, value) => (Included(value), Unbounded),
            Self::Compare(_, value) => (Included(value), Included(value)),
        };
        SortRange::Between(low.map(Arc::as_ref), high.map(Arc::as_ref))
    }
}

fn key_test(condition: Condition) -> Result<(Path, KeyTest)> {
    use Operand::{Path, Value};
    let checked = |comparator: Comparator, value: Arc<AttributeValue>| match value.type_name() {
        kind if comparator == Comparator::Eq || ORDERED_TYPES.contains(&kind) => Ok(value),
        _ => Err(invalid(&incorrect_operand(&comparator.to_string(), &value))),
    };
    let operator = match condition {
        Condition::Compare(_, Comparator::Ne, _) => "<>",
        Condition::Compare(Path(path), comparator, Value(value)) => {
            return Ok((path, KeyTest::Compare(comparator, checked(comparator, value)?)));
        }
        Condition::Compare(Value(value), comparator, Path(path)) => {
            return Ok((path, KeyTest::Compare(comparator.mirrored(), checked(comparator, value)?)));
        }
        Condition::Between(Path(path), Value(low), Value(high)) => {
            return Ok((path, KeyTest::Between(low, high)));
        }
        Condition::BeginsWith(Path(path), Value(prefix)) => return Ok((path, KeyTest::BeginsWith(prefix))),
        Condition::Compare(a, _, b) => return Err(invalid_operands(None, &[a, b])),
        Condition::Between(a, b, c) => return Err(invalid_operands(Some("BETWEEN"), &[a, b, c])),
        Condition::BeginsWith(a, b) => return Err(invalid_operands(Some("begins_with"), &[a, b])),
        Condition::Not(inner) if matches!(*inner, Condition::Exists(_)) => "attribute_not_exists",
        Condition::Not(_) => "NOT",
        Condition::And(_) => "AND",
        Condition::Or(_) => "OR",
        Condition::In(..) => "IN",
        Condition::Exists(_) => "attribute_exists",
        Condition::HasType(..) => "attribute_type",
        Condition::Contains(..) => "contains",
    };
    Err(Error::validation(format!("Invalid operator used in KeyConditionExpression: {operator}")))
}

/// `operator` is set if it requires the attribute as its first operand.
fn invalid_operands(operator: Option<&str>, operands: &[Operand]) -> Error {
    if operands.iter().any(|operand| matches!(operand, Operand::Size(_))) {
        return invalid("KeyConditionExpressions cannot contain nested operations");
    }
    let reason = match (operator, operands.first()) {
        (_, Some(Operand::Path(_))) => "Multiple attribute names used in one condition".to_owned(),
        (Some(operator), _) => {
            format!("{operator} operator must have the key attribute as its first operand")
        }
        (None, _) => "No key attribute specified".to_owned(),
    };
    invalid(&format!("Invalid condition in KeyConditionExpression: {reason}"))
}

fn invalid(reason: &str) -> Error {
    Error::validation(format!("Invalid KeyConditionExpression: {reason}"))
}
