//! ```text
//! update     = section {section}
//! section    = SET path "=" arithmetic {"," ...} | REMOVE path {"," ...} | (ADD | DELETE) path value {"," ...}
//! arithmetic = operand [("+" | "-") operand]
//! operand    = path | value | function "(" operand "," operand ")" | "(" arithmetic ")"
//! ```

use super::tokens::{ExpressionToken, TokenKind};
use super::{MAX_OPERATORS, Parser, invalid_function, too_many_operators};
use crate::error::{Error, Result};
use crate::expression::{Path, Update, UpdateAction, UpdateValue};

/// Errors about paths refer to the actions in this order.
const SECTIONS: [&str; 4] = ["SET", "REMOVE", "ADD", "DELETE"];

impl Parser<'_, '_> {
    pub fn update(mut self) -> Result<Update> {
        let mut sections = SECTIONS.map(|keyword| (keyword, Vec::new()));
        while let Some((keyword, actions)) = sections.iter_mut().find(|(keyword, _)| self.skip(keyword)) {
            if !actions.is_empty() {
                return Err(Error::validation(format!(
                    "The \"{keyword}\" section can only be used once in an update expression;"
                )));
            }
            *actions = self.list(",", |parser| parser.action(keyword))?;
        }
        if self.position == 0 {
            return Err(self.syntax_error());
        }
        let is_operator =
            |token: &&ExpressionToken<'_>| matches!(token.text, "+" | "-" | "if_not_exists" | "list_append");
        let operators = self.tokens.iter().filter(is_operator).count();
        self.finish()?;
        if operators > MAX_OPERATORS {
            return Err(too_many_operators(operators));
        }
        Update::new(sections.into_iter().flat_map(|(_, actions)| actions).collect())
    }

    fn action(&mut self, keyword: &str) -> Result<(Path, UpdateAction)> {
        let path = self.path()?;
        let action = match keyword {
            "SET" => UpdateAction::Set(self.require("=").and_then(|()| self.arithmetic())?),
            "REMOVE" => UpdateAction::Remove,
            _ => {
                let value = self.value().ok_or_else(|| self.syntax_error())?;
                self.check_operand_of_action(keyword, value.type_name());
                if keyword == "ADD" { UpdateAction::Add(value) } else { UpdateAction::Delete(value) }
            }
        };
        Ok((path, action))
    }

    fn check_operand_of_action(&mut self, keyword: &str, type_name: &str) {
        let type_name = match (keyword, type_name) {
            (_, "SS" | "NS" | "BS") | ("ADD", "N") => return,
            (_, "S") => "STRING",
            (_, "N") => "NUMBER",
            (_, "B") => "Binary",
            (_, "L") => "LIST",
            (_, "M") => "MAP",
            _ => type_name,
        };
        self.reject(format!(
            "Incorrect operand type for operator or function; operator: {keyword}, operand type: {type_name}, \
             typeSet: ALLOWED_FOR_ADD_OPERAND"
        ));
    }

    fn arithmetic(&mut self) -> Result<UpdateValue> {
        let left = self.update_operand()?;
        let Some(symbol) = ["+", "-"].into_iter().find(|symbol| self.skip(symbol)) else { return Ok(left) };
        let right = self.update_operand()?;
        self.binary_operation(symbol, left, right)
    }

    fn update_operand(&mut self) -> Result<UpdateValue> {
        if let Some(name) = self.function_name() {
            self.update_function(name)
        } else if self.skip("(") {
            self.nested(Self::arithmetic).and_then(|value| self.require(")").map(|()| value))
        } else if let Some(value) = self.value() {
            Ok(UpdateValue::Value(value))
        } else {
            self.path().map(UpdateValue::Path)
        }
    }

    fn update_function(&mut self, name: &str) -> Result<UpdateValue> {
        if !matches!(name, "if_not_exists" | "list_append") {
            return Err(invalid_function(name));
        }
        self.position += 2;
        let first = self.nested(Self::update_operand)?;
        if self.peek(0) == Some(TokenKind::Fixed(")")) {
            return Err(Error::validation(format!(
                "Incorrect number of operands for operator or function; operator or function: {name}, \
                 number of operands: 1"
            )));
        }
        self.require(",")?;
        let second = self.nested(Self::update_operand)?;
        self.require(")")?;
        self.binary_operation(name, first, second)
    }

    fn binary_operation(
        &mut self,
        operator: &str,
        left: UpdateValue,
        right: UpdateValue,
    ) -> Result<UpdateValue> {
        let (operation, operand_type): (fn(_, _) -> _, _) = match (operator, &left) {
            ("+", _) => (UpdateValue::Sum, "N"),
            ("-", _) => (UpdateValue::Difference, "N"),
            ("list_append", _) => (UpdateValue::ListAppend, "L"),
            (_, UpdateValue::Path(path)) => {
                return Ok(UpdateValue::IfNotExists(path.clone(), Box::new(right)));
            }
            _ => {
                return Err(Error::validation(format!(
                    "Operator or function requires a document path; operator or function: {operator}"
                )));
            }
        };
        for operand in [&left, &right] {
            if let UpdateValue::Value(value) = operand {
                self.check_type(operator, value, &[operand_type]);
            }
        }
        Ok(operation(Box::new(left), Box::new(right)))
    }
}
