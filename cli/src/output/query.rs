//! Selects parts of a JSON document and formats them as lines for shell scripts.
//!
//! A path starts at the top of the document: `/data/leader`. `*` selects all elements of a list. Braces at the end
//! select several values, which are printed in one line, separated by blanks: `/data/members/*/{name,part}`.
//!
//! Null is printed as `-`. A string with control characters is printed as JSON. A missing value prints nothing. A query
//! with braces prints each value as exactly one word, so that scripts can split the line. In such a query, a missing
//! value is printed as `-`. Empty strings, the string `-` and strings with blanks are printed as JSON, with `\u0020`
//! for each blank.

use std::str::FromStr;

use serde_json::Value;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Query {
    steps: Vec<String>,
    /// The paths between the braces. Empty if the query has no braces.
    fields: Vec<String>,
}

impl FromStr for Query {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let path = text.strip_prefix('/').ok_or("a path must start with /, such as /data/leader")?;
        let (path, fields) = match path.split_once('{') {
            None => (path, Vec::new()),
            Some((path, rest)) => {
                let inside = rest.strip_suffix('}').ok_or("braces must be closed, and must be at the end")?;
                (path, inside.split(',').map(|field| field.trim().to_owned()).collect())
            }
        };
        let steps = path.split('/').filter(|step| !step.is_empty()).map(str::to_owned).collect();
        if fields.iter().any(String::is_empty) {
            return Err("there is an empty name between the braces");
        }
        Ok(Self { steps, fields })
    }
}

impl Query {
    /// The selected values, one line each.
    pub fn lines(&self, document: &Value) -> String {
        let found = self.steps.iter().fold(vec![document], |found, step| {
            found.into_iter().flat_map(|value| children(value, step)).collect()
        });
        found.into_iter().map(|value| self.line(value) + "\n").collect()
    }

    /// The whole path of each selected value.
    pub fn paths(&self) -> Vec<Vec<&str>> {
        let steps = || self.steps.iter().map(String::as_str);
        if self.fields.is_empty() {
            return vec![steps().collect()];
        }
        self.fields.iter().map(|field| steps().chain(field.split('/')).collect()).collect()
    }

    fn line(&self, value: &Value) -> String {
        if self.fields.is_empty() {
            return word(value);
        }
        let words = self.fields.iter().map(|field| {
            let found =
                field.split('/').try_fold(value, |value, step| children(value, step).into_iter().next());
            found.map_or_else(|| "-".to_owned(), quoted_word)
        });
        words.collect::<Vec<_>>().join(" ")
    }
}

fn children<'a>(value: &'a Value, step: &str) -> Vec<&'a Value> {
    match (value, step) {
        (Value::Array(items), "*") => items.iter().collect(),
        (Value::Object(fields), "*") => fields.values().collect(),
        (Value::Array(items), step) => {
            step.parse().ok().and_then(|at: usize| items.get(at)).into_iter().collect()
        }
        (Value::Object(fields), step) => fields.get(step).into_iter().collect(),
        _ => Vec::new(),
    }
}

fn word(value: &Value) -> String {
    match value {
        Value::Null => "-".to_owned(),
        Value::String(text) if !text.chars().any(char::is_control) => text.clone(),
        other => other.to_string(),
    }
}

/// A value as one word of a line.
fn quoted_word(value: &Value) -> String {
    let needs_quotes = |text: &str| {
        text.is_empty() || text == "-" || text.starts_with('"') || text.contains(char::is_whitespace)
    };
    match value {
        Value::Null => "-".to_owned(),
        Value::String(text) if !needs_quotes(text) && !text.contains(char::is_control) => text.clone(),
        // In compact JSON, blanks occur only inside strings.
        other => other.to_string().replace(' ', "\\u0020"),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn lines(path: &str) -> String {
        let document = json!({
            "data": {
                "leader": "n2",
                "first_index": null,
                "members": [
                    { "name": "n1", "kek": { "version": "ab" }, "ready": true },
                    { "name": "n2\nn3", "kek": null, "ready": false },
                ],
            },
        });
        path.parse::<Query>().expect("a path").lines(&document)
    }

    #[test]
    fn selects_values_by_path() {
        assert_eq!(lines("/data/leader"), "n2\n");
        assert_eq!(lines("/data/first_index"), "-\n");
        assert_eq!(lines("/data/nothing/there"), "");
        assert_eq!(lines("/data/members/0/name"), "n1\n");
        assert_eq!(lines("/data/members/*/ready"), "true\nfalse\n");
    }

    #[test]
    fn braces_select_several_values() {
        assert_eq!(lines("/data/members/*/{name,kek/version,ready}"), "n1 ab true\n\"n2\\nn3\" - false\n");
    }

    #[test]
    fn prints_each_selected_field_as_one_word() {
        let document = json!([{ "a": "why not", "b": "", "c": "-", "d": ["x y", null], "e": "z" }]);
        let line = "/*/{a,b,c,d,e,f}".parse::<Query>().unwrap().lines(&document);
        assert_eq!(line, "\"why\\u0020not\" \"\" \"-\" [\"x\\u0020y\",null] z -\n");
        let words: Vec<&str> = line.split_whitespace().collect();
        assert_eq!(words.len(), 6);
        assert_eq!(serde_json::from_str::<Value>(words[0]).unwrap(), "why not");
    }

    #[test]
    fn rejects_invalid_paths() {
        for bad in ["", "data", "/data/{a", "/data/{a}/b", "/data/{a,}"] {
            assert!(bad.parse::<Query>().is_err(), "{bad}");
        }
    }
}
