//! ```text
//! condition   = conjunction {OR conjunction}
//! conjunction = term {AND term}
//! term        = NOT term | "(" condition ")" | function "(" operand {"," operand} ")" | comparison
//! comparison  = operand (comparator operand | BETWEEN operand AND operand | IN "(" operand {"," operand} ")")
//! operand     = bare | "(" bare ")"
//! bare        = path | value | "size" "(" path ")"
//! ```

use super::tokens::{TokenKind, has_redundant_parentheses};
use super::{Parser, invalid_function};
use crate::error::{Error, Result};
use crate::expression::{Comparator, Condition, ORDERED_TYPES, Operand};
use crate::value::AttributeValue;

const MAX_IN_OPERANDS: usize = 100;
const TYPE_NAMES: [&str; 10] = ["B", "NULL", "SS", "BOOL", "L", "BS", "N", "NS", "S", "M"];
const COMPARATORS: [(&str, Comparator); 6] = [
    ("=", Comparator::Eq),
    ("<>", Comparator::Ne),
    ("<", Comparator::Lt),
    ("<=", Comparator::Le),
    (">", Comparator::Gt),
    (">=", Comparator::Ge),
];

impl Parser<'_, '_> {
    pub fn condition(mut self) -> Result<Condition> {
        if has_redundant_parentheses(&self.tokens) {
            return Err(Error::validation("The expression has redundant parentheses;"));
        }
        let condition = self.disjunction()?;
        self.finish()?;
        Ok(condition)
    }

    fn disjunction(&mut self) -> Result<Condition> {
        self.list("OR", Self::conjunction).map(|all| join(all, Condition::Or))
    }

    fn conjunction(&mut self) -> Result<Condition> {
        self.list("AND", Self::term).map(|all| join(all, Condition::And))
    }

    fn term(&mut self) -> Result<Condition> {
        if self.skip("NOT") {
            self.nested(Self::term).map(|condition| !condition)
        } else if !self.is_at_parenthesized_operand() && self.skip("(") {
            self.nested(Self::disjunction).and_then(|condition| self.require(")").map(|()| condition))
        } else if let Some(name) = self.function_name().filter(|name| *name != "size") {
            self.condition_function(name)
        } else {
            self.comparison()
        }
    }

    fn is_at_parenthesized_operand(&self) -> bool {
        let continues_operand =
            |kind| !matches!(kind, TokenKind::Fixed(fixed) if !matches!(fixed, "." | "[" | "]"));
        let is_size = self.tokens.get(self.position + 1).is_some_and(|token| token.text == "size")
            && self.peek(2) == Some(TokenKind::Fixed("("));
        let (start, parentheses) = if is_size { (3, 2) } else { (1, 1) };
        let after_operand =
            (start..).map_while(|ahead| self.peek(ahead)).skip_while(|kind| continues_operand(*kind));
        self.peek(0) == Some(TokenKind::Fixed("("))
            && after_operand.take(parentheses).eq(std::iter::repeat_n(TokenKind::Fixed(")"), parentheses))
    }

    fn condition_function(&mut self, name: &str) -> Result<Condition> {
        self.position += 2;
        let condition = match name {
            "attribute_exists" => Condition::Exists(self.path()?),
            "attribute_not_exists" => !Condition::Exists(self.path()?),
            "attribute_type" => Condition::HasType(self.path()?, self.operand_after(",")?),
            "begins_with" => Condition::BeginsWith(self.operand()?, self.operand_after(",")?),
            "contains" => Condition::Contains(self.operand()?, self.operand_after(",")?),
            _ => return Err(invalid_function(name)),
        };
        self.end_of_arguments()?;
        match &condition {
            Condition::HasType(_, Operand::Value(value)) => self.check_type_name(value),
            Condition::BeginsWith(_, Operand::Value(value)) => self.check_type(name, value, &["S", "B"]),
            Condition::Contains(Operand::Path(a), Operand::Path(b)) if a == b => self.reject(format!(
                "The first operand must be distinct from the remaining operands for this operator or function; \
                 operator: contains, first operand: {a}"
            )),
            _ => {}
        }
        Ok(condition)
    }

    /// After a trailing comma, AWS reports the parenthesis and not the comma.
    fn end_of_arguments(&mut self) -> Result<()> {
        if self.peek(1) == Some(TokenKind::Fixed(")")) && self.skip(",") {
            return Err(self.syntax_error());
        }
        self.require(")")
    }

    fn check_type_name(&mut self, value: &AttributeValue) {
        match value {
            AttributeValue::S(name) if !TYPE_NAMES.contains(&name.as_str()) => self.reject(format!(
                "Invalid attribute type name found; type: {name}, valid types: {{{}}}",
                TYPE_NAMES.join(",")
            )),
            _ => self.check_type("attribute_type", value, &["S"]),
        }
    }

    fn comparison(&mut self) -> Result<Condition> {
        let operand = self.operand()?;
        if let Some((_, comparator)) = COMPARATORS.into_iter().find(|(symbol, _)| self.skip(symbol)) {
            return Ok(Condition::Compare(operand, comparator, self.operand()?));
        }
        if self.skip("IN") {
            self.require("(")?;
            let list = self.list(",", Self::operand)?;
            self.require(")")?;
            if let Err(error) = check_in_operands(&list) {
                self.reject(error.message);
            }
            return Ok(Condition::In(operand, list));
        }
        let low = self.operand_after("BETWEEN")?;
        let high = self.operand_after("AND")?;
        if let (Operand::Value(low), Operand::Value(high)) = (&low, &high) {
            self.check_bounds(low, high);
        }
        Ok(Condition::Between(operand, low, high))
    }

    fn check_bounds(&mut self, low: &AttributeValue, high: &AttributeValue) {
        self.check_type("BETWEEN", low, ORDERED_TYPES);
        self.check_type("BETWEEN", high, ORDERED_TYPES);
        let requirement = if self.invalid.is_some() {
            return;
        } else if low.type_name() != high.type_name() {
            "same data type for lower and upper bounds"
        } else if Comparator::Gt.holds(low, high) {
            "upper bound to be greater than or equal to lower bound"
        } else {
            return;
        };
        let low = quote(low);
        let high = quote(high);
        self.reject(format!(
            "The BETWEEN operator requires {requirement}; lower bound operand: {low}, upper bound operand: {high}"
        ));
    }

    fn operand_after(&mut self, fixed: &'static str) -> Result<Operand> {
        self.require(fixed).and_then(|()| self.operand())
    }

    fn operand(&mut self) -> Result<Operand> {
        let has_parentheses = self.is_at_parenthesized_operand() && self.skip("(");
        let operand = if self.function_name() == Some("size") {
            self.position += 2;
            let path = self.path()?;
            self.end_of_arguments().map(|()| Operand::Size(path))?
        } else if let Some(value) = self.value() {
            Operand::Value(value)
        } else {
            Operand::Path(self.path()?)
        };
        if has_parentheses {
            self.require(")")?;
        }
        Ok(operand)
    }
}

pub fn check_in_operands(list: &[Operand]) -> Result<()> {
    match list.len() {
        ..=MAX_IN_OPERANDS => Ok(()),
        count => Err(Error::validation(format!(
            "The IN operator is provided with too many operands; number of operands: {count}"
        ))),
    }
}

fn join(conditions: Vec<Condition>, combine: fn(Vec<Condition>) -> Condition) -> Condition {
    <[Condition; 1]>::try_from(conditions).map_or_else(combine, |[only]| only)
}

/// For example `AttributeValue: {N:1}`.
fn quote(value: &AttributeValue) -> String {
    let kind = value.type_name();
    let json = value.to_json();
    let content = json.get(kind).and_then(|content| content.as_str());
    format!("AttributeValue: {{{kind}:{}}}", content.unwrap_or_default())
}
