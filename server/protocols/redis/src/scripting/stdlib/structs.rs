//! The module `struct`: converts between values and binary records. The sizes are those of 64-bit platforms.

use mlua::{BorrowedBytes, Error, Lua, LuaString, MultiValue, Result, Table, Value};

use super::cmsgpack::sign_extend;
use super::{bad_argument, define, push_result};
use crate::scripting::convert::as_number;
use crate::scripting::watchdog::{Meter, Output, create_string};

const MAX_INTEGER_BYTES: usize = 32;
const NATIVE_ALIGNMENT: usize = 8;

#[derive(Clone, Copy)]
enum StructField {
    Number {
        kind: NumberKind,
        size: usize,
    },
    Padding,
    /// A size of zero means the whole string in `pack`. In `unpack`, the previous value is then the size.
    Chars {
        size: usize,
    },
    ZeroTerminated,
}

#[derive(Clone, Copy)]
enum NumberKind {
    Signed,
    Unsigned,
    Float,
}

struct Format<'a> {
    remaining: &'a [u8],
    is_big_endian: bool,
    max_alignment: usize,
    meter: Meter<'a>,
}

pub fn module(lua: &Lua) -> Result<Table> {
    let module = lua.create_table()?;
    define(lua, &module, "pack", pack)?;
    define(lua, &module, "unpack", unpack)?;
    define(lua, &module, "size", size)?;
    Ok(module)
}

fn pack(lua: &Lua, (format, values): (BorrowedBytes, MultiValue)) -> Result<LuaString> {
    let mut format = Format::new(lua, &format);
    let mut output = Output::new(lua);
    let mut values = values.into_iter();
    let mut position = 1;
    while let Some(field) = format.next_field()? {
        output.put_repeated(&[0], format.padding(field, output.len()))?;
        if let StructField::Padding = field {
            output.put(&[0])?;
            continue;
        }
        position += 1;
        let value = values.next().unwrap_or_default();
        let invalid = |problem| bad_argument(position, "pack", problem);
        if let StructField::Number { kind, size } = field {
            let number = lua.coerce_number(value)?.ok_or_else(|| invalid("number expected"))?;
            output.put(&format.reorder(encode_number(number, kind, size)))?;
            continue;
        }
        let bytes = lua.coerce_string(value)?.ok_or_else(|| invalid("string expected"))?.as_bytes();
        match field {
            StructField::Chars { size: 0 } => output.put(&bytes)?,
            StructField::Chars { size } => {
                output.put(bytes.get(..size).ok_or_else(|| invalid("string too short"))?)?
            }
            _ => output.put(&bytes).and_then(|()| output.put(&[0]))?,
        }
    }
    output.finish()
}

/// The last result is the position after the record.
fn unpack(
    lua: &Lua,
    (format, data, position): (BorrowedBytes, BorrowedBytes, Option<f64>),
) -> Result<MultiValue> {
    let mut format = Format::new(lua, &format);
    let mut results = MultiValue::new();
    let offset = (position.unwrap_or(1.0) as u32 as usize).checked_sub(1);
    let mut offset = offset.ok_or_else(|| bad_argument(3, "unpack", "offset must be 1 or greater"))?;
    let too_short = || bad_argument(2, "unpack", "data string too short");
    while let Some(field) = format.next_field()? {
        offset += format.padding(field, offset);
        let rest = data.get(offset..).ok_or_else(too_short)?;
        let size = match field {
            StructField::Chars { size: 0 } => {
                let size = results.pop_back().as_ref().and_then(as_number);
                size.ok_or_else(|| Error::runtime("format 'c0' needs a previous size"))? as i64 as usize
            }
            StructField::Number { size, .. } | StructField::Chars { size } => size,
            StructField::Padding => 1,
            StructField::ZeroTerminated => {
                memchr::memchr(0, rest).ok_or_else(|| Error::runtime("unfinished string in data"))?
            }
        };
        let bytes = rest.get(..size).ok_or_else(too_short)?;
        offset += size + usize::from(matches!(field, StructField::ZeroTerminated));
        let value = match field {
            StructField::Padding => continue,
            StructField::Number { kind, .. } => {
                Value::Number(decode_number(&format.reorder(bytes.to_vec()), kind))
            }
            StructField::Chars { .. } | StructField::ZeroTerminated => {
                Value::String(create_string(lua, bytes)?)
            }
        };
        push_result(&mut results, value)?;
    }
    results.push_back(Value::Number((offset + 1) as f64));
    Ok(results)
}

fn size(lua: &Lua, format: BorrowedBytes) -> Result<usize> {
    let mut format = Format::new(lua, &format);
    let mut total = 0;
    while let Some(field) = format.next_field()? {
        total += format.padding(field, total);
        total += match field {
            StructField::ZeroTerminated => {
                return Err(bad_argument(1, "size", "option 's' has no fixed size"));
            }
            StructField::Chars { size: 0 } => {
                return Err(bad_argument(1, "size", "option 'c0' has no fixed size"));
            }
            StructField::Number { size, .. } | StructField::Chars { size } => size,
            StructField::Padding => 1,
        };
    }
    Ok(total)
}

/// The result is in little-endian order.
fn encode_number(number: f64, kind: NumberKind, size: usize) -> Vec<u8> {
    let bits = match (kind, size) {
        (NumberKind::Float, 4) => (number as f32).to_bits().into(),
        (NumberKind::Float, _) => number.to_bits(),
        _ => number as i128 as u64,
    };
    bits.to_le_bytes().into_iter().chain(std::iter::repeat(0)).take(size).collect()
}

fn decode_number(little_endian: &[u8], kind: NumberKind) -> f64 {
    let bits = little_endian.iter().rev().fold(0, |bits: u64, byte| bits << 8 | u64::from(*byte));
    match (kind, little_endian.len()) {
        (NumberKind::Float, 4) => f32::from_bits(bits as u32).into(),
        (NumberKind::Float, _) => f64::from_bits(bits),
        (NumberKind::Signed, size) => sign_extend(bits, size) as f64,
        (NumberKind::Unsigned, _) => bits as f64,
    }
}

impl<'a> Format<'a> {
    fn new(lua: &'a Lua, format: &'a [u8]) -> Self {
        Self { remaining: format, is_big_endian: false, max_alignment: 1, meter: Meter::new(lua) }
    }

    fn next_field(&mut self) -> Result<Option<StructField>> {
        while let Some(&option) = self.remaining.split_off_first() {
            self.meter.work(16)?;
            match option {
                b' ' => {}
                b'<' | b'>' => self.is_big_endian = option == b'>',
                b'!' => match self.number(NATIVE_ALIGNMENT)? {
                    alignment if alignment.is_power_of_two() => self.max_alignment = alignment,
                    other => return Err(Error::runtime(format!("alignment {other} is not a power of 2"))),
                },
                _ => return self.field(option).map(Some),
            }
        }
        Ok(None)
    }

    fn field(&mut self, option: u8) -> Result<StructField> {
        let integer = if option.is_ascii_lowercase() { NumberKind::Signed } else { NumberKind::Unsigned };
        let (kind, size) = match option {
            b'x' => return Ok(StructField::Padding),
            b's' => return Ok(StructField::ZeroTerminated),
            b'c' => return Ok(StructField::Chars { size: self.number(1)? }),
            b'f' => (NumberKind::Float, 4),
            b'd' => (NumberKind::Float, 8),
            b'b' | b'B' => (integer, 1),
            b'h' | b'H' => (integer, 2),
            b'l' | b'L' | b'T' => (integer, 8),
            b'i' | b'I' => (integer, self.number(4)?),
            _ => return Err(Error::runtime(format!("invalid format option '{}'", char::from(option)))),
        };
        if size > MAX_INTEGER_BYTES {
            let message = format!("integral size {size} is larger than limit of {MAX_INTEGER_BYTES}");
            return Err(Error::runtime(message));
        }
        Ok(StructField::Number { kind, size })
    }

    fn number(&mut self, default: usize) -> Result<usize> {
        let length = self.remaining.iter().take_while(|byte| byte.is_ascii_digit()).count();
        let Some(digits @ [_, ..]) = self.remaining.split_off(..length) else { return Ok(default) };
        let number = String::from_utf8_lossy(digits).parse::<i32>();
        number.map(|number| number as usize).map_err(|_| Error::runtime("integral size overflow"))
    }

    /// The number of bytes that align a field at this offset.
    fn padding(&self, field: StructField, offset: usize) -> usize {
        let StructField::Number { size: size @ 1.., .. } = field else { return 0 };
        let alignment = size.min(self.max_alignment);
        (alignment - (offset & (alignment - 1))) & (alignment - 1)
    }

    /// Converts between little-endian order and the selected order.
    fn reorder(&self, mut bytes: Vec<u8>) -> Vec<u8> {
        if self.is_big_endian {
            bytes.reverse();
        }
        bytes
    }
}
