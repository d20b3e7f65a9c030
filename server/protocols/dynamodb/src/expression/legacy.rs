//! The parameters that older clients send instead of expressions.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::{
    Comparator, Condition, ExpressionUse, Expressions, KeyCondition, ORDERED_TYPES, Operand, Path,
    Projection, Update, UpdateAction, UpdateValue,
};
use crate::error::{Error, Result};
use crate::request::{RequestReader, enveloped};
use crate::value::AttributeValue;

/// A Scan evaluates all conditions for each item. An expression of the maximum size has fewer than this.
const MAX_CONDITIONS: usize = 1000;

/// `parameters` are the legacy parameters that the request contains.
pub(super) fn read<'a>(
    request: &RequestReader<'a>,
    parameters: &[&'a str],
    usage: ExpressionUse,
) -> Result<Expressions> {
    let mut expressions = Expressions { is_legacy: true, ..Expressions::default() };
    let envelope = |error| usage.envelope(error);
    let filter = parameters.iter().find(|name| matches!(**name, "Expected" | "QueryFilter" | "ScanFilter"));
    // A filter of the wrong JSON type is reported below.
    let size = |json: &crate::Json| json.as_object().map_or(usize::MAX, |map| map.len());
    let filter_size = filter.and_then(|name| request.get(name)).map_or(0, size);
    let join = match parameters.contains(&"ConditionalOperator") {
        true => conditional_operator(request, filter_size, usage)?,
        false => Condition::And,
    };
    // AWS checks `AttributesToGet` last.
    let (projection, others): (Vec<_>, Vec<_>) =
        parameters.iter().copied().partition(|name| *name == "AttributesToGet");
    for name in others.into_iter().chain(projection) {
        match name {
            "AttributesToGet" => expressions.projection = Some(attributes_to_get(request)?),
            "AttributeUpdates" => expressions.update = Some(attribute_updates(request)?),
            "KeyConditions" => expressions.key_condition = key_conditions(request)?,
            "ConditionalOperator" => {}
            _ => {
                let entries = read_entries(request, name, usage)?.into_iter();
                let conditions =
                    entries.map(LegacyCondition::condition).collect::<Result<Vec<_>>>().map_err(envelope)?;
                expressions.condition = (!conditions.is_empty()).then(|| join(conditions));
            }
        }
    }
    Ok(expressions)
}

type Join = fn(Vec<Condition>) -> Condition;

fn conditional_operator(
    request: &RequestReader<'_>,
    conditions: usize,
    usage: ExpressionUse,
) -> Result<Join> {
    let operator = request.string("ConditionalOperator").required();
    request.finish()?;
    Err(usage.envelope(Error::validation(match (conditions, operator) {
        (0, _) => "ConditionalOperator cannot be used without Filter or Expected",
        (1, _) => "ConditionalOperator can only be used when Filter or Expected has two or more elements",
        (_, "AND") => return Ok(Condition::And),
        (_, "OR") => return Ok(Condition::Or),
        // AWS writes ALL instead of AND.
        _ => "Failed to satisfy constraint: Member must satisfy enum value set: [ALL, OR]",
    })))
}

fn attributes_to_get(request: &RequestReader<'_>) -> Result<Projection> {
    let names = request.strings("AttributesToGet").length(1..).required();
    request.finish()?;
    let mut seen = BTreeSet::new();
    if let Some(name) = names.iter().find(|name| !seen.insert(**name)) {
        return Err(Error::invalid_parameter(format_args!("Duplicate value in attribute name: {name}")));
    }
    names.into_iter().map(path).collect::<Result<Vec<_>>>().map(Projection::new)
}

fn path(name: &str) -> Result<Path> {
    if name.is_empty() { Err(Error::validation("Empty attribute name")) } else { Ok(Path::new(name)) }
}

fn attribute_updates(request: &RequestReader<'_>) -> Result<Update> {
    let entries = request.structure_map("AttributeUpdates", "AttributeValueUpdate").required();
    let entries = entries.iter().map(|(name, entry)| {
        (*name, entry.string("Action").optional().unwrap_or("PUT"), entry.value("Value").optional())
    });
    let entries: Vec<_> = entries.collect();
    request.finish_with(enveloped)?;
    let actions = entries.into_iter().map(|(name, action, value)| {
        Ok((path(name).map_err(enveloped)?, update_action(action, value.map(Arc::new))?))
    });
    actions.collect::<Result<_>>().map(Update::legacy)
}

fn update_action(action: &str, value: Option<Arc<AttributeValue>>) -> Result<UpdateAction> {
    let kind = value.as_ref().map_or("", |value| value.type_name());
    Err(Error::invalid_parameter(match (action, value, kind) {
        ("PUT", Some(value), _) => return Ok(UpdateAction::Set(UpdateValue::Value(value))),
        ("ADD", Some(value), "N" | "SS" | "NS" | "BS" | "L") => return Ok(UpdateAction::Add(value)),
        ("DELETE", Some(value), "SS" | "NS" | "BS") => return Ok(UpdateAction::Delete(value)),
        ("DELETE", None, _) => return Ok(UpdateAction::Remove),
        ("PUT" | "ADD", None, _) => {
            "Only DELETE action is allowed when no attribute value is specified".to_owned()
        }
        ("ADD", ..) => format!("ADD action is not supported for the type {kind}"),
        ("DELETE", ..) => format!("DELETE action with value is not supported for the type {kind}"),
        _ => {
            let reason = "Member must satisfy enum value set: [ADD, DELETE, PUT]' for Action";
            return Err(enveloped(Error::validation(reason)));
        }
    }))
}

pub(super) fn key_conditions(request: &RequestReader<'_>) -> Result<Option<KeyCondition>> {
    let entries = read_entries(request, "KeyConditions", ExpressionUse::Query)?;
    let conditions = entries.into_iter().map(LegacyCondition::condition).collect::<Result<Vec<_>>>()?;
    let is_indexable = |condition: &Condition| match condition {
        Condition::Compare(_, comparator, _) => *comparator != Comparator::Ne,
        other => matches!(other, Condition::Between(..) | Condition::BeginsWith(..)),
    };
    if !conditions.iter().all(is_indexable) {
        return Ok(Some(KeyCondition::NOT_INDEXABLE));
    }
    (!conditions.is_empty()).then(|| KeyCondition::new(Condition::And(conditions))).transpose()
}

/// The condition for one attribute in `Expected`, `KeyConditions`, `QueryFilter` or `ScanFilter`.
struct LegacyCondition<'a> {
    name: &'a str,
    operator: Option<&'a str>,
    list: Option<Vec<AttributeValue>>,
    /// Only `Expected` has `Value` and `Exists`.
    is_expected: bool,
    value: Option<AttributeValue>,
    exists: Option<bool>,
}

fn read_entries<'a>(
    request: &RequestReader<'a>,
    parameter: &'a str,
    usage: ExpressionUse,
) -> Result<Vec<LegacyCondition<'a>>> {
    let is_expected = parameter == "Expected";
    let read_entry = |(name, entry): (&'a str, RequestReader<'a>)| {
        let operator = entry.string("ComparisonOperator");
        LegacyCondition {
            name,
            operator: if is_expected { operator.optional() } else { operator.not_null().optional() },
            list: entry.values("AttributeValueList").optional(),
            is_expected,
            value: is_expected.then(|| entry.value("Value").optional()).flatten(),
            exists: is_expected.then(|| entry.boolean("Exists").optional()).flatten(),
        }
    };
    let shape = if is_expected { "ExpectedAttributeValue" } else { "Condition" };
    let entries: Vec<_> =
        request.structure_map(parameter, shape).required().into_iter().map(read_entry).collect();
    request.finish_with(|error| usage.envelope(error))?;
    if entries.len() > MAX_CONDITIONS {
        return Err(Error::invalid_parameter(format_args!(
            "{parameter} can have at most {MAX_CONDITIONS} conditions"
        )));
    }
    Ok(entries)
}

impl LegacyCondition<'_> {
    fn condition(self) -> Result<Condition> {
        let name = self.name;
        let path = if self.is_expected { path(name)? } else { Path::new(name) };
        let reason = match (self.operator, self.exists, self.value, self.list) {
            (Some(_), Some(_), ..) => "Exists and ComparisonOperator cannot be used together".to_owned(),
            (.., Some(_), Some(_)) => "Value and AttributeValueList cannot be used together".to_owned(),
            (None, .., Some(_)) => "AttributeValueList can only be used with a ComparisonOperator".to_owned(),
            (None, Some(false), None, _) => return Ok(!Condition::Exists(path)),
            (None, Some(false), Some(_), _) => "Value cannot be used when Exists is false".to_owned(),
            (None, Some(true), None, _) => "Value must be provided when Exists is true".to_owned(),
            (None, None, None, _) => "Value must be provided when Exists is null".to_owned(),
            (Some(operator), _, None, None) if self.is_expected && signature(operator)?.0 != Some(0) => {
                format!("Value or AttributeValueList must be used with ComparisonOperator: {operator}")
            }
            (operator, _, value, list) => {
                let values = list.unwrap_or_else(|| value.into_iter().collect());
                return comparison(path, operator.unwrap_or("EQ"), values);
            }
        };
        Err(Error::invalid_parameter(format_args!("{reason} for Attribute: {name}")))
    }
}

/// The number of values that the operator takes, and their types. `None` means any.
fn signature(operator: &str) -> Result<(Option<usize>, Option<&'static [&'static str]>)> {
    Ok(match operator {
        "NULL" | "NOT_NULL" => (Some(0), None),
        "EQ" | "NE" => (Some(1), None),
        "LT" | "LE" | "GT" | "GE" => (Some(1), Some(ORDERED_TYPES)),
        "BEGINS_WITH" => (Some(1), Some(&["S", "B"])),
        "CONTAINS" | "NOT_CONTAINS" => (Some(1), Some(&["S", "N", "B", "BOOL", "NULL"])),
        "BETWEEN" => (Some(2), Some(ORDERED_TYPES)),
        "IN" => (None, Some(ORDERED_TYPES)),
        _ => return Err(Error::invalid_parameter("Invalid comparison operator")),
    })
}

fn check_values(operator: &str, values: &[AttributeValue]) -> Result<()> {
    let (count, allowed) = signature(operator)?;
    if count.map_or(values.is_empty(), |count| count != values.len()) {
        return Err(Error::invalid_parameter(format_args!(
            "Invalid number of argument(s) for the {operator} ComparisonOperator"
        )));
    }
    let types = || values.iter().map(AttributeValue::type_name);
    let mut checked = types().take(if operator == "IN" { usize::MAX } else { 1 });
    if let Some(kind) = checked.find(|kind| allowed.is_some_and(|allowed| !allowed.contains(kind))) {
        return Err(Error::invalid_parameter(format_args!(
            "ComparisonOperator {operator} is not valid for {kind} AttributeValue type"
        )));
    }
    if types().zip(types().skip(1)).any(|(a, b)| a != b) {
        return Err(Error::invalid_parameter(
            "AttributeValues inside AttributeValueList must be of same type",
        ));
    }
    match (operator, values) {
        ("BETWEEN", [low, high]) if Comparator::Gt.holds(low, high) => Err(Error::validation(
            "The BETWEEN condition was provided a range where the lower bound is greater than the upper bound",
        )),
        _ => Ok(()),
    }
}

fn comparison(path: Path, operator: &str, values: Vec<AttributeValue>) -> Result<Condition> {
    check_values(operator, &values)?;
    let values = if operator == "IN" { vec![into_set(values)] } else { values };
    let values: Vec<_> = values.into_iter().map(|value| Operand::Value(Arc::new(value))).collect();
    let attribute = Operand::Path(path.clone());
    Ok(match (operator, values.as_slice()) {
        ("NULL", _) => !Condition::Exists(path),
        ("NOT_NULL", _) => Condition::Exists(path),
        ("EQ", [value]) => Condition::Compare(attribute, Comparator::Eq, value.clone()),
        ("NE", [value]) => Condition::Compare(attribute, Comparator::Ne, value.clone()),
        ("LT", [value]) => Condition::Compare(attribute, Comparator::Lt, value.clone()),
        ("LE", [value]) => Condition::Compare(attribute, Comparator::Le, value.clone()),
        ("GT", [value]) => Condition::Compare(attribute, Comparator::Gt, value.clone()),
        ("GE", [value]) => Condition::Compare(attribute, Comparator::Ge, value.clone()),
        ("BEGINS_WITH", [prefix]) => Condition::BeginsWith(attribute, prefix.clone()),
        ("CONTAINS", [part]) => Condition::Contains(attribute, part.clone()),
        // Unlike `NE` and `NOT contains(...)`, this operator is false for a missing attribute on AWS.
        ("NOT_CONTAINS", [part]) => {
            Condition::And(vec![Condition::Exists(path), !Condition::Contains(attribute, part.clone())])
        }
        ("BETWEEN", [low, high]) => Condition::Between(attribute, low.clone(), high.clone()),
        ("IN", [set]) => Condition::Contains(set.clone(), attribute),
        _ => return Err(Error::invalid_parameter("Invalid comparison operator")),
    })
}

/// `IN` can have thousands of values here, so it searches a set. The values have one of the ordered types.
fn into_set(values: Vec<AttributeValue>) -> AttributeValue {
    let mut strings = BTreeSet::new();
    let mut numbers = BTreeSet::new();
    let mut binaries = BTreeSet::new();
    for value in values {
        match value {
            AttributeValue::S(text) => strings.insert(text),
            AttributeValue::N(number) => numbers.insert(number),
            AttributeValue::B(bytes) => binaries.insert(bytes),
            _ => false,
        };
    }
    match (strings.is_empty(), numbers.is_empty()) {
        (false, _) => AttributeValue::SS(strings),
        (_, false) => AttributeValue::NS(numbers),
        _ => AttributeValue::BS(binaries),
    }
}
