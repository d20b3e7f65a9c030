//! The module `cmsgpack`: MessagePack without the binary and extension types.

use bytes::Buf;
use mlua::{BorrowedBytes, Error, Lua, LuaString, MultiValue, Result, Table, Value};

use super::{array_shape, bad_argument, define, push_result};
use crate::scripting::watchdog::{Meter, Output, create_string};

/// Deeper tables are encoded as nil. This also ends the recursion if a table contains itself.
const MAX_PACK_DEPTH: usize = 16;
const MAX_UNPACK_DEPTH: usize = 128;

const NIL: u8 = 0xc0;
const FALSE: u8 = 0xc2;
const TRUE: u8 = 0xc3;
const FLOAT_32: u8 = 0xca;
const FLOAT_64: u8 = 0xcb;
/// The markers of the narrowest types. The next marker values mean the same type with 2, 4 or 8 times the width.
const UNSIGNED_8: u8 = 0xcc;
const SIGNED_8: u8 = 0xd0;
const STRING_8: u8 = 0xd9;
const ARRAY_16: u8 = 0xdc;
const MAP_16: u8 = 0xde;
/// The low bits of these markers contain the length.
const SHORT_MAP: u8 = 0x80;
const SHORT_ARRAY: u8 = 0x90;
const SHORT_STRING: u8 = 0xa0;

pub fn module(lua: &Lua) -> Result<Table> {
    let module = lua.create_table_from([("_NAME", "cmsgpack"), ("_VERSION", "lua-cmsgpack 0.4.0")])?;
    define(lua, &module, "pack", pack)?;
    define(lua, &module, "unpack", |lua, input: BorrowedBytes| unpack(lua, &input, 0, 0))?;
    define(lua, &module, "unpack_one", |lua, (input, offset): (BorrowedBytes, Option<f64>)| {
        unpack(lua, &input, 1, offset.unwrap_or(0.0) as i64)
    })?;
    define(
        lua,
        &module,
        "unpack_limit",
        |lua, (input, limit, offset): (BorrowedBytes, f64, Option<f64>)| {
            unpack(lua, &input, limit as i64, offset.unwrap_or(0.0) as i64)
        },
    )?;
    Ok(module)
}

fn pack(lua: &Lua, values: MultiValue) -> Result<LuaString> {
    if values.is_empty() {
        return Err(bad_argument(0, "pack", "MessagePack pack needs input."));
    }
    let mut output = Output::new(lua);
    values.iter().try_for_each(|value| put_value(&mut output, value, 0))?;
    output.finish()
}

fn put_value(output: &mut Output<'_>, value: &Value, depth: usize) -> Result<()> {
    match value {
        Value::Boolean(value) => output.put(&[if *value { TRUE } else { FALSE }]),
        Value::Integer(number) => put_integer(output, *number),
        Value::Number(number) if *number == 0.0 => put_integer(output, 0),
        Value::Number(number) if f64::from(*number as f32) == *number => {
            put_marked(output, FLOAT_32, (*number as f32).to_bits().into(), 4)
        }
        Value::Number(number) => put_marked(output, FLOAT_64, number.to_bits(), 8),
        Value::String(string) => {
            let bytes = string.as_bytes();
            match bytes.len() {
                length @ ..32 => output.put(&[SHORT_STRING | length as u8])?,
                length => put_unsigned(output, STRING_8, 1, length as u64)?,
            }
            output.put(&bytes)
        }
        Value::Table(table) if depth < MAX_PACK_DEPTH => put_table(output, table, depth + 1),
        _ => output.put(&[NIL]),
    }
}

fn put_integer(output: &mut Output<'_>, number: i64) -> Result<()> {
    let width: usize = match number {
        -32..=127 => return output.put(&[number as u8]),
        128.. => return put_unsigned(output, UNSIGNED_8, 1, number as u64),
        -0x80..-32 => 1,
        -0x8000..-0x80 => 2,
        -0x8000_0000..-0x8000 => 4,
        _ => 8,
    };
    put_marked(output, SIGNED_8 + width.ilog2() as u8, number as u64, width)
}

/// A table is an array if its keys are exactly `1..=n`. So an empty table is an array.
fn put_table(output: &mut Output<'_>, table: &Table, depth: usize) -> Result<()> {
    let put_length = |output: &mut Output<'_>, short_marker: u8, marker, length: usize| match length {
        ..16 => output.put(&[short_marker | length as u8]),
        _ => put_unsigned(output, marker, 2, length as u64),
    };
    if let Some((count, _)) =
        array_shape(&mut output.meter, table)?.filter(|(count, highest)| count == highest)
    {
        put_length(output, SHORT_ARRAY, ARRAY_16, count)?;
        return table.sequence_values().try_for_each(|item| put_value(output, &item?, depth));
    }
    put_length(output, SHORT_MAP, MAP_16, table.pairs::<Value, Value>().count())?;
    table.pairs().try_for_each(|pair| {
        let (key, value) = pair?;
        put_value(output, &key, depth)?;
        put_value(output, &value, depth)
    })
}

/// Uses the smallest possible width. `marker` is the marker for `min_width`.
fn put_unsigned(output: &mut Output<'_>, marker: u8, min_width: usize, number: u64) -> Result<()> {
    let width = (8 - number.leading_zeros() as usize / 8).next_power_of_two().max(min_width);
    put_marked(output, marker + (width / min_width).ilog2() as u8, number, width)
}

fn put_marked(output: &mut Output<'_>, marker: u8, bits: u64, width: usize) -> Result<()> {
    output.put(&[marker])?;
    output.put(bits.to_be_bytes().get(8 - width..).unwrap_or_default())
}

/// If `limit` and `offset` are zero, returns all values. Otherwise, the first result is the offset of the next value,
/// or -1 at the end of the input.
fn unpack(lua: &Lua, input: &[u8], limit: i64, offset: i64) -> Result<MultiValue> {
    let (Ok(limit), Ok(offset)) = (usize::try_from(limit), usize::try_from(offset)) else {
        return Err(Error::runtime(format!(
            "Invalid request to unpack with offset of {offset} and limit of {limit}."
        )));
    };
    let too_far =
        || Error::runtime(format!("Start offset {offset} greater than input length {}.", input.len()));
    let mut decoder = Decoder { input: input.get(offset..).ok_or_else(too_far)?, meter: Meter::new(lua) };
    let mut results = MultiValue::new();
    let wants_all = limit == 0 && offset == 0;
    while !decoder.input.is_empty() && (wants_all || results.len() < limit) {
        push_result(&mut results, decoder.value(0)?)?;
    }
    if !wants_all {
        let next = if decoder.input.is_empty() { -1 } else { (input.len() - decoder.input.len()) as i64 };
        results.push_front(Value::Integer(next));
    }
    Ok(results)
}

struct Decoder<'a> {
    input: &'a [u8],
    meter: Meter<'a>,
}

/// The beginning of a value.
enum ValueHeader {
    Scalar(Value),
    String(u64),
    Array(u64),
    Map(u64),
}

impl Decoder<'_> {
    fn value(&mut self, depth: usize) -> Result<Value> {
        self.meter.work(64)?;
        match self.header()? {
            ValueHeader::Scalar(value) => Ok(value),
            ValueHeader::String(length) => {
                let bytes = self.input.split_off(..length as usize).ok_or_else(missing_bytes)?;
                create_string(self.meter.lua, bytes).map(Value::String)
            }
            _ if depth == MAX_UNPACK_DEPTH => Err(Error::runtime("Too many nested tables in input.")),
            ValueHeader::Array(length) => {
                self.table(length, depth + 1, |_, index| Ok(Value::Number(index as f64)))
            }
            ValueHeader::Map(length) => self.table(length, depth + 1, |decoder, _| decoder.value(depth + 1)),
        }
    }

    fn table(
        &mut self,
        length: u64,
        depth: usize,
        key: impl Fn(&mut Self, u64) -> Result<Value>,
    ) -> Result<Value> {
        let table = self.meter.lua.create_table()?;
        for index in 1..=length {
            table.raw_set(key(self, index)?, self.value(depth)?)?;
        }
        Ok(Value::Table(table))
    }

    fn header(&mut self) -> Result<ValueHeader> {
        let input = &mut self.input;
        let marker = input.try_get_u8().map_err(|_| missing_bytes())?;
        let number = |number: f64| ValueHeader::Scalar(Value::Number(number));
        let header = match marker {
            ..SHORT_MAP | 0xe0.. => Ok(number((marker as i8).into())),
            SHORT_MAP..SHORT_ARRAY => Ok(ValueHeader::Map((marker - SHORT_MAP).into())),
            SHORT_ARRAY..SHORT_STRING => Ok(ValueHeader::Array((marker - SHORT_ARRAY).into())),
            SHORT_STRING..NIL => Ok(ValueHeader::String((marker - SHORT_STRING).into())),
            NIL => Ok(ValueHeader::Scalar(Value::Nil)),
            FALSE | TRUE => Ok(ValueHeader::Scalar(Value::Boolean(marker == TRUE))),
            FLOAT_32 => input.try_get_f32().map(|value| number(value.into())),
            FLOAT_64 => input.try_get_f64().map(number),
            UNSIGNED_8..SIGNED_8 => {
                input.try_get_uint(1 << (marker - UNSIGNED_8)).map(|value| number(value as f64))
            }
            SIGNED_8..=0xd3 => {
                let width = 1 << (marker - SIGNED_8);
                input.try_get_uint(width).map(|bits| number(sign_extend(bits, width) as f64))
            }
            STRING_8..ARRAY_16 => input.try_get_uint(1 << (marker - STRING_8)).map(ValueHeader::String),
            ARRAY_16..MAP_16 => input.try_get_uint(2 << (marker - ARRAY_16)).map(ValueHeader::Array),
            MAP_16..0xe0 => input.try_get_uint(2 << (marker - MAP_16)).map(ValueHeader::Map),
            _ => return Err(Error::runtime("Bad data format in input.")),
        };
        header.map_err(|_| missing_bytes())
    }
}

/// Interprets the low `width` bytes as a signed number.
pub fn sign_extend(bits: u64, width: usize) -> i64 {
    let unused_bits = 64 - 8 * width.clamp(1, 8);
    (bits << unused_bits) as i64 >> unused_bits
}

fn missing_bytes() -> Error {
    Error::runtime("Missing bytes in input.")
}
