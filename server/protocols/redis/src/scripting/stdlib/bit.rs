//! The module `bit`: operations on signed 32-bit integers, with the interface of LuaBitOp.

use mlua::{Lua, Result, Table, Variadic};

use super::define;

type BinaryOperation = fn(i32, i32) -> i32;

const FOLDS: [(&str, BinaryOperation); 3] =
    [("band", |a, b| a & b), ("bor", |a, b| a | b), ("bxor", |a, b| a ^ b)];
/// Only the low five bits of the distance count.
const SHIFTS: [(&str, BinaryOperation); 5] = [
    ("lshift", |bits, distance| bits.wrapping_shl(distance as u32)),
    ("rshift", |bits, distance| (bits as u32).wrapping_shr(distance as u32) as i32),
    ("arshift", |bits, distance| bits.wrapping_shr(distance as u32)),
    ("rol", |bits, distance| bits.rotate_left(distance as u32)),
    ("ror", |bits, distance| bits.rotate_right(distance as u32)),
];

pub fn module(lua: &Lua) -> Result<Table> {
    let module = lua.create_table()?;
    define(lua, &module, "tobit", |_, number| Ok(to_bits(number)))?;
    define(lua, &module, "bnot", |_, number| Ok(!to_bits(number)))?;
    define(lua, &module, "bswap", |_, number| Ok(to_bits(number).swap_bytes()))?;
    define(lua, &module, "tohex", |_, (number, digits): (f64, Option<f64>)| {
        Ok(to_hex(to_bits(number), digits.map_or(8, to_bits)))
    })?;
    for (name, operation) in FOLDS {
        define(lua, &module, name, move |_, (first, rest): (f64, Variadic<f64>)| {
            Ok(rest.into_iter().map(to_bits).fold(to_bits(first), operation))
        })?;
    }
    for (name, operation) in SHIFTS {
        define(lua, &module, name, move |_, (number, distance)| {
            Ok(operation(to_bits(number), to_bits(distance)))
        })?;
    }
    Ok(module)
}

fn to_bits(number: f64) -> i32 {
    number.round_ties_even() as i64 as i32
}

/// A negative number of digits selects upper case.
fn to_hex(bits: i32, digits: i32) -> String {
    let mut text = if digits < 0 { format!("{bits:08X}") } else { format!("{bits:08x}") };
    text.split_off(8usize.saturating_sub(digits.unsigned_abs() as usize))
}
