//! Parses the script of a transaction.
//!
//! ```text
//! get KEY
//! check KEY (absent | exists | TIMESTAMP)
//! put KEY VALUE [ttl=TIME]
//! delete KEY
//! ```
//!
//! A key or value in double quotes may contain blanks and the escapes `\xNN`, `\n`, `\t`, `\\` and `\"`. An unquoted
//! key or value is parsed in the notation that `--keys` or `--values` selects.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::time::Duration;

use elastickv_proto::v1;
use elastickv_proto::v1::condition::Expected;

use crate::data::kv::args::NotationArgs;
use crate::error::{CliError, Code};
use crate::output::notation::Notation;

#[derive(Clone, PartialEq)]
pub struct ScriptStep {
    /// The line number, starting at 1.
    pub line: usize,
    pub key: Vec<u8>,
    pub act: ScriptAction,
}

#[derive(Clone, PartialEq)]
pub enum ScriptAction {
    Get,
    Check(Expected),
    Put { value: Vec<u8>, ttl: Option<Duration> },
    Delete,
}

struct Word {
    bytes: Vec<u8>,
    quoted: bool,
}

/// Parses a script. An error names the line number but never quotes the line, because the line may be secret.
pub fn read(script: &[u8], notation: &NotationArgs) -> Result<Vec<ScriptStep>, CliError> {
    let mut steps = Vec::new();
    for (at, line) in script.split(|byte| *byte == b'\n').enumerate() {
        let line = line.trim_suffix(b"\r").trim_ascii();
        if line.is_empty() || line.starts_with(b"#") {
            continue;
        }
        let step = step(at + 1, line, notation)
            .map_err(|why| CliError::new(Code::BadScript, format!("line {}: {why}", at + 1)))?;
        steps.push(step);
    }
    match steps.is_empty() {
        true => Err(CliError::new(Code::BadScript, "the script is empty")),
        false => Ok(steps),
    }
}

fn step(line: usize, text: &[u8], notation: &NotationArgs) -> Result<ScriptStep, String> {
    let words = words(text)?;
    let mut words = words.iter();
    let verb = words.next().filter(|word| !word.quoted).map_or_default(|word| word.bytes.as_slice());
    if !matches!(verb, b"get" | b"check" | b"put" | b"delete") {
        return Err("it must start with get, check, put or delete".to_owned());
    }
    let key = words.next().ok_or("the key is missing")?.read(notation.keys, "key")?;
    let act = match verb {
        b"get" => ScriptAction::Get,
        b"delete" => ScriptAction::Delete,
        b"check" => ScriptAction::Check(expected(words.next().ok_or("the condition is missing")?)?),
        _ => {
            let value = words.next().ok_or("the value is missing")?.read(notation.values, "value")?;
            ScriptAction::Put { value, ttl: words.next().map(ttl).transpose()? }
        }
    };
    match words.next() {
        Some(_) => Err("it has too many words; put a word that contains blanks in double quotes".to_owned()),
        None => Ok(ScriptStep { line, key, act }),
    }
}

fn expected(word: &Word) -> Result<Expected, String> {
    let text = std::str::from_utf8(&word.bytes).unwrap_or_default();
    match (text, text.parse()) {
        ("absent", _) => Ok(Expected::Absent(v1::Absent {})),
        ("exists", _) => Ok(Expected::Exists(v1::Exists {})),
        (_, Ok(ts)) if ts > 0 => Ok(Expected::Version(ts)),
        _ => Err("the condition must be absent, exists or a commit timestamp".to_owned()),
    }
}

fn ttl(word: &Word) -> Result<Duration, String> {
    let text = std::str::from_utf8(&word.bytes).ok().filter(|_| !word.quoted);
    let time = text.and_then(|text| text.strip_prefix("ttl="));
    let time = time.and_then(|time| humantime::parse_duration(time).ok()).filter(|time| !time.is_zero());
    time.ok_or_else(|| "only ttl=TIME can follow the value, such as ttl=10m".to_owned())
}

impl Word {
    fn read(&self, notation: Notation, what: &str) -> Result<Vec<u8>, String> {
        if self.quoted {
            return Ok(self.bytes.clone());
        }
        notation.read(OsStr::from_bytes(&self.bytes)).map_err(|error| format!("invalid {what}: {error}"))
    }
}

fn words(text: &[u8]) -> Result<Vec<Word>, String> {
    let mut words = Vec::new();
    let mut rest = text.trim_ascii_start();
    while let Some(&first) = rest.first() {
        let (word, after) = if first == b'"' { quoted(rest)? } else { bare(rest) };
        if !after.first().is_none_or(u8::is_ascii_whitespace) {
            return Err("a blank is missing after a closing quote".to_owned());
        }
        words.push(word);
        rest = after.trim_ascii_start();
    }
    Ok(words)
}

fn bare(text: &[u8]) -> (Word, &[u8]) {
    let end = text.iter().position(u8::is_ascii_whitespace).unwrap_or(text.len());
    let (word, after) = text.split_at(end);
    (Word { bytes: word.to_vec(), quoted: false }, after)
}

/// Parses a quoted word. The word may contain backslash escapes, including `\"` for a quote.
fn quoted(text: &[u8]) -> Result<(Word, &[u8]), String> {
    let mut inside = Vec::new();
    let mut rest = text.get(1..).unwrap_or_default();
    loop {
        match rest {
            [] => return Err("a quote is not closed".to_owned()),
            [b'"', after @ ..] => {
                let bytes = Notation::Escaped
                    .read(OsStr::from_bytes(&inside))
                    .map_err(|error| format!("invalid quoted word: {error}"))?;
                return Ok((Word { bytes, quoted: true }, after));
            }
            [b'\\', b'"', after @ ..] => {
                inside.push(b'"');
                rest = after;
            }
            [b'\\', next, after @ ..] => {
                inside.extend([b'\\', *next]);
                rest = after;
            }
            [byte, after @ ..] => {
                inside.push(*byte);
                rest = after;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const TEXT: NotationArgs = NotationArgs { keys: Notation::Text, values: Notation::Text };

    fn one(line: &str) -> Result<ScriptStep, String> {
        let steps = read(line.as_bytes(), &TEXT).map_err(|error| error.message().to_owned())?;
        assert_eq!(steps.len(), 1, "{line}");
        Ok(steps[0].clone())
    }

    #[test]
    fn parses_all_kinds_of_lines() {
        let script = "# a comment\n\n  get a\r\ncheck b absent\ncheck b exists\ncheck b 7\nput c 1 ttl=10m\n\
                      put \"d e\" \"x\\x00\\\"\\\\\"\ndelete c";
        let steps = read(script.as_bytes(), &TEXT).unwrap();
        let lines: Vec<usize> = steps.iter().map(|step| step.line).collect();
        assert_eq!(lines, [3, 4, 5, 6, 7, 8, 9]);
        let checks = steps.iter().filter(|step| matches!(step.act, ScriptAction::Check(_))).count();
        assert_eq!(checks, 3);
        assert!(steps[3].act == ScriptAction::Check(Expected::Version(7)));
        let ttl = Some(Duration::from_secs(600));
        assert!(steps[4].act == ScriptAction::Put { value: b"1".to_vec(), ttl });
        assert_eq!(steps[5].key, b"d e");
        assert!(steps[5].act == ScriptAction::Put { value: b"x\0\"\\".to_vec(), ttl: None });
        assert!(steps[6].act == ScriptAction::Delete);
    }

    #[test]
    fn only_unquoted_words_use_the_selected_notation() {
        let hex = NotationArgs { keys: Notation::Hex, values: Notation::Base64 };
        let steps = read(b"put 00ff \"AP8Q\"\nput 00ff AP8Q", &hex).unwrap();
        assert_eq!(steps[0].key, [0, 255]);
        assert!(steps[0].act == ScriptAction::Put { value: b"AP8Q".to_vec(), ttl: None });
        assert!(steps[1].act == ScriptAction::Put { value: vec![0, 255, 16], ttl: None });
    }

    #[test]
    fn errors_contain_the_line_number_but_no_text() {
        for bad in [
            "",
            "get",
            "secret a",
            "\"get\" a",
            "get a b",
            "check a",
            "check a secret",
            "check a 0",
            "put a",
            "put a b c",
            "put a b ttl=0s",
            "put a b \"ttl=1s\"",
            "put a \"b",
            "put a \"\\q\"",
            "get \"a\"b",
            "delete a b",
        ] {
            let why = one(bad).err().unwrap_or_else(|| panic!("{bad} was read"));
            assert!(bad.is_empty() || why.starts_with("line 1: "), "{bad}: {why}");
            assert!(!why.contains("secret"), "{why}");
        }
    }

    proptest! {
        #[test]
        fn any_key_can_be_quoted(key in prop::collection::vec(any::<u8>(), 0..20)) {
            let line = format!("get \"{}\"", Notation::Escaped.show(&key).replace('"', "\\\""));
            prop_assert!(one(&line).unwrap().key == key, "{}", line);
        }

        #[test]
        fn parsing_never_panics(script in prop::collection::vec(any::<u8>(), 0..80)) {
            drop(read(&script, &TEXT));
        }
    }
}
