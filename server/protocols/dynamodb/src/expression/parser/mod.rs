//! A recursive descent parser for all kinds of expressions.
//!
//! Its errors lack the prefix that names the parameter, such as "Invalid UpdateExpression: ".

mod condition;
mod tokens;
mod update;

use std::sync::Arc;

pub use self::condition::check_in_operands;
use self::tokens::{ExpressionToken, TokenKind, tokenize};
use super::path::check_disjoint;
use super::placeholders::Placeholders;
use super::{Path, PathStep, Projection, is_reserved};
use crate::error::{Error, Result};
use crate::value::{AttributeValue, MAX_DEPTH};

pub(super) const MAX_SIZE: usize = 4096;
pub(super) const TOO_LARGE: &str = "Expression size has exceeded the maximum allowed size;";
/// The limit of AWS for the operators and functions of an update. It also limits the nesting of all
/// expressions, and with it the use of the stack.
pub const MAX_OPERATORS: usize = 300;
/// Limits the memory for the names that replace the placeholders of one expression.
const MAX_SUBSTITUTED_NAMES_SIZE: usize = 1 << 20;

pub(super) struct Parser<'a, 'r> {
    source: &'a str,
    tokens: Vec<ExpressionToken<'a>>,
    position: usize,
    depth: usize,
    placeholders: &'a mut Placeholders<'r>,
    substituted_names_size: usize,
    /// The first undefined placeholder. It is reported only if the syntax is correct.
    undefined: Option<String>,
    /// The first invalid operand. It is reported only if all placeholders are defined.
    invalid: Option<String>,
}

impl<'a, 'r> Parser<'a, 'r> {
    /// The caller must limit `source` to [`MAX_SIZE`].
    pub fn new(source: &'a str, placeholders: &'a mut Placeholders<'r>) -> Result<Self> {
        let tokens = tokenize(source);
        let invalid_token = tokens.iter().position(|token| token.kind == TokenKind::Invalid);
        let parser = Self {
            source,
            tokens,
            position: invalid_token.unwrap_or(0),
            depth: 0,
            placeholders,
            substituted_names_size: 0,
            undefined: None,
            invalid: None,
        };
        if invalid_token.is_some() { Err(parser.syntax_error()) } else { Ok(parser) }
    }

    pub fn projection(mut self) -> Result<Projection> {
        let paths = self.list(",", Self::path)?;
        self.finish()?;
        check_disjoint(paths.iter())?;
        Ok(Projection::new(paths))
    }

    fn finish(self) -> Result<()> {
        if self.peek(0).is_some() {
            return Err(self.syntax_error());
        }
        self.undefined.or(self.invalid).map_or(Ok(()), |reason| Err(Error::validation(reason)))
    }

    fn reject(&mut self, reason: String) {
        self.invalid.get_or_insert(reason);
    }

    /// Names the current token, and quotes it with its two neighbors.
    fn syntax_error(&self) -> Error {
        let token = self.tokens.get(self.position);
        let first = self.tokens.get(self.position.saturating_sub(1));
        let last = self.tokens.get(self.position + 1).or(self.tokens.last());
        let near = first
            .zip(last)
            .and_then(|(first, last)| self.source.get(first.start..last.start + last.text.len()));
        let token = token.map_or("<EOF>", |token| token.text);
        let near = near.unwrap_or(self.source);
        Error::validation(format!("Syntax error; token: \"{token}\", near: \"{near}\""))
    }

    fn peek(&self, ahead: usize) -> Option<TokenKind> {
        self.tokens.get(self.position + ahead).map(|token| token.kind)
    }

    /// If the current token has this kind, then this consumes it and returns its text.
    fn take(&mut self, kind: TokenKind) -> Option<&'a str> {
        let text = self.tokens.get(self.position).filter(|token| token.kind == kind)?.text;
        self.position += 1;
        Some(text)
    }

    fn skip(&mut self, fixed: &'static str) -> bool {
        self.take(TokenKind::Fixed(fixed)).is_some()
    }

    fn require(&mut self, fixed: &'static str) -> Result<()> {
        if self.skip(fixed) { Ok(()) } else { Err(self.syntax_error()) }
    }

    /// If a function call starts here, then this returns the name of the function. It consumes nothing.
    fn function_name(&self) -> Option<&'a str> {
        let token = self.tokens.get(self.position).filter(|token| token.kind == TokenKind::Word)?;
        (self.peek(1) == Some(TokenKind::Fixed("("))).then_some(token.text)
    }

    /// One or more elements.
    fn list<T>(
        &mut self,
        separator: &'static str,
        element: impl Fn(&mut Self) -> Result<T>,
    ) -> Result<Vec<T>> {
        let mut elements = Vec::new();
        loop {
            elements.push(element(self)?);
            if !self.skip(separator) {
                return Ok(elements);
            }
        }
    }

    /// All recursion goes through this function.
    fn nested<T>(&mut self, parse: fn(&mut Self) -> Result<T>) -> Result<T> {
        if self.depth == MAX_OPERATORS {
            return Err(too_many_operators(MAX_OPERATORS + 1));
        }
        self.depth += 1;
        let result = parse(self);
        self.depth -= 1;
        result
    }

    fn path(&mut self) -> Result<Path> {
        let mut path = Path::new(self.name()?);
        loop {
            if self.skip(".") {
                path.steps.push(PathStep::Name(self.name()?));
            } else if self.skip("[") {
                path.steps.push(PathStep::Index(self.list_index()?));
                self.require("]")?;
            } else {
                break;
            }
        }
        let levels = path.steps.len() + 1;
        if levels > MAX_DEPTH {
            self.reject(format!("The document path has too many nesting levels; nesting levels: {levels}"));
        }
        Ok(path)
    }

    fn list_index(&mut self) -> Result<usize> {
        let digits = self.take(TokenKind::ListIndex).ok_or_else(|| self.syntax_error())?;
        let out_of_range = |_| format!("List index is not within the allowable range; index: [{digits}]");
        digits.parse().map_err(out_of_range).map_err(Error::validation)
    }

    fn name(&mut self) -> Result<String> {
        if let Some(word) = self.take(TokenKind::Word) {
            let reserved = || format!("Attribute name is a reserved keyword; reserved keyword: {word}");
            return if is_reserved(word) { Err(Error::validation(reserved())) } else { Ok(word.to_owned()) };
        }
        let key = self.take(TokenKind::NamePlaceholder).ok_or_else(|| self.syntax_error())?;
        let name = self.placeholders.names.resolve(key).unwrap_or_else(|| {
            self.undefined.get_or_insert(format!(
                "An expression attribute name used in the document path is not defined; attribute name: {key}"
            ));
            ""
        });
        self.substituted_names_size += name.len();
        match self.substituted_names_size > MAX_SUBSTITUTED_NAMES_SIZE {
            true => Err(Error::validation(TOO_LARGE)),
            false => Ok(name.to_owned()),
        }
    }

    /// If the current token is a value placeholder, then this consumes it.
    fn value(&mut self) -> Option<Arc<AttributeValue>> {
        let key = self.take(TokenKind::ValuePlaceholder)?;
        Some(self.placeholders.values.resolve(key).unwrap_or_else(|| {
            self.undefined.get_or_insert(format!(
                "An expression attribute value used in expression is not defined; attribute value: {key}"
            ));
            Arc::new(AttributeValue::Null)
        }))
    }

    fn check_type(&mut self, operator: &str, value: &AttributeValue, allowed: &[&str]) {
        if !allowed.contains(&value.type_name()) {
            self.reject(incorrect_operand(operator, value));
        }
    }
}

pub(super) fn incorrect_operand(operator: &str, value: &AttributeValue) -> String {
    format!(
        "Incorrect operand type for operator or function; operator or function: {operator}, operand type: {}",
        value.type_name()
    )
}

fn invalid_function(name: &str) -> Error {
    Error::validation(format!("Invalid function name; function: {name}"))
}

pub fn too_many_operators(count: usize) -> Error {
    Error::validation(format!("The expression contains too many operators; operator count: {count}"))
}
