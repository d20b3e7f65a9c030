//! The file that lists the canaries. A canary is a unique byte string to search for.
//!
//! Each line contains one canary: `hex:`, `base64:` or `text:`, followed by its value. Empty lines and lines that begin
//! with `#` are ignored. Error messages never contain a canary. Otherwise a later search could find the canary in a
//! saved error message, and report a false leak.

use std::collections::HashMap;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use super::{MIN_CANARY_BYTES, SEARCHED_BYTES};

/// The maximum size of the file.
pub const MAX_CANARY_FILE_BYTES: u64 = 16 << 20;

/// Canaries with their line numbers.
#[derive(derive_more::Debug)]
#[debug("Canaries({})", _0.len())]
pub struct Canaries(Vec<(usize, Vec<u8>)>);

/// An error in the file, with its line number.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CanaryError {
    #[error("line {line} does not start with hex:, base64: or text:")]
    UnknownPrefix { line: usize },
    #[error("the value in line {line} does not match its prefix")]
    InvalidValue { line: usize },
    #[error(
        "the canary in line {line} has {found} bytes; it needs at least {MIN_CANARY_BYTES}, because shorter \
         ones may occur by chance"
    )]
    TooShort { line: usize, found: usize },
    #[error("the canaries in lines {first} and {second} start with the same {SEARCHED_BYTES} bytes")]
    SameBeginning { first: usize, second: usize },
    #[error("the file contains no canary")]
    Empty,
}

impl Canaries {
    pub fn parse(text: &[u8]) -> Result<Self, CanaryError> {
        let lines = (1..).zip(text.split(|byte| *byte == b'\n'));
        let mut canaries = Vec::new();
        for (line, bytes) in lines {
            let bytes = bytes.trim_suffix(b"\r");
            if !bytes.trim_ascii().is_empty() && !bytes.starts_with(b"#") {
                canaries.push((line, read(line, bytes)?));
            }
        }
        Self::of(canaries)
    }

    fn of(canaries: Vec<(usize, Vec<u8>)>) -> Result<Self, CanaryError> {
        let mut prefixes = HashMap::new();
        for (line, canary) in &canaries {
            if let Some(first) = prefixes.insert(prefix(canary), *line) {
                return Err(CanaryError::SameBeginning { first, second: *line });
            }
        }
        if canaries.is_empty() { Err(CanaryError::Empty) } else { Ok(Self(canaries)) }
    }

    /// Creates canaries that are numbered by position.
    pub fn numbered<C: AsRef<[u8]>>(canaries: &[C]) -> Result<Self, CanaryError> {
        Self::of(canaries.iter().map(|canary| canary.as_ref().to_vec()).enumerate().collect())
    }

    pub fn count(&self) -> usize {
        self.0.len()
    }

    /// The part of each canary that is searched for.
    pub(super) fn prefixes(&self) -> impl Iterator<Item = (usize, &[u8])> {
        self.0.iter().map(|(line, canary)| (*line, prefix(canary)))
    }
}

fn prefix(canary: &[u8]) -> &[u8] {
    canary.get(..SEARCHED_BYTES).unwrap_or(canary)
}

fn read(line: usize, bytes: &[u8]) -> Result<Vec<u8>, CanaryError> {
    let invalid = || CanaryError::InvalidValue { line };
    let canary = if let Some(digits) = bytes.strip_prefix(b"hex:") {
        hex::decode(digits.trim_ascii()).map_err(|_| invalid())?
    } else if let Some(letters) = bytes.strip_prefix(b"base64:") {
        STANDARD.decode(letters.trim_ascii()).map_err(|_| invalid())?
    } else {
        bytes.strip_prefix(b"text:").ok_or(CanaryError::UnknownPrefix { line })?.to_vec()
    };
    match canary.len() {
        found if found < MIN_CANARY_BYTES => Err(CanaryError::TooShort { line, found }),
        _ => Ok(canary),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_documented_example_is_parsed() {
        let page = include_str!("../../../../../docs/internals/formats/canaries.md");
        let (_, rest) = page.split_once("```text\n").unwrap();
        let (file, _) = rest.split_once("```").unwrap();
        let canaries = Canaries::parse(file.as_bytes()).unwrap();
        let read: Vec<_> = canaries.prefixes().collect();
        let random = b"\x9f\x3c\x01\xd2\x44\x5a\x77\xe0\x18\xb6\x2f\x93\xc1\x0d\x58\xaa".as_slice();
        assert_eq!(read, [(2, random), (4, b"\0\x01\x02\x03\x04\x05\x06\x07"), (5, b"planted on 2026-")]);
    }

    #[test]
    fn errors_name_the_line_and_never_contain_a_canary() {
        let error_of = |text: &str| Canaries::parse(text.as_bytes()).unwrap_err();
        assert_eq!(error_of("# nothing\n\n"), CanaryError::Empty);
        assert_eq!(error_of("text:long enough\nsecret"), CanaryError::UnknownPrefix { line: 2 });
        assert_eq!(error_of("hex:9"), CanaryError::InvalidValue { line: 1 });
        assert_eq!(error_of("base64:%%"), CanaryError::InvalidValue { line: 1 });
        assert_eq!(error_of("text:1234567"), CanaryError::TooShort { line: 1, found: 7 });
        assert_eq!(
            error_of("text:the same sixteen, one\n#\ntext:the same sixteen, two"),
            CanaryError::SameBeginning { first: 1, second: 3 }
        );
        assert_eq!(format!("{:?}", Canaries::parse(b"text:a secret").unwrap()), "Canaries(1)");
    }
}
