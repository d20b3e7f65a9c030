//! Converts JSON to Lua values. The parser is not recursive, so deep nesting cannot overflow the stack.

use mlua::{Error, Lua, LuaString, Result, Table, Value};

use super::{CjsonSettings, ESCAPES, MAX_DEPTH, Switch};
use crate::scripting::watchdog::{Meter, create_string};

pub fn decode(lua: &Lua, settings: CjsonSettings, text: &[u8]) -> Result<Value> {
    let meter = Meter::new(lua);
    let open = Vec::new();
    let mut parser = Parser { length: text.len(), remaining: text, token_start: 0, open, settings, meter };
    let mut token = parser.token()?;
    loop {
        let mut step = parser.begin_value(token)?;
        token = loop {
            match step {
                DecodeStep::NextValue(token) => break token,
                DecodeStep::Complete(value) => match parser.open.pop() {
                    Some(parent) => step = parser.add_entry(parent, value)?,
                    None => return parser.end().map(|()| value),
                },
            }
        };
    }
}

enum JsonToken {
    Punctuation(u8),
    Scalar(Value),
    End,
    /// Contains a description of the problem.
    Invalid(&'static str),
}

/// A table, and the key of the value that is being parsed.
enum OpenTable {
    Array(Table, usize),
    Object(Table, LuaString),
}

enum DecodeStep {
    Complete(Value),
    /// Contains the first token of the next entry of the innermost open table.
    NextValue(JsonToken),
}

struct Parser<'a> {
    length: usize,
    remaining: &'a [u8],
    token_start: usize,
    open: Vec<OpenTable>,
    settings: CjsonSettings,
    meter: Meter<'a>,
}

impl Parser<'_> {
    fn begin_value(&mut self, token: JsonToken) -> Result<DecodeStep> {
        let bracket = match token {
            JsonToken::Scalar(value) => return Ok(DecodeStep::Complete(value)),
            JsonToken::Punctuation(bracket @ (b'[' | b'{')) => bracket,
            other => return Err(self.unexpected("value", &other)),
        };
        let depth = self.open.len() + 1;
        if depth > self.settings.decode_max_depth.min(MAX_DEPTH) {
            let text =
                format!("Found too many nested data structures ({depth}) at character {}", self.offset());
            return Err(Error::runtime(text));
        }
        let table = self.meter.lua.create_table()?;
        match (bracket, self.token()?) {
            (b'[', JsonToken::Punctuation(b']')) | (b'{', JsonToken::Punctuation(b'}')) => {
                Ok(complete(table))
            }
            (b'[', token) => Ok(self.begin_entry(OpenTable::Array(table, 1), token)),
            (_, token) => self.begin_member(table, token),
        }
    }

    fn begin_entry(&mut self, table: OpenTable, token: JsonToken) -> DecodeStep {
        self.open.push(table);
        DecodeStep::NextValue(token)
    }

    fn begin_member(&mut self, table: Table, token: JsonToken) -> Result<DecodeStep> {
        let JsonToken::Scalar(Value::String(key)) = token else {
            return Err(self.unexpected("object key string", &token));
        };
        match self.token()? {
            JsonToken::Punctuation(b':') => {
                self.token().map(|token| self.begin_entry(OpenTable::Object(table, key), token))
            }
            other => Err(self.unexpected("colon", &other)),
        }
    }

    fn add_entry(&mut self, parent: OpenTable, value: Value) -> Result<DecodeStep> {
        match &parent {
            OpenTable::Array(table, index) => table.raw_seti(*index, value)?,
            OpenTable::Object(table, key) => table.raw_set(key, value)?,
        }
        match (parent, self.token()?) {
            (OpenTable::Array(table, _), JsonToken::Punctuation(b']'))
            | (OpenTable::Object(table, _), JsonToken::Punctuation(b'}')) => Ok(complete(table)),
            (OpenTable::Array(table, index), JsonToken::Punctuation(b',')) => {
                self.token().map(|token| self.begin_entry(OpenTable::Array(table, index + 1), token))
            }
            (OpenTable::Object(table, _), JsonToken::Punctuation(b',')) => {
                self.token().and_then(|token| self.begin_member(table, token))
            }
            (OpenTable::Array(..), other) => Err(self.unexpected("comma or array end", &other)),
            (OpenTable::Object(..), other) => Err(self.unexpected("comma or object end", &other)),
        }
    }

    fn end(&mut self) -> Result<()> {
        match self.token()? {
            JsonToken::End => Ok(()),
            other => Err(self.unexpected("the end", &other)),
        }
    }

    fn offset(&self) -> usize {
        self.length - self.remaining.len()
    }

    fn token(&mut self) -> Result<JsonToken> {
        self.meter.work(64)?;
        self.remaining = self.remaining.trim_ascii_start();
        self.token_start = self.offset();
        let token;
        (token, self.remaining) = match self.remaining {
            [] => return Ok(JsonToken::End),
            [byte @ (b'{' | b'}' | b'[' | b']' | b':' | b','), rest @ ..] => {
                (JsonToken::Punctuation(*byte), rest)
            }
            [b'"', rest @ ..] => {
                self.remaining = rest;
                return self.string();
            }
            text => {
                let is_in_word =
                    |byte: &&u8| byte.is_ascii_alphanumeric() || matches!(byte, b'+' | b'-' | b'.');
                let (word, rest) = text.split_at(text.iter().take_while(is_in_word).count());
                (parse_word(word, self.settings.decode_invalid_numbers != Switch::Off), rest)
            }
        };
        Ok(token)
    }

    fn string(&mut self) -> Result<JsonToken> {
        let mut bytes = Vec::new();
        let problem = loop {
            let plain_length = memchr::memchr2(b'"', b'\\', self.remaining).unwrap_or(self.remaining.len());
            self.meter.work(plain_length + 1)?;
            bytes.extend_from_slice(self.remaining.split_off(..plain_length).unwrap_or_default());
            self.remaining = match self.remaining {
                [b'"', rest @ ..] => {
                    self.remaining = rest;
                    return Ok(JsonToken::Scalar(Value::String(create_string(self.meter.lua, &bytes)?)));
                }
                escape @ [b'\\', b'u', ..] => {
                    let Some((character, rest)) = unicode_escape(escape) else {
                        break "invalid unicode escape code";
                    };
                    bytes.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
                    rest
                }
                [b'\\', letter, rest @ ..] => {
                    let escape = ESCAPES.iter().find(|(known, _)| known == letter);
                    let Some((_, byte)) = escape else { break "invalid escape code" };
                    bytes.push(*byte);
                    rest
                }
                _ => break "unexpected end of string",
            };
        };
        self.token_start = self.offset();
        Ok(JsonToken::Invalid(problem))
    }

    fn unexpected(&self, expected: &str, token: &JsonToken) -> Error {
        let found = match token {
            JsonToken::Punctuation(b'{') => "T_OBJ_BEGIN",
            JsonToken::Punctuation(b'}') => "T_OBJ_END",
            JsonToken::Punctuation(b'[') => "T_ARR_BEGIN",
            JsonToken::Punctuation(b']') => "T_ARR_END",
            JsonToken::Punctuation(b':') => "T_COLON",
            JsonToken::Punctuation(_) => "T_COMMA",
            JsonToken::Scalar(Value::String(_)) => "T_STRING",
            JsonToken::Scalar(Value::Number(_)) => "T_NUMBER",
            JsonToken::Scalar(Value::Boolean(_)) => "T_BOOLEAN",
            JsonToken::Scalar(_) => "T_NULL",
            JsonToken::End => "T_END",
            JsonToken::Invalid(problem) => problem,
        };
        Error::runtime(format!("Expected {expected} but found {found} at character {}", self.token_start + 1))
    }
}

fn complete(table: Table) -> DecodeStep {
    DecodeStep::Complete(Value::Table(table))
}

/// Parses a literal or a number.
fn parse_word(word: &[u8], accepts_invalid_numbers: bool) -> JsonToken {
    let number =
        || str::from_utf8(word).ok().and_then(|text| text.parse().ok().or_else(|| parse_hexadecimal(text)));
    let (number, problem) = match word.trim_prefix(b"-") {
        _ if word == b"null" => return JsonToken::Scalar(Value::NULL),
        _ if word == b"true" || word == b"false" => {
            return JsonToken::Scalar(Value::Boolean(word == b"true"));
        }
        [b'0', b'0'..=b'9' | b'x' | b'X', ..] if !accepts_invalid_numbers => (None, "invalid number"),
        [b'0'..=b'9', ..] => (number(), "invalid number"),
        [b'+' | b'i' | b'I' | b'n' | b'N', ..] if accepts_invalid_numbers => (number(), "invalid token"),
        _ => (None, "invalid token"),
    };
    number.map_or(JsonToken::Invalid(problem), |number| JsonToken::Scalar(Value::Number(number)))
}

fn parse_hexadecimal(text: &str) -> Option<f64> {
    let (sign, digits) = text.split_once(['x', 'X'])?;
    let magnitude = u64::from_str_radix(digits, 16).ok()? as f64;
    matches!(sign, "0" | "+0" | "-0").then_some(if sign == "-0" { -magnitude } else { magnitude })
}

/// Parses one `\uXXXX`, or two of them that are a surrogate pair.
fn unicode_escape(text: &[u8]) -> Option<(char, &[u8])> {
    let (first, rest) = code_unit(text)?;
    if let Some(character) = char::from_u32(first.into()) {
        return Some((character, rest));
    }
    let (second, rest) = code_unit(rest)?;
    Some((char::decode_utf16([first, second]).next()?.ok()?, rest))
}

fn code_unit(text: &[u8]) -> Option<(u16, &[u8])> {
    let (digits, rest) = text.strip_prefix(b"\\u")?.split_at_checked(4)?;
    Some((u16::from_be_bytes(hex::FromHex::from_hex(digits).ok()?), rest))
}
