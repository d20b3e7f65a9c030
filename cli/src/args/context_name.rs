//! Names of contexts, which are saved connection settings.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// The value of `--context` that selects no context. This name is reserved.
pub const NO_CONTEXT: &str = "none";

const MAX_LENGTH: usize = 64;

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, derive_more::Display, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub struct ContextName(String);

impl ContextName {
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl FromStr for ContextName {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let allowed = |character: char| character.is_ascii_alphanumeric() || ".-_".contains(character);
        match text {
            NO_CONTEXT => Err(format!("{NO_CONTEXT:?} is reserved: it means no context")),
            "" => Err("the name of a context must not be empty".to_owned()),
            _ if text.len() > MAX_LENGTH => {
                Err(format!("the name of a context can have at most {MAX_LENGTH} characters"))
            }
            _ if text.starts_with('-') => Err("the name of a context must not start with '-'".to_owned()),
            _ if !text.chars().all(allowed) => {
                Err(format!("{text:?} is not a valid name: use letters, digits, '.', '_' and '-'"))
            }
            _ => Ok(Self(text.to_owned())),
        }
    }
}

impl TryFrom<String> for ContextName {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

/// The value of `--context`: the name of a context, or `none`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ContextChoice {
    None,
    Named(ContextName),
}

impl FromStr for ContextChoice {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            NO_CONTEXT => Ok(ContextChoice::None),
            _ => text.parse().map(ContextChoice::Named),
        }
    }
}

impl fmt::Display for ContextChoice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ContextChoice::None => f.pad(NO_CONTEXT),
            ContextChoice::Named(name) => name.fmt(f),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn validates_context_names() {
        for good in ["prod", "prod-tokyo", "a.b_c", "7"] {
            assert!(good.parse::<ContextName>().is_ok(), "{good}");
        }
        for bad in ["", "none", "-x", "a b", "a/b", &"x".repeat(65)] {
            assert!(bad.parse::<ContextName>().is_err(), "{bad}");
        }
        assert_eq!("none".parse(), Ok(ContextChoice::None));
    }
}
