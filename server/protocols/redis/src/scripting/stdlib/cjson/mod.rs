//! The module `cjson`, with the interface and the output of Lua CJSON 2.1.

mod decode;
mod encode;

use std::cell::Cell;
use std::rc::Rc;

use mlua::{BorrowedBytes, Error, FromLua, IntoLua, Lua, Result, Table, Value};

use super::{bad_argument, define};

/// The default limit for nested tables. Higher settings have no effect, because the stack is limited.
const MAX_DEPTH: usize = 1_000;
const MAX_PRECISION: usize = 14;
/// The bytes that may follow a backslash, and their meanings.
const ESCAPES: [(u8, u8); 8] = [
    (b'"', b'"'),
    (b'\\', b'\\'),
    (b'/', b'/'),
    (b'b', 8),
    (b'f', 12),
    (b'n', b'\n'),
    (b'r', b'\r'),
    (b't', b'\t'),
];

#[derive(Clone, Copy)]
pub struct CjsonSettings {
    encode_max_depth: usize,
    decode_max_depth: usize,
    /// The number of significant digits.
    precision: usize,
    /// Invalid numbers are infinity and NaN. In the input, hexadecimal numbers and leading zeroes are invalid too.
    encode_invalid_numbers: Switch,
    decode_invalid_numbers: Switch,
    /// Has no effect.
    keep_buffer: Switch,
    /// Whether an excessively sparse array is encoded as an object. Otherwise, it is an error.
    sparse_convert: Switch,
    /// An array is excessively sparse if its length exceeds `sparse_safe`, and also its number of entries times
    /// `sparse_ratio`. A ratio of zero permits all arrays.
    sparse_ratio: usize,
    sparse_safe: usize,
}

impl Default for CjsonSettings {
    fn default() -> Self {
        Self {
            encode_max_depth: MAX_DEPTH,
            decode_max_depth: MAX_DEPTH,
            precision: MAX_PRECISION,
            encode_invalid_numbers: Switch::Off,
            decode_invalid_numbers: Switch::On,
            keep_buffer: Switch::On,
            sparse_convert: Switch::Off,
            sparse_ratio: 2,
            sparse_safe: 10,
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Switch {
    Off,
    On,
    /// Encodes invalid numbers as `null`.
    Null,
}

type SettingField<T> = fn(&mut CjsonSettings) -> &mut T;

const SWITCHES: [(&str, SettingField<Switch>); 3] = [
    ("encode_invalid_numbers", |settings| &mut settings.encode_invalid_numbers),
    ("decode_invalid_numbers", |settings| &mut settings.decode_invalid_numbers),
    ("encode_keep_buffer", |settings| &mut settings.keep_buffer),
];
/// The numeric settings, with their highest values.
const LIMITS: [(&str, SettingField<usize>, usize); 3] = [
    ("encode_max_depth", |settings| &mut settings.encode_max_depth, i32::MAX as usize),
    ("decode_max_depth", |settings| &mut settings.decode_max_depth, i32::MAX as usize),
    ("encode_number_precision", |settings| &mut settings.precision, MAX_PRECISION),
];

pub fn module(lua: &Lua, settings: &Rc<Cell<CjsonSettings>>) -> Result<Table> {
    let json = lua.create_table_from([("_NAME", "cjson"), ("_VERSION", "2.1.0")])?;
    json.raw_set("null", Value::NULL)?;
    define(lua, &json, "new", |lua, ()| module(lua, &Rc::default()))?;
    let shared = settings.clone();
    define(lua, &json, "encode", move |lua, value: Value| encode::encode(lua, shared.get(), value))?;
    let shared = settings.clone();
    define(lua, &json, "decode", move |lua, text: BorrowedBytes| decode::decode(lua, shared.get(), &text))?;
    let shared = settings.clone();
    define(lua, &json, "encode_sparse_array", move |_, (convert, ratio, safe)| {
        Ok((
            configure(&shared, |settings| &mut settings.sparse_convert, convert),
            configure(&shared, |settings| &mut settings.sparse_ratio, ratio),
            configure(&shared, |settings| &mut settings.sparse_safe, safe),
        ))
    })?;
    for (name, field) in SWITCHES {
        let shared = settings.clone();
        define(lua, &json, name, move |_, value| Ok(configure(&shared, field, value)))?;
    }
    for (name, field, max) in LIMITS {
        let shared = settings.clone();
        define(lua, &json, name, move |_, value: Option<usize>| {
            match value.is_none_or(|n| (1..=max).contains(&n)) {
                true => Ok(configure(&shared, field, value)),
                false => Err(bad_argument(1, name, format!("expected integer between 1 and {max}"))),
            }
        })?;
    }
    Ok(json)
}

/// Changes a setting if a value is given. Returns the current value.
fn configure<T: Copy>(shared: &Cell<CjsonSettings>, field: SettingField<T>, value: Option<T>) -> T {
    let mut settings = shared.get();
    let value = value.unwrap_or(*field(&mut settings));
    *field(&mut settings) = value;
    shared.set(settings);
    value
}

impl FromLua for Switch {
    fn from_lua(value: Value, _: &Lua) -> Result<Self> {
        match value {
            Value::Boolean(is_on) => Ok(if is_on { Self::On } else { Self::Off }),
            Value::String(text) if text == "on" => Ok(Self::On),
            Value::String(text) if text == "off" => Ok(Self::Off),
            Value::String(text) if text == "null" => Ok(Self::Null),
            _ => Err(Error::runtime("invalid option")),
        }
    }
}

impl IntoLua for Switch {
    fn into_lua(self, lua: &Lua) -> Result<Value> {
        if self == Self::Null { "null".into_lua(lua) } else { Ok(Value::Boolean(self == Self::On)) }
    }
}
