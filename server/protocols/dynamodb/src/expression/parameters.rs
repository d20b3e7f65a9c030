//! Reads all expressions and legacy parameters of a request, in the order in which AWS checks them.

use super::parser::{self, Parser};
use super::placeholders::{NAMES, Placeholders, VALUES};
use super::{Condition, KeyCondition, Projection, Update, legacy};
use crate::Json;
use crate::error::{Error, Result};
use crate::request::{RequestReader, enveloped};
use crate::table::{Index, Table};

const CONDITION: &str = "ConditionExpression";
const FILTER: &str = "FilterExpression";
const KEY_CONDITION: &str = "KeyConditionExpression";
const PROJECTION: &str = "ProjectionExpression";
const UPDATE: &str = "UpdateExpression";

/// The kind of request, which determines the parameters and the form of the errors.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExpressionUse {
    /// GetItem, or one table of BatchGetItem.
    Get,
    TransactGet,
    /// PutItem or DeleteItem.
    Write,
    Update,
    /// `Put`, `Delete` or `ConditionCheck` in TransactWriteItems.
    TransactWrite,
    TransactUpdate,
    Query,
    Scan,
}

impl ExpressionUse {
    /// The expression parameters and the legacy parameters, in the order of error messages.
    pub(super) fn parameters(self) -> (&'static [&'static str], &'static [&'static str]) {
        match self {
            Self::Get => (&[PROJECTION], &["AttributesToGet"]),
            Self::TransactGet => (&[PROJECTION], &[]),
            Self::Write => (&[CONDITION], &["Expected", "ConditionalOperator"]),
            Self::Update => (&[UPDATE, CONDITION], &["AttributeUpdates", "Expected", "ConditionalOperator"]),
            Self::TransactWrite => (&[CONDITION], &[]),
            Self::TransactUpdate => (&[UPDATE, CONDITION], &[]),
            Self::Query => (
                &[PROJECTION, FILTER, KEY_CONDITION],
                &["AttributesToGet", "QueryFilter", "ConditionalOperator", "KeyConditions"],
            ),
            Self::Scan => (&[PROJECTION, FILTER], &["AttributesToGet", "ScanFilter", "ConditionalOperator"]),
        }
    }

    pub(super) fn envelope(self, error: Error) -> Error {
        if matches!(self, Self::Write | Self::Update) { enveloped(error) } else { error }
    }
}

#[derive(Debug, Default)]
pub struct Expressions {
    /// The condition of a write, or the filter of a Query or Scan.
    pub condition: Option<Condition>,
    pub update: Option<Update>,
    pub projection: Option<Projection>,
    pub key_condition: Option<KeyCondition>,
    /// Whether the request uses legacy parameters instead of expressions.
    pub is_legacy: bool,
}

impl Expressions {
    /// Does all checks that need no table. Ignores parameters that this kind of request does not have.
    pub fn read(body: &Json, usage: ExpressionUse) -> Result<Self> {
        let request = RequestReader::new(body);
        let (expression_names, legacy_names) = usage.parameters();
        let source = |&name: &&'static str| Some((name, request.string(name).optional()?));
        let sources: Vec<_> = expression_names.iter().filter_map(source).collect();
        request.finish()?;

        let mut legacy: Vec<_> = legacy_names.iter().copied().filter(|name| request.has(name)).collect();
        let names = request.get(NAMES);
        let values =
            request.get(VALUES).filter(|_| !matches!(usage, ExpressionUse::Get | ExpressionUse::TransactGet));
        if sources.is_empty() {
            check_no_placeholders(names, values, usage).map_err(|error| usage.envelope(error))?;
            return legacy::read(&request, &legacy, usage);
        }
        // `KeyConditionExpression` is newer than the other expressions, so AWS lets clients combine those with
        // `KeyConditions`. DynamoDBMapper for Java does that.
        let has_key_conditions =
            !request.has(KEY_CONDITION) && legacy.pop_if(|name| *name == "KeyConditions").is_some();
        if !legacy.is_empty() {
            let expressions: Vec<_> = sources.iter().map(|(name, _)| *name).collect();
            return Err(usage.envelope(Error::validation(format!(
                "Can not use both expression and non-expression parameters in the same request: \
                 Non-expression parameters: {{{}}} Expression parameters: {{{}}}",
                legacy.join(", "),
                expressions.join(", ")
            ))));
        }
        let placeholders = Placeholders::read(names, values, usage)?;
        let mut expressions =
            Self::parse(&sources, placeholders, usage).map_err(|error| usage.envelope(error))?;
        if has_key_conditions {
            expressions.key_condition = legacy::key_conditions(&request)?;
        }
        Ok(expressions)
    }

    /// `sources` has the name and the text of each expression.
    fn parse(
        sources: &[(&str, &str)],
        mut placeholders: Placeholders<'_>,
        usage: ExpressionUse,
    ) -> Result<Self> {
        if let Some((name, _)) = sources.iter().rfind(|(_, text)| text.is_empty()) {
            return Err(invalid_expression(name, "The expression can not be empty;"));
        }
        let mut expressions = Self::default();
        let mut key_condition = None;
        for name in [UPDATE, CONDITION, FILTER, KEY_CONDITION, PROJECTION] {
            let Some((_, text)) = sources.iter().find(|(source, _)| *source == name) else { continue };
            check_size(name, text, usage)?;
            let parsed = Parser::new(text, &mut placeholders).and_then(|parser| {
                match name {
                    UPDATE => expressions.update = Some(parser.update()?),
                    PROJECTION => expressions.projection = Some(parser.projection()?),
                    KEY_CONDITION => key_condition = Some(parser.condition()?),
                    _ => expressions.condition = Some(parser.condition()?),
                }
                Ok(())
            });
            parsed.map_err(|error| invalid_expression(name, &error.message))?;
        }
        expressions.key_condition = key_condition.map(KeyCondition::new).transpose()?;
        if usage == ExpressionUse::Query && expressions.key_condition.is_none() {
            // The caller reports the missing key condition, which is the likely reason for unused placeholders.
            return Ok(expressions);
        }
        placeholders.check_all_used()?;
        Ok(expressions)
    }

    /// Checks how the filter of a Query or Scan uses key attributes.
    pub fn check_filter(&self, table: &Table, index: Option<&Index>) -> Result<()> {
        let paths = self.condition.as_ref().map_or_default(Condition::paths);
        let key = index.map_or(&table.key, |index| &index.key);
        let keys = paths.iter().map(|path| &path.attribute).filter(|name| key.contains(name));
        if let Some(name) = keys.min().filter(|_| self.key_condition.is_some()) {
            let filter = if self.is_legacy { "QueryFilter" } else { "Filter Expression" };
            return Err(Error::validation(format!(
                "{filter} can only contain non-primary key attributes: Primary key attribute: {name}"
            )));
        }
        let mut nested = paths.iter().filter(|path| !path.steps.is_empty()).map(|path| &path.attribute);
        let Some(name) = nested.find(|name| table.key.contains(name) || key.contains(name)) else {
            return Ok(());
        };
        let kind = if table.key.contains(name) { "Key" } else { "IndexKey" };
        Err(Error::validation(format!(
            "Key attributes must be scalars; list random access '[]' and map lookup '.' are not allowed: \
             {kind}: {name}"
        )))
    }
}

fn check_no_placeholders(names: Option<&Json>, values: Option<&Json>, usage: ExpressionUse) -> Result<()> {
    let (parameter, detail) = match (usage, names, values) {
        (_, None, None) | (ExpressionUse::TransactWrite | ExpressionUse::TransactUpdate, ..) => return Ok(()),
        (_, Some(_), _) => (NAMES, ""),
        (ExpressionUse::Query, ..) => {
            (VALUES, ": FilterExpression is null and KeyConditionExpression is null")
        }
        (ExpressionUse::Scan, ..) => (VALUES, ": FilterExpression is null"),
        _ => (VALUES, ""),
    };
    Err(Error::validation(format!("{parameter} can only be specified when using expressions{detail}")))
}

fn check_size(name: &str, text: &str, usage: ExpressionUse) -> Result<()> {
    match (usage, name) {
        _ if text.len() <= parser::MAX_SIZE => Ok(()),
        (ExpressionUse::Scan, FILTER)
        | (ExpressionUse::TransactWrite | ExpressionUse::TransactUpdate, CONDITION) => {
            Err(invalid_expression(name, &format!("{} expression size: {}", parser::TOO_LARGE, text.len())))
        }
        _ => Err(invalid_expression(name, parser::TOO_LARGE)),
    }
}

fn invalid_expression(name: &str, reason: &str) -> Error {
    Error::validation(format!("Invalid {name}: {reason}"))
}
