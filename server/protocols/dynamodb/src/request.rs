//! Reads the members of a request, and reports invalid members with the messages of AWS.
//!
//! Reading never fails. [`RequestReader`] collects the problems, because AWS reports several of them in one error.
//! Read all members, and call [`RequestReader::finish`] before you use any of them:
//!
//! ```text
//! let request = Request::new(body);
//! let table = request.string("TableName").table_name().required();
//! let limit = request.integer("Limit").range(1..=100).optional();
//! let tags = request.structures("Tags", "Tag").length(1..).required();
//! let keys: Vec<&str> = tags.iter().map(|tag| tag.string("Key").required()).collect();
//! request.finish()?;
//! ```

use std::cell::RefCell;
use std::fmt::Display;
use std::ops::{Bound, RangeBounds};
use std::rc::Rc;

use serde_json::Value as Json;

use crate::error::{Error, Exception, Result};
use crate::json_types::{self, JsonPosition};
use crate::value::{AttributeValue, Item, item_from_json};

/// AWS reports at most this many violated constraints.
const MAX_VIOLATIONS: usize = 10;
/// Bounds the memory for the paths of structures.
const MAX_STRUCTURES: usize = 100_000;
const NAME_PATTERN: &str = "[a-zA-Z0-9_.-]+";

/// A request, or a structure inside a request. All parts of a request share one list of problems.
///
/// An argument `shape` is the name of a structure in the API reference of AWS. Error messages contain it.
#[derive(Clone, derive_more::Debug)]
#[debug("RequestReader({path})")]
pub struct RequestReader<'a> {
    json: &'a Json,
    /// Empty, or the path of this structure with a final dot, such as `keySchema.1.member.`.
    path: String,
    problems: Rc<RefCell<Problems>>,
}

/// [`RequestReader::finish`] reports only one kind of problem. An earlier field has priority.
#[derive(Default)]
struct Problems {
    wrong_type: Option<Error>,
    violations: Vec<String>,
    invalid_value: Option<Error>,
    structures_read: usize,
}

impl<'a> RequestReader<'a> {
    pub fn new(json: &'a Json) -> Self {
        Self { json, path: String::new(), problems: Rc::default() }
    }

    pub fn json(&self) -> &'a Json {
        self.json
    }

    /// The unchecked member. As in AWS, `null` counts as absent.
    pub fn get(&self, name: &str) -> Option<&'a Json> {
        self.json.get(name).filter(|json| !json.is_null())
    }

    pub fn has(&self, name: &str) -> bool {
        self.get(name).is_some()
    }

    pub fn string(&self, name: &'a str) -> Member<'a, &'a str> {
        self.member(name, json_types::string)
    }

    pub fn boolean(&self, name: &'a str) -> Member<'a, bool> {
        self.member(name, json_types::boolean)
    }

    pub fn integer(&self, name: &'a str) -> Member<'a, i64> {
        self.member(name, |json| json_types::integer(json, "Integer"))
    }

    pub fn long(&self, name: &'a str) -> Member<'a, i64> {
        self.member(name, |json| json_types::integer(json, "Long"))
    }

    pub fn strings(&self, name: &'a str) -> Member<'a, Vec<&'a str>> {
        self.list(name, |_, json| json_types::string(json))
    }

    pub fn string_map(&self, name: &'a str) -> Member<'a, Vec<(&'a str, &'a str)>> {
        self.map(name, "java.lang.String", |_, json| json_types::string(json))
    }

    pub fn value(&self, name: &'a str) -> Member<'a, AttributeValue> {
        self.member(name, |json| {
            json_types::structure(json, "AttributeValue", JsonPosition::Member)?;
            AttributeValue::from_json(json)
        })
    }

    pub fn values(&self, name: &'a str) -> Member<'a, Vec<AttributeValue>> {
        self.list(name, |_, json| AttributeValue::from_json(json))
    }

    /// An item or a key.
    pub fn item(&self, name: &'a str) -> Member<'a, Item> {
        self.member(name, item_from_json)
    }

    pub fn items(&self, name: &'a str) -> Member<'a, Vec<Item>> {
        self.list(name, |_, json| item_from_json(json))
    }

    pub fn structure(&self, name: &'a str, shape: &str) -> Member<'a, Self> {
        self.member(name, |json| self.child(json, shape, JsonPosition::Member, &self.path_of(name)))
    }

    pub fn structures(&self, name: &'a str, shape: &str) -> Member<'a, Vec<Self>> {
        self.list(name, |number, json| self.element(json, shape, name, number))
    }

    /// A map from names to structures, sorted by name.
    pub fn structure_map(&self, name: &'a str, shape: &str) -> Member<'a, Vec<(&'a str, Self)>> {
        self.map(name, &json_types::class(shape), |key, json| self.element(json, shape, name, key))
    }

    /// A map from names to lists of structures, sorted by name.
    pub fn structures_map(&self, name: &'a str, shape: &str) -> Member<'a, Vec<(&'a str, Vec<Self>)>> {
        self.map(name, &format!("java.util.List<{}>", json_types::class(shape)), |key, json| {
            // Each element stores its path, so a long key must be cut off.
            let element = |(n, json)| self.element(json, shape, name, format!("{key:.255}.member.{n}"));
            (1_usize..).zip(json_types::list(json)?).map(element).collect()
        })
    }

    /// Adds a complete sentence to the list in "N validation errors detected".
    pub fn violation(&self, message: impl Display) {
        let violations = &mut self.problems.borrow_mut().violations;
        if violations.len() < MAX_VIOLATIONS {
            violations.push(message.to_string());
        }
    }

    /// If the request already has a problem, `read` reads further members. Only their wrong JSON types are recorded.
    pub fn prefer_wrong_types(&self, read: impl FnOnce(&Self)) {
        let mut problems = self.problems.borrow_mut();
        if problems.wrong_type.is_none()
            && (!problems.violations.is_empty() || problems.invalid_value.is_some())
        {
            let separate = Self::new(self.json);
            read(&separate);
            problems.wrong_type = separate.problems.take().wrong_type;
        }
    }

    /// Reports and clears the problems that were found so far in any part of the request.
    pub fn finish(&self) -> Result<()> {
        self.finish_with(|error| error)
    }

    /// Like [`Self::finish`], but `reword` can change the error about an invalid attribute value.
    pub fn finish_with(&self, reword: impl FnOnce(Error) -> Error) -> Result<()> {
        let Problems { wrong_type, violations, invalid_value, .. } = self.problems.take();
        let violated = (!violations.is_empty()).then(|| violations_error(&violations));
        wrong_type.or(violated).or(invalid_value.map(reword)).map_or(Ok(()), Err)
    }

    fn member<T>(&self, name: &'a str, read: impl FnOnce(&'a Json) -> Result<T>) -> Member<'a, T> {
        let value = self.get(name).and_then(|json| read(json).map_err(|error| self.record(error)).ok());
        Member { parent: self.clone(), name, value }
    }

    fn list<T>(&self, name: &'a str, read: impl Fn(usize, &'a Json) -> Result<T>) -> Member<'a, Vec<T>> {
        self.member(name, |json| (1..).zip(json_types::list(json)?).map(|(n, json)| read(n, json)).collect())
    }

    fn map<T>(
        &self,
        name: &'a str,
        class: &str,
        read: impl Fn(&str, &'a Json) -> Result<T>,
    ) -> Member<'a, Vec<(&'a str, T)>> {
        let entry = |(key, json): (&'a String, &'a Json)| Ok((key.as_str(), read(key, json)?));
        self.member(name, |json| json_types::map(json, class)?.iter().map(entry).collect())
    }

    fn element(&self, json: &'a Json, shape: &str, name: &str, key: impl Display) -> Result<Self> {
        self.child(json, shape, JsonPosition::Element, &format!("{}.{key}.member", self.path_of(name)))
    }

    fn child(&self, json: &'a Json, shape: &str, position: JsonPosition, path: &str) -> Result<Self> {
        json_types::structure(json, shape, position)?;
        let count = &mut self.problems.borrow_mut().structures_read;
        *count += 1;
        if *count > MAX_STRUCTURES {
            return Err(Error::validation("The request has too many members"));
        }
        Ok(Self { json, path: format!("{path}."), problems: Rc::clone(&self.problems) })
    }

    fn path_of(&self, name: &str) -> String {
        let (first, rest) = name.split_at_checked(1).unwrap_or_default();
        format!("{}{}{rest}", self.path, first.to_ascii_lowercase())
    }

    fn record(&self, error: Error) {
        let mut problems = self.problems.borrow_mut();
        match error.exception {
            Exception::Serialization => problems.wrong_type.get_or_insert(error),
            _ => problems.invalid_value.get_or_insert(error),
        };
    }
}

/// A member of a request. Constraints apply only if the member is present.
#[must_use]
#[derive(derive_more::Debug)]
#[debug("Member({name})")]
pub struct Member<'a, T> {
    parent: RequestReader<'a>,
    name: &'a str,
    value: Option<T>,
}

impl<T> Member<'_, T> {
    pub fn optional(self) -> Option<T> {
        self.value
    }

    /// If the member is absent or invalid, this returns a placeholder, and [`RequestReader::finish`] fails.
    pub fn required(self) -> T
    where
        T: Default,
    {
        self.not_null().value.unwrap_or_default()
    }

    pub fn not_null(self) -> Self {
        if !self.parent.has(self.name) {
            self.violate("Member must not be null");
        }
        self
    }

    /// Checks any constraint. `constraint` is the text after "failed to satisfy constraint: ".
    pub fn check(self, holds: impl FnOnce(&T) -> bool, constraint: impl Display) -> Self {
        if self.value.as_ref().is_some_and(|value| !holds(value)) {
            self.violate(constraint);
        }
        self
    }

    /// Limits the number of characters, elements or entries. Both bounds must be inclusive or open.
    pub fn length(self, range: impl RangeBounds<usize>) -> Self {
        let length = self.parent.get(self.name).and_then(|json| match json {
            Json::String(text) => Some(text.chars().count()),
            Json::Array(list) => Some(list.len()),
            json => json.as_object().map(|map| map.len()),
        });
        self.within("length", length, range)
    }

    fn within<N: Ord + Display>(self, what: &str, actual: Option<N>, range: impl RangeBounds<N>) -> Self {
        match (actual, range.start_bound(), range.end_bound()) {
            (Some(actual), Bound::Included(min), _) if actual < *min => {
                self.violate(format_args!("Member must have {what} greater than or equal to {min}"));
            }
            (Some(actual), _, Bound::Included(max)) if actual > *max => {
                self.violate(format_args!("Member must have {what} less than or equal to {max}"));
            }
            _ => {}
        }
        self
    }

    fn violate(&self, constraint: impl Display) {
        let path = self.parent.path_of(self.name);
        let value = self.parent.get(self.name).map_or("null".into(), |json| format!("'{}'", echo(json)));
        self.parent
            .violation(format_args!("Value {value} at '{path}' failed to satisfy constraint: {constraint}"));
    }
}

impl Member<'_, i64> {
    /// Both bounds must be inclusive or open.
    pub fn range(self, range: impl RangeBounds<i64>) -> Self {
        let value = self.value;
        self.within("value", value, range)
    }
}

impl Member<'_, &str> {
    /// The error lists `allowed` in the given order.
    pub fn one_of(self, allowed: &[&str]) -> Self {
        if self.value.is_some_and(|value| !allowed.contains(&value)) {
            self.violate(format_args!("Member must satisfy enum value set: [{}]", allowed.join(", ")));
        }
        self
    }

    /// `pattern` is the regular expression that the error shows. `matches` implements it.
    pub fn pattern(self, pattern: &str, matches: impl FnOnce(&str) -> bool) -> Self {
        self.check(
            |text| matches(text),
            format_args!("Member must satisfy regular expression pattern: {pattern}"),
        )
    }

    /// The name of an index or of a new table.
    pub fn name(self) -> Self {
        self.pattern(NAME_PATTERN, has_name_characters).length(3..=255)
    }

    /// The name or the ARN of a table.
    pub fn table_name(self) -> Self {
        match self.value {
            Some(text) if text.is_empty() || text.starts_with("arn:") => self.length(1..=1024),
            _ => self.name(),
        }
    }

    /// Like [`Self::table_name`], but in the order and with the limits that transactions report.
    pub fn table_name_in_transaction(self) -> Self {
        match self.value {
            Some(text) if text.starts_with("arn:") => self.table_name(),
            _ => self.length(3..=255).pattern(NAME_PATTERN, has_name_characters),
        }
    }
}

/// Whether [`Member::table_name`] accepts `text`.
pub fn is_table_name(text: &str) -> bool {
    match text.starts_with("arn:") {
        true => text.len() <= 1024,
        false => has_name_characters(text) && (3..=255).contains(&text.len()),
    }
}

fn has_name_characters(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_.-".contains(&byte))
}

/// Puts "1 validation error detected: " before a validation error. AWS does this for many errors of PutItem,
/// UpdateItem and DeleteItem.
pub fn enveloped(error: Error) -> Error {
    match error.exception {
        Exception::Validation if !error.message.starts_with("Supplied AttributeValue") => {
            violations_error(&[error.message])
        }
        _ => error,
    }
}

fn violations_error(violations: &[String]) -> Error {
    let count = violations.len();
    let list = violations.join("; ");
    let errors = if count == 1 { "error" } else { "errors" };
    Error::validation(format!("{count} validation {errors} detected: {list}"))
}

/// Formats a value like a Java collection. The JSON parser has limited the depth.
fn echo(json: &Json) -> String {
    match json {
        Json::String(text) => text.clone(),
        Json::Array(list) => format!("[{}]", list.iter().map(echo).collect::<Vec<_>>().join(", ")),
        Json::Object(map) => {
            let entries: Vec<_> = map.iter().map(|(key, json)| format!("{key}={}", echo(json))).collect();
            format!("{{{}}}", entries.join(", "))
        }
        scalar => scalar.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn problems(body: &Json) -> String {
        let request = RequestReader::new(body);
        request.string("TableName").table_name().required();
        request.item("Key").optional();
        request.integer("Limit").range(1..).optional();
        for tag in request.structures("Tags", "Tag").optional().unwrap_or_default() {
            tag.string("Key").one_of(&["a", "b"]).required();
        }
        request.finish().err().map_or_default(|error| error.message.to_string())
    }

    #[test]
    fn wrong_types_come_before_constraints_and_constraints_before_values() {
        let mut body =
            json!({"TableName": 1, "Limit": 0, "Tags": [{"Key": "a"}, {}], "Key": {"k": {"N": "x"}}});
        assert_eq!(problems(&body), "NUMBER_VALUE cannot be converted to String");
        body["TableName"] = json!("table");
        assert_eq!(
            problems(&body),
            "2 validation errors detected: Value '0' at 'limit' failed to satisfy constraint: Member must have \
             value greater than or equal to 1; Value null at 'tags.2.member.key' failed to satisfy constraint: \
             Member must not be null"
        );
        (body["Limit"], body["Tags"]) = (Json::Null, Json::Null);
        assert_eq!(problems(&body), "The parameter cannot be converted to a numeric value: x");
        body["Key"] = json!({});
        assert_eq!(problems(&body), "");
    }
}
