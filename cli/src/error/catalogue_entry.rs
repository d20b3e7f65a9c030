//! Defines an entry of the error [`catalogue`](super::catalogue), and how error codes are printed and parsed.

use std::fmt;

use serde::{Serialize, Serializer};

use super::{Code, ExitStatus};

#[derive(Clone, Copy, Debug)]
pub struct CatalogueEntry {
    pub number: u16,
    pub name: &'static str,
    pub exit: ExitStatus,
    /// A short summary of the error.
    pub title: &'static str,
    /// What the error means for the data, such as `nothing was changed`.
    pub state: &'static str,
    /// The suggested next step. `{cli}` is replaced with the program name and its connection options.
    pub hint: &'static str,
    /// The full explanation, for `explain`.
    pub story: &'static str,
}

impl Code {
    pub fn exit(self) -> ExitStatus {
        self.entry().exit
    }

    /// Finds a code from user input, such as `EK-1003`, `ek1003`, `1003` or `NoQuorum`.
    pub fn find(text: &str) -> Option<Code> {
        let upper = text.trim().to_ascii_uppercase();
        let digits = upper.trim_prefix("EK");
        let number: Option<u16> = digits.trim_prefix('-').parse().ok();
        let matches =
            |entry: &CatalogueEntry| entry.name.eq_ignore_ascii_case(&upper) || number == Some(entry.number);
        Self::ALL.iter().copied().find(|code| matches(code.entry()))
    }
}

impl fmt::Display for Code {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&format!("EK-{:04}", self.entry().number))
    }
}

impl Serialize for Code {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn codes_are_sorted_and_unique_in_number_and_name() {
        assert!(Code::ALL.is_sorted_by(|one, next| one.entry().number < next.entry().number));
        for code in Code::ALL {
            assert_eq!(Code::find(code.entry().name), Some(*code));
        }
    }

    #[test]
    fn all_entries_have_texts() {
        for code in Code::ALL {
            let entry = code.entry();
            for text in [entry.title, entry.state, entry.hint, entry.story] {
                // A hint can be a command with a comment: `COMMAND   # COMMENT`.
                let text = text.replace("   # ", " ");
                assert!(!text.trim().is_empty() && !text.contains("  "), "{code}: {text:?}");
            }
            assert!(entry.story.ends_with('.'), "{code}");
            assert!(entry.title.len() <= 80, "{code}");
        }
    }

    #[test]
    fn finds_codes_by_number_or_name() {
        for text in ["EK-1003", "ek-1003", "EK1003", "1003", " noquorum "] {
            assert_eq!(Code::find(text), Some(Code::NoQuorum), "{text}");
        }
        for text in ["", "EK-", "EK-9999", "EK--1003", "quorum"] {
            assert_eq!(Code::find(text), None, "{text}");
        }
    }
}
