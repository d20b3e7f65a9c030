//! `ExpressionAttributeNames` and `ExpressionAttributeValues`.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::ExpressionUse;
use crate::Json;
use crate::error::{Error, Exception, Result};
use crate::json_types;
use crate::value::AttributeValue;

pub(super) const NAMES: &str = "ExpressionAttributeNames";
pub(super) const VALUES: &str = "ExpressionAttributeValues";
const MAX_KEY_LENGTH: usize = 255;

pub(super) struct Placeholders<'a> {
    pub names: Substitutions<'a, &'a str>,
    pub values: Substitutions<'a, Arc<AttributeValue>>,
}

/// One of the two parameters.
pub(super) struct Substitutions<'a, T> {
    parameter: &'static str,
    entries: BTreeMap<&'a str, Substitution<T>>,
}

struct Substitution<T> {
    replacement: T,
    is_used: bool,
}

impl<'a> Placeholders<'a> {
    pub fn read(names: Option<&'a Json>, values: Option<&'a Json>, usage: ExpressionUse) -> Result<Self> {
        let name = |key: &str, json: &'a Json| match json_types::string(json)? {
            "" => Err(usage.envelope(invalid_value(NAMES, "Empty attribute name", key))),
            name => Ok(name),
        };
        let value = |key: &str, json: &'a Json| {
            AttributeValue::from_json(json).map(Arc::new).map_err(|error| reword(error, key, usage))
        };
        let value_class = json_types::class("AttributeValue");
        Ok(Self {
            names: Substitutions::read(NAMES, '#', names, "java.lang.String", usage, name)?,
            values: Substitutions::read(VALUES, ':', values, &value_class, usage, value)?,
        })
    }

    pub fn check_all_used(&self) -> Result<()> {
        self.names.check_all_used().and_then(|()| self.values.check_all_used())
    }
}

impl<'a, T: Clone> Substitutions<'a, T> {
    fn read(
        parameter: &'static str,
        sigil: char,
        json: Option<&'a Json>,
        class: &str,
        usage: ExpressionUse,
        read: impl Fn(&str, &'a Json) -> Result<T>,
    ) -> Result<Self> {
        let map = json.map(|json| json_types::map(json, class)).transpose()?;
        let invalid = |problem: &str| Error::validation(format!("{parameter} {problem}"));
        if map.is_some_and(|map| map.is_empty()) {
            return Err(usage.envelope(invalid("must not be empty")));
        }
        let mut entries = BTreeMap::new();
        for (key, json) in map.into_iter().flatten() {
            let syntax_error = || invalid(&format!("contains invalid key: Syntax error; key: \"{key}\""));
            let word = key.strip_prefix(sigil).ok_or_else(syntax_error)?;
            if word.is_empty() || !word.chars().all(is_word_character) {
                return Err(usage.envelope(syntax_error()));
            }
            if key.len() > MAX_KEY_LENGTH {
                let problem =
                    "contains invalid key: The expression attribute map contains a key that is too long;";
                return Err(usage.envelope(invalid(&format!("{problem} size of key: {}", key.len()))));
            }
            entries.insert(key.as_str(), Substitution { replacement: read(key, json)?, is_used: false });
        }
        Ok(Self { parameter, entries })
    }

    /// Marks the placeholder as used.
    pub fn resolve(&mut self, key: &str) -> Option<T> {
        let entry = self.entries.get_mut(key)?;
        entry.is_used = true;
        Some(entry.replacement.clone())
    }

    fn check_all_used(&self) -> Result<()> {
        let unused: Vec<_> =
            self.entries.iter().filter(|(_, entry)| !entry.is_used).map(|(key, _)| *key).collect();
        if unused.is_empty() {
            return Ok(());
        }
        let parameter = self.parameter;
        let keys = unused.join(", ");
        Err(Error::validation(format!(
            "Value provided in {parameter} unused in expressions: keys: {{{keys}}}"
        )))
    }
}

pub(super) fn is_word_character(character: char) -> bool {
    character.is_ascii_alphanumeric() || character == '_'
}

/// Whether AWS names the placeholder of an invalid value depends on the operation and on the problem.
fn reword(error: Error, key: &str, usage: ExpressionUse) -> Error {
    let named = invalid_value(VALUES, &error.message, key);
    match usage {
        _ if error.exception != Exception::Validation => error,
        _ if error.message.starts_with("Supplied AttributeValue") => named,
        ExpressionUse::TransactWrite | ExpressionUse::TransactUpdate => named,
        _ if usage != ExpressionUse::Update && error.message.ends_with("be empty") => usage.envelope(named),
        _ => usage.envelope(error),
    }
}

fn invalid_value(parameter: &str, problem: &str, key: &str) -> Error {
    Error::validation(format!("{parameter} contains invalid value: {problem} for key {key}"))
}
