//! Keys and values as text: how they are typed and displayed.
//!
//! The output of `escaped`, `hex` and `base64` can be used as input again. `text` is different: its input is taken
//! literally, but its output escapes unprintable bytes. This prevents control characters from affecting the terminal.

use std::borrow::Cow;
use std::ffi::{OsStr, OsString};
use std::fmt::{self, Write};
use std::os::unix::ffi::OsStrExt;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use clap::ValueEnum;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::ser::SerializeStruct;
use serde::{Serialize, Serializer};

use crate::error::{CliError, Code};

/// A text representation of bytes.
#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
pub enum Notation {
    Text,
    Escaped,
    Hex,
    Base64,
}

/// A parse error. It never contains the input, because the input may be secret.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum NotationError {
    #[error("not hexadecimal: {0}")]
    Hex(&'static str),
    #[error("not base64")]
    Base64,
    #[error("not UTF-8, as this notation requires")]
    NotUtf8,
    #[error("a backslash at byte {at} is not followed by \\, n, r, t, 0 or xNN")]
    Escape { at: usize },
}

impl Notation {
    pub fn read(self, input: &OsStr) -> Result<Vec<u8>, NotationError> {
        let utf8 = || input.to_str().ok_or(NotationError::NotUtf8);
        match self {
            Notation::Text => Ok(input.as_bytes().to_vec()),
            Notation::Escaped => unescape(input.as_bytes()),
            Notation::Hex => read_hex(utf8()?),
            Notation::Base64 => STANDARD.decode(utf8()?.trim()).map_err(|_| NotationError::Base64),
        }
    }

    /// Formats bytes as one line.
    pub fn show(self, bytes: &[u8]) -> String {
        match self {
            Notation::Text => escape(bytes, "\\"),
            Notation::Escaped => escape(bytes, "\\\\"),
            Notation::Hex => hex::encode(bytes),
            Notation::Base64 => STANDARD.encode(bytes),
        }
    }
}

/// A key or value on the command line. Its `Debug` output does not contain the data.
#[derive(Clone)]
pub struct RedactedBytes(pub OsString);

impl fmt::Debug for RedactedBytes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "({} bytes)", self.0.len())
    }
}

impl From<OsString> for RedactedBytes {
    fn from(text: OsString) -> Self {
        Self(text)
    }
}

pub fn typed_bytes(typed: &RedactedBytes, notation: Notation, what: &str) -> Result<Vec<u8>, CliError> {
    notation.read(&typed.0).map_err(|error| CliError::new(Code::BadInput, format!("invalid {what}: {error}")))
}

/// A key or value, and the notation in which to display it.
#[derive(Clone, PartialEq, Eq)]
pub struct DisplayBytes {
    pub bytes: Vec<u8>,
    pub notation: Notation,
}

impl DisplayBytes {
    pub fn new(bytes: impl Into<Vec<u8>>, notation: Notation) -> Self {
        Self { bytes: bytes.into(), notation }
    }

    pub fn shown(&self) -> String {
        self.notation.show(&self.bytes)
    }
}

impl fmt::Debug for DisplayBytes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "({} bytes)", self.bytes.len())
    }
}

/// `base64` is always present, `text` only if the bytes are UTF-8.
impl JsonSchema for DisplayBytes {
    fn schema_name() -> Cow<'static, str> {
        "Bytes".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({
            "type": "object",
            "description": "A key or a value; text is null if the bytes are not UTF-8",
            "properties": {
                "text": { "type": ["string", "null"] },
                "base64": { "type": "string", "pattern": "^[A-Za-z0-9+/]*={0,2}$" },
            },
            "required": ["text", "base64"],
        })
    }
}

impl Serialize for DisplayBytes {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut fields = serializer.serialize_struct("Bytes", 2)?;
        fields.serialize_field("text", &std::str::from_utf8(&self.bytes).ok())?;
        fields.serialize_field("base64", &STANDARD.encode(&self.bytes))?;
        fields.end()
    }
}

fn read_hex(text: &str) -> Result<Vec<u8>, NotationError> {
    let bare = text.trim();
    let bare = bare.trim_prefix("0x");
    hex::decode(bare).map_err(|error| match error {
        hex::FromHexError::OddLength => NotationError::Hex("an odd number of digits"),
        _ => NotationError::Hex("digits are 0-9 and a-f"),
    })
}

/// Escapes unprintable bytes. The parameter `backslash` is the text to write for each `\`.
fn escape(bytes: &[u8], backslash: &str) -> String {
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        for character in chunk.valid().chars() {
            match character {
                '\\' => text.push_str(backslash),
                '\n' => text.push_str("\\n"),
                '\r' => text.push_str("\\r"),
                '\t' => text.push_str("\\t"),
                _ if character.is_control() || is_formatting(character) => {
                    push_hex_escapes(&mut text, character.encode_utf8(&mut [0; 4]).as_bytes());
                }
                _ => text.push(character),
            }
        }
        push_hex_escapes(&mut text, chunk.invalid());
    }
    text
}

/// True for Unicode formatting characters. Like control characters, they can move or hide text on a terminal.
fn is_formatting(character: char) -> bool {
    matches!(character, '\u{200b}'..='\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2060}'..='\u{2069}' | '\u{feff}')
}

fn push_hex_escapes(text: &mut String, bytes: &[u8]) {
    for byte in bytes {
        write!(text, "\\x{byte:02x}").expect("writing to a string does not fail");
    }
}

fn unescape(input: &[u8]) -> Result<Vec<u8>, NotationError> {
    let mut bytes = Vec::with_capacity(input.len());
    let mut rest = input;
    while let [first, after @ ..] = rest {
        let (byte, after) = match first {
            b'\\' => escaped_byte(after).ok_or(NotationError::Escape { at: input.len() - rest.len() })?,
            _ => (*first, after),
        };
        bytes.push(byte);
        rest = after;
    }
    Ok(bytes)
}

fn escaped_byte(after: &[u8]) -> Option<(u8, &[u8])> {
    match after {
        [b'\\', rest @ ..] => Some((b'\\', rest)),
        [b'n', rest @ ..] => Some((b'\n', rest)),
        [b'r', rest @ ..] => Some((b'\r', rest)),
        [b't', rest @ ..] => Some((b'\t', rest)),
        [b'0', rest @ ..] => Some((0, rest)),
        [b'x', high, low, rest @ ..] => Some((*hex::decode([*high, *low]).ok()?.first()?, rest)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn read(notation: Notation, text: &str) -> Result<Vec<u8>, NotationError> {
        notation.read(OsStr::new(text))
    }

    #[test]
    fn parses_all_notations() {
        assert_eq!(read(Notation::Text, "a\\n").unwrap(), b"a\\n");
        assert_eq!(read(Notation::Escaped, "a\\n\\x00\\\\").unwrap(), b"a\n\0\\");
        assert_eq!(read(Notation::Hex, "0x00FFff").unwrap(), [0, 255, 255]);
        assert_eq!(read(Notation::Base64, "AP8Q").unwrap(), [0, 255, 16]);
        assert_eq!(read(Notation::Hex, "").unwrap(), b"");
    }

    #[test]
    fn rejects_text_in_another_notation() {
        for (notation, text) in [
            (Notation::Hex, "abc"),
            (Notation::Hex, "zz"),
            (Notation::Base64, "%%%"),
            (Notation::Base64, "AP8"),
            (Notation::Escaped, "a\\"),
            (Notation::Escaped, "\\q"),
            (Notation::Escaped, "\\x0"),
            (Notation::Escaped, "\\xgg"),
        ] {
            assert!(read(notation, text).is_err(), "{notation:?} {text}");
        }
        assert_eq!(read(Notation::Escaped, "ab\\q"), Err(NotationError::Escape { at: 2 }));
    }

    #[test]
    fn escapes_characters_that_affect_the_terminal() {
        assert_eq!(Notation::Text.show(b"a\x1b[2J\n\xff\xc3\xa4"), "a\\x1b[2J\\n\\xffä");
        assert_eq!(Notation::Text.show("\u{202e}x".as_bytes()), "\\xe2\\x80\\xaex");
        assert_eq!(Notation::Text.show(b"C:\\new"), "C:\\new");
        assert_eq!(Notation::Escaped.show(b"C:\\new"), "C:\\\\new");
    }

    proptest! {
        #[test]
        fn displayed_bytes_can_be_parsed(bytes in prop::collection::vec(any::<u8>(), 0..64)) {
            for notation in [Notation::Escaped, Notation::Hex, Notation::Base64] {
                let shown = OsString::from(notation.show(&bytes));
                prop_assert_eq!(notation.read(&shown), Ok(bytes.clone()));
            }
        }

        #[test]
        fn displays_one_printable_line(bytes in prop::collection::vec(any::<u8>(), 0..64)) {
            for notation in [Notation::Text, Notation::Escaped] {
                prop_assert!(!notation.show(&bytes).chars().any(char::is_control));
            }
        }
    }
}
