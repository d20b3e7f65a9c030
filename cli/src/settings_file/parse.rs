//! Parses the file, and finds the line and the column of a key for an error.

use std::fmt;
use std::path::{Path, PathBuf};

use serde::de::{self, DeserializeSeed, Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_yaml::Value;

use super::SettingsFile;
use crate::client::contexts::did_you_mean;
use crate::error::{CliError, Code};

/// The keys, and the positions in lists, that lead to a value.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, derive_more::Display)]
#[display("{}", _0.join(".").escape_debug())]
pub struct KeyPath(Vec<String>);

impl KeyPath {
    pub fn of(section: &str) -> Self {
        Self(vec![section.to_owned()])
    }

    pub fn join(&self, key: impl ToString) -> Self {
        Self([self.0.as_slice(), &[key.to_string()]].concat())
    }
}

#[derive(derive_more::Debug)]
#[debug("SourceText({path:?})")]
pub struct SourceText {
    pub path: PathBuf,
    pub text: String,
}

impl SourceText {
    pub fn parse(&self) -> Result<SettingsFile, CliError> {
        // Only a `Value` refuses duplicate names. A map would keep the last one.
        let file = serde_yaml::from_str(&self.text).and_then(|_: Value| serde_yaml::from_str(&self.text));
        let file = file.map_err(|error| self.syntax_error(&error))?;
        if file == SettingsFile::default() {
            // The step that writes the file may have failed, and a check for drift must not pass then.
            return Err(CliError::new(Code::BadSettingsFile, "it has no section").at(self.path.display()));
        }
        Ok(file)
    }

    /// A path in the file is relative to the file.
    pub fn resolve(&self, path: &Path) -> PathBuf {
        self.path.parent().filter(|dir| *dir != Path::new("")).unwrap_or(Path::new(".")).join(path)
    }

    pub fn error(&self, at: &KeyPath, text: impl Into<String>) -> CliError {
        self.locate(at, CliError::new(Code::BadSettingsFile, text))
    }

    /// Adds the place of a key to an error. For a key that the file lacks, it uses the nearest key above.
    pub fn locate(&self, at: &KeyPath, error: CliError) -> CliError {
        let mut prefixes = (1..=at.0.len()).rev().filter_map(|length| at.0.get(..length));
        let found = prefixes.find_map(|path| {
            FailAt(path).deserialize(serde_yaml::Deserializer::from_str(&self.text)).err()?.location()
        });
        error.at(at).at(self.place(found))
    }

    fn place(&self, location: Option<serde_yaml::Location>) -> String {
        let position = location.map_or_default(|at| format!(":{}:{}", at.line(), at.column()));
        format!("{}{position}", self.path.display())
    }

    fn syntax_error(&self, error: &serde_yaml::Error) -> CliError {
        let message = error.to_string();
        let position = error.location().map(|at| format!(" at line {} column {}", at.line(), at.column()));
        let message = message.replace(&position.unwrap_or_default(), "");
        let text = unknown_name(&message).or_else(|| wrong_type(&message)).unwrap_or(message);
        CliError::new(Code::BadSettingsFile, text).at(self.place(error.location()))
    }
}

/// Suggests the most similar name, or else lists all. It omits an unknown value, which may be a misplaced secret.
fn unknown_name(message: &str) -> Option<String> {
    let (before, after) = message.split_once("unknown ")?;
    let (kind, after) = after.split_once(" `")?;
    let (name, known) = after.rsplit_once("`, expected ")?;
    let known = Vec::from_iter(known.split('`').skip(1).step_by(2));
    let mut advice = did_you_mean(name, known.iter().copied());
    if advice.is_empty() {
        advice = format!("; use one of {}", known.join(", "));
    }
    let what = if kind == "field" { format!("key {name:?}") } else { "value".to_owned() };
    Some(format!("{before}unknown {what}{advice}"))
}

/// Omits the value, for the same reason.
fn wrong_type(message: &str) -> Option<String> {
    let (before, after) = message.split_once("invalid type: ").or(message.split_once("invalid value: "))?;
    let expected = match after.rsplit_once(", expected ")?.1 {
        "u32" => "a whole number from 0 to 4294967295",
        "a boolean" => "true or false",
        "a sequence" => "a list",
        other => other,
    };
    Some(format!("{before}expected {expected}"))
}

/// Reads a document, and fails at the last key of a path. The YAML library gives positions only to errors.
#[derive(Clone, Copy)]
struct FailAt<'a>(&'a [String]);

/// Reads a key, and returns whether it is the wanted one.
struct Key<'a> {
    wanted: &'a str,
    is_last: bool,
}

impl<'de> DeserializeSeed<'de> for FailAt<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, from: D) -> Result<(), D::Error> {
        from.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for FailAt<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a map or a list")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<(), A::Error> {
        let (wanted, rest) = self.0.split_first().ok_or_else(|| de::Error::custom("found"))?;
        while let Some(is_wanted) = map.next_key_seed(Key { wanted, is_last: rest.is_empty() })? {
            if is_wanted {
                map.next_value_seed(FailAt(rest))?;
            } else {
                map.next_value::<IgnoredAny>()?;
            }
        }
        Ok(())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<(), A::Error> {
        let (wanted, rest) = self.0.split_first().ok_or_else(|| de::Error::custom("found"))?;
        for _ in 0..wanted.parse().unwrap_or(0_usize) {
            list.next_element::<IgnoredAny>()?;
        }
        list.next_element_seed(FailAt(rest))?;
        while list.next_element::<IgnoredAny>()?.is_some() {}
        Ok(())
    }
}

impl<'de> DeserializeSeed<'de> for Key<'_> {
    type Value = bool;

    fn deserialize<D: Deserializer<'de>>(self, from: D) -> Result<bool, D::Error> {
        from.deserialize_str(self)
    }
}

impl Visitor<'_> for Key<'_> {
    type Value = bool;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a key")
    }

    fn visit_str<E: de::Error>(self, key: &str) -> Result<bool, E> {
        if key == self.wanted && self.is_last { Err(E::custom("found")) } else { Ok(key == self.wanted) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings_file::TEMPLATE;

    fn source(text: &str) -> SourceText {
        SourceText { path: "f.yaml".into(), text: text.to_owned() }
    }

    #[test]
    fn errors_name_the_place_and_the_nearest_key_but_no_value() {
        for (text, expected) in [
            ("user: {}", "f.yaml:1:1: unknown key \"user\"; did you mean users?"),
            (
                "users:\n  a:\n    grant: []",
                "f.yaml:3:5: users.a: unknown key \"grant\"; did you mean grants?",
            ),
            (
                "users:\n  a:\n    roles: [admn]",
                "f.yaml:3:13: users.a.roles[0]: unknown value; did you mean admin?",
            ),
            ("users:\n  a:\n    token: SECRET", "f.yaml:3:12: users.a.token: expected file:PATH or env:NAME"),
            (
                "users:\n  a:\n    access-key: SECRET",
                "f.yaml:3:17: users.a.access-key: expected true or false",
            ),
            ("users:\n  a: {}\n  a: {}", "f.yaml:2:3: users: duplicate entry with key \"a\""),
            ("quotas:\n  redis/0: 5", "f.yaml:2:12: quotas.redis/0: expected a size"),
            ("journal:\n  keep: [", "f.yaml:3:1: "),
            ("SECRET", "f.yaml:1:1: expected a map of sections"),
            ("# nothing\n", "f.yaml: it has no section"),
        ] {
            let error = source(text).parse().unwrap_err();
            assert!(
                error.message().starts_with(expected) && !error.message().contains("SECRET"),
                "{error:?}"
            );
        }
    }

    #[test]
    fn finds_keys_and_elements() {
        let source = source("users:\n  a.b:\n    grants:\n      - one\n      - two\n");
        let user = KeyPath::of("users").join("a.b");
        for (path, expected) in [
            (user.join("grants").join(1), "f.yaml:5:9: users.a.b.grants.1: bad"),
            (user.join("token"), "f.yaml:2:3: users.a.b.token: bad"),
            (KeyPath::of("journal"), "f.yaml: journal: bad"),
        ] {
            assert_eq!(source.error(&path, "bad").message(), expected);
        }
    }

    #[test]
    fn the_template_is_valid_with_and_without_its_examples() {
        assert_eq!(source(TEMPLATE).parse().unwrap().users, Some([].into()));
        let (_, sections) = TEMPLATE.split_once("\n\n").unwrap();
        let examples = sections
            .replace("\n#  ", "\n  ")
            .replace("\n#backups", "\nbackups")
            .replace("\n#place", "\nplace");
        let file = source(&examples).parse().unwrap();
        assert!(
            file.users.as_ref().unwrap().len() == 2 && file.backups.is_some() && file.placement.is_some()
        );
        assert_eq!(source(&serde_yaml::to_string(&file).unwrap()).parse().unwrap(), file);
    }
}
