//! Reads the tokens, paths and literals of a statement.

use serde_json::json;

use crate::Json;
use crate::error::{Error, Result};
use crate::expression::{MAX_OPERATORS, Path, PathStep, too_many_operators};
use crate::value::{AttributeValue, Item, item_from_json};

/// Limits the recursion of the parser, and the depth of the trees.
const MAX_NESTING: usize = 64;
/// To use one of these words as a name, a statement must put it in double quotes.
const KEYWORDS: &[&str] = &["AND", "FROM", "MISSING", "NOT", "OR", "REMOVE", "SELECT", "SET", "WHERE"];

pub struct Scanner<'a> {
    /// Starts at the next token.
    rest: &'a str,
    parameters: std::slice::Iter<'a, &'a Json>,
    nesting: usize,
    operators: usize,
}

impl<'a> Scanner<'a> {
    pub fn new(text: &'a str, parameters: &'a [&'a Json]) -> Self {
        Self { rest: skip_blanks(text), parameters: parameters.iter(), nesting: 0, operators: 0 }
    }

    pub fn finish(mut self) -> Result<()> {
        self.skip(";");
        if !self.rest.is_empty() {
            return Err(malformed("Unexpected token after expression"));
        }
        self.parameters.next().map_or(Ok(()), |_| Err(wrong_parameter_count()))
    }

    /// Consumes a symbol, or a keyword in any case, if it is the next token.
    pub fn skip(&mut self, token: &str) -> bool {
        let found = self.rest.split_at_checked(token.len()).filter(|(start, rest)| {
            start.eq_ignore_ascii_case(token) && !(token.starts_with(is_word) && rest.starts_with(is_word))
        });
        found.map(|(_, rest)| self.rest = skip_blanks(rest)).is_some()
    }

    /// Consumes the name of a function and the opening parenthesis. Without a parenthesis, it consumes nothing.
    pub fn skip_call(&mut self, name: &str) -> bool {
        let start = self.rest;
        let is_call = self.skip(name) && self.skip("(");
        if !is_call {
            self.rest = start;
        }
        is_call
    }

    pub fn require(&mut self, token: &str) -> Result<&mut Self> {
        if self.skip(token) { Ok(self) } else { Err(malformed(&format!("Expected {token}"))) }
    }

    /// Reads one or more elements.
    pub fn separated<T>(&mut self, separator: &str, read: impl Fn(&mut Self) -> Result<T>) -> Result<Vec<T>> {
        let mut elements = vec![read(self)?];
        while self.skip(separator) {
            elements.push(read(self)?);
        }
        Ok(elements)
    }

    /// Every recursive rule of the grammar must go through this function.
    pub fn nested<T>(&mut self, read: impl FnOnce(&mut Self) -> Result<T>) -> Result<T> {
        if self.nesting == MAX_NESTING {
            return Err(Error::validation("Nesting Levels have exceeded supported limits"));
        }
        self.nesting += 1;
        read(self).inspect(|_| self.nesting -= 1)
    }

    /// Limits the time that a statement needs for one item.
    pub fn count_operator(&mut self) -> Result<&mut Self> {
        self.operators += 1;
        if self.operators > MAX_OPERATORS { Err(too_many_operators(self.operators)) } else { Ok(self) }
    }

    pub fn table_name(&mut self) -> Result<String> {
        self.name_of(|character| is_word(character) || character == '-')
    }

    pub fn name(&mut self) -> Result<String> {
        self.name_of(is_word)
    }

    pub fn path(&mut self) -> Result<Path> {
        let mut path = Path::new(self.name()?);
        loop {
            if self.skip(".") {
                path.steps.push(PathStep::Name(self.name()?));
            } else if self.skip("[") {
                let step = match self.quoted('\'')? {
                    Some(name) => Some(name).filter(|name| !name.is_empty()).map(PathStep::Name),
                    None => self.take_while(is_word).parse().ok().map(PathStep::Index),
                };
                path.steps.push(step.ok_or_else(|| malformed("Invalid path component"))?);
                self.require("]")?;
            } else {
                return Ok(path);
            }
        }
    }

    /// Reads a literal or a parameter, if one is next.
    pub fn value(&mut self) -> Result<Option<AttributeValue>> {
        self.literal()?.as_ref().map(AttributeValue::from_json).transpose()
    }

    pub fn item(&mut self) -> Result<Item> {
        item_from_json(self.element()?.get("M").ok_or_else(|| malformed("Expected a map"))?)
    }

    /// Returns the JSON form, so that literals pass the same checks as all other values.
    fn literal(&mut self) -> Result<Option<Json>> {
        Ok(Some(if let Some(text) = self.quoted('\'')? {
            json!({"S": text})
        } else if let Some(number) = self.number() {
            json!({"N": number})
        } else if self.skip("?") {
            Json::clone(self.parameters.next().ok_or_else(wrong_parameter_count)?)
        } else if let Some(word) = ["TRUE", "FALSE"].into_iter().find(|word| self.skip(word)) {
            json!({"BOOL": word == "TRUE"})
        } else if self.skip("NULL") {
            json!({"NULL": true})
        } else if self.skip("[") {
            Json::from_iter([("L", self.elements("]", Self::element)?)])
        } else if self.skip("{") {
            Json::from_iter([("M", Json::from_iter(self.elements("}", Self::entry)?))])
        } else if self.skip("<<") {
            set(&self.elements(">>", Self::element)?)?
        } else {
            return Ok(None);
        }))
    }

    fn elements<T>(&mut self, end: &str, read: fn(&mut Self) -> Result<T>) -> Result<Vec<T>> {
        if self.skip(end) {
            return Ok(Vec::new());
        }
        let elements = self.nested(|scanner| scanner.separated(",", read))?;
        self.require(end).map(|_| elements)
    }

    fn element(&mut self) -> Result<Json> {
        self.literal()?.ok_or_else(|| malformed("Expected a value"))
    }

    fn entry(&mut self) -> Result<(String, Json)> {
        let name = self.quoted('\'')?.ok_or_else(|| malformed("Expected a name in single quotes"))?;
        Ok((name, self.require(":")?.element()?))
    }

    /// Only finds the end of the number. `Number::parse` checks the syntax later.
    fn number(&mut self) -> Option<&'a str> {
        if !self.rest.trim_start_matches(['+', '-', '.']).starts_with(|first: char| first.is_ascii_digit()) {
            return None;
        }
        let mut allows_sign = true;
        Some(self.take_while(|character| {
            let is_sign = allows_sign && matches!(character, '+' | '-');
            allows_sign = matches!(character, 'e' | 'E');
            is_sign || allows_sign || character == '.' || character.is_ascii_digit()
        }))
    }

    fn name_of(&mut self, is_allowed: fn(char) -> bool) -> Result<String> {
        let is_keyword = |word: &str| KEYWORDS.iter().any(|keyword| word.eq_ignore_ascii_case(keyword));
        match self.quoted('"')? {
            Some(name) if name.is_empty() => {
                Err(Error::validation("Path component cannot be an empty string"))
            }
            Some(name) => Ok(name),
            None => match self.take_while(is_allowed) {
                "" => Err(malformed("Unexpected term")),
                word if is_keyword(word) => Err(malformed("Unexpected keyword")),
                word => Ok(word.to_owned()),
            },
        }
    }

    /// Inside the quotes, two quotes stand for one.
    fn quoted(&mut self, quote: char) -> Result<Option<String>> {
        let mut parts = Vec::new();
        while let Some(inside) = self.rest.strip_prefix(quote) {
            let (part, rest) = inside.split_once(quote).ok_or_else(|| malformed("Missing closing quote"))?;
            parts.push(part);
            self.rest = rest;
        }
        self.rest = skip_blanks(self.rest);
        Ok((!parts.is_empty()).then(|| parts.join(&quote.to_string())))
    }

    fn take_while(&mut self, accept: impl FnMut(char) -> bool) -> &'a str {
        let rest = self.rest.trim_start_matches(accept);
        let token = self.rest.strip_suffix(rest).unwrap_or_default();
        self.rest = skip_blanks(rest);
        token
    }
}

/// Skips white space and comments.
pub fn skip_blanks(mut text: &str) -> &str {
    loop {
        text = text.trim_start();
        if let Some(comment) = text.strip_prefix("--") {
            text = comment.split_once('\n').unwrap_or_default().1;
        } else if let Some((_, rest)) = text.strip_prefix("/*").and_then(|comment| comment.split_once("*/")) {
            text = rest;
        } else {
            return text;
        }
    }
}

fn is_word(character: char) -> bool {
    character.is_ascii_alphanumeric() || matches!(character, '_' | '$')
}

fn set(members: &[Json]) -> Result<Json> {
    let of_type = |(member_type, set_type): (&str, &str)| {
        let texts = members.iter().map(|member| member.get(member_type)?.as_str());
        Some(json!({set_type: texts.collect::<Option<Vec<_>>>()?}))
    };
    [("S", "SS"), ("N", "NS"), ("B", "BS")].into_iter().find_map(of_type).ok_or_else(|| {
        Error::validation(
            "Unsupported data type in Bag. DynamoDB only supports either numbers or strings in bags",
        )
    })
}

pub fn malformed(reason: &str) -> Error {
    Error::validation(format!("Statement wasn't well formed, can't be processed: {reason}"))
}

fn wrong_parameter_count() -> Error {
    Error::validation("Number of parameters in request and statement don't match.")
}
