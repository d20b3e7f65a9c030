//! Converts Lua values to JSON.

use std::ops::RangeInclusive;

use mlua::table::TablePairs;
use mlua::{Error, Lua, LuaString, Result, Table, Value};

use super::{CjsonSettings, ESCAPES, MAX_DEPTH, Switch};
use crate::number::format_float;
use crate::scripting::convert::as_number;
use crate::scripting::stdlib::array_shape;
use crate::scripting::watchdog::Output;

pub fn encode(lua: &Lua, settings: CjsonSettings, value: Value) -> Result<LuaString> {
    let mut encoder = Encoder { output: Output::new(lua), settings };
    match value {
        Value::Table(table) => encoder.table(&table, 1)?,
        scalar => encoder.scalar(&scalar)?,
    }
    encoder.output.finish()
}

struct Encoder<'l> {
    output: Output<'l>,
    settings: CjsonSettings,
}

/// The entries of a table that were not written yet.
enum TableEntries<'t> {
    Array(&'t Table, RangeInclusive<usize>),
    Object(TablePairs<'t, Value, Value>),
}

struct OpenTable<'t> {
    entries: TableEntries<'t>,
    needs_comma: bool,
}

impl Encoder<'_> {
    /// This is the only recursive function. Its stack frame must stay small, even in unoptimized builds.
    fn table(&mut self, table: &Table, depth: usize) -> Result<()> {
        let mut open = self.open(table, depth)?;
        while let Some(child) = self.write_until_child(&mut open)? {
            self.table(&child, depth + 1)?;
        }
        Ok(())
    }

    fn open<'t>(&mut self, table: &'t Table, depth: usize) -> Result<Box<OpenTable<'t>>> {
        if depth > self.settings.encode_max_depth.min(MAX_DEPTH) {
            return Err(Error::runtime(format!("Cannot serialise, excessive nesting ({depth})")));
        }
        let (bracket, entries) = match self.array_length(table)? {
            Some(length) => (b"[", TableEntries::Array(table, 1..=length)),
            None => (b"{", TableEntries::Object(table.pairs())),
        };
        self.output.put(bracket)?;
        Ok(Box::new(OpenTable { entries, needs_comma: false }))
    }

    /// Returns `None` for an object. An empty table is an object.
    fn array_length(&mut self, table: &Table) -> Result<Option<usize>> {
        let Some((count @ 1.., length)) = array_shape(&mut self.output.meter, table)? else {
            return Ok(None);
        };
        let CjsonSettings { sparse_convert, sparse_ratio, sparse_safe, .. } = self.settings;
        match sparse_ratio > 0 && length > count.saturating_mul(sparse_ratio).max(sparse_safe) {
            false => Ok(Some(length)),
            true if sparse_convert == Switch::Off => {
                Err(cannot_serialize("table", "excessively sparse array"))
            }
            true => Ok(None),
        }
    }

    /// Writes entries until one of them is a table, and returns that table. At the end, closes the open table.
    fn write_until_child(&mut self, open: &mut OpenTable<'_>) -> Result<Option<Table>> {
        loop {
            let (key, value) = match &mut open.entries {
                TableEntries::Array(table, indexes) => match indexes.next() {
                    Some(index) => (None, table.raw_get(index)?),
                    None => return self.output.put(b"]").map(|()| None),
                },
                TableEntries::Object(pairs) => match pairs.next().transpose()? {
                    Some((key, value)) => (Some(key), value),
                    None => return self.output.put(b"}").map(|()| None),
                },
            };
            if std::mem::replace(&mut open.needs_comma, true) {
                self.output.put(b",")?;
            }
            key.map_or(Ok(()), |key| self.key(&key))?;
            match value {
                Value::Table(child) => return Ok(Some(child)),
                scalar => self.scalar(&scalar)?,
            }
        }
    }

    fn key(&mut self, key: &Value) -> Result<()> {
        match (key, as_number(key)) {
            (Value::String(string), _) => self.string(&string.as_bytes())?,
            (_, Some(number)) => self.string(self.number(number)?.as_bytes())?,
            _ => return Err(cannot_serialize(key.type_name(), "table key must be a number or string")),
        }
        self.output.put(b":")
    }

    fn scalar(&mut self, value: &Value) -> Result<()> {
        match (value, as_number(value)) {
            (Value::String(string), _) => self.string(&string.as_bytes()),
            (_, Some(number)) => self.output.put(self.number(number)?.as_bytes()),
            (Value::Boolean(value), _) => self.output.put(if *value { b"true" } else { b"false" }),
            _ if value.is_nil() || value.is_null() => self.output.put(b"null"),
            _ => Err(cannot_serialize(value.type_name(), "type not supported")),
        }
    }

    fn number(&self, number: f64) -> Result<String> {
        match self.settings.encode_invalid_numbers {
            _ if number.is_finite() => Ok(format_with_precision(number, self.settings.precision)),
            Switch::Off => Err(cannot_serialize("number", "must not be NaN or Inf")),
            Switch::On => Ok(format_float(number)),
            Switch::Null => Ok("null".to_owned()),
        }
    }

    /// Bytes above 127 are copied, even if they are not valid UTF-8.
    fn string(&mut self, mut bytes: &[u8]) -> Result<()> {
        let is_plain = |byte: &&u8| !byte.is_ascii_control() && !matches!(byte, b'"' | b'\\' | b'/');
        self.output.put(b"\"")?;
        loop {
            let (plain, rest) = bytes.split_at(bytes.iter().take_while(is_plain).count());
            self.output.put(plain)?;
            let Some((&special, rest)) = rest.split_first() else { return self.output.put(b"\"") };
            match ESCAPES.iter().find(|(_, byte)| *byte == special) {
                Some((letter, _)) => self.output.put(&[b'\\', *letter])?,
                None => self.output.put(format!("\\u{special:04x}").as_bytes())?,
            }
            bytes = rest;
        }
    }
}

fn cannot_serialize(type_name: &str, reason: &str) -> Error {
    Error::runtime(format!("Cannot serialise {type_name}: {reason}"))
}

/// Like `%.*g` in C, for a finite number.
fn format_with_precision(number: f64, precision: usize) -> String {
    let scientific = format!("{number:.*e}", precision - 1);
    let (digits, exponent) = scientific.split_once('e').unwrap_or_default();
    let exponent: isize = exponent.parse().unwrap_or_default();
    match (precision - 1).checked_add_signed(-exponent).filter(|_| exponent >= -4) {
        Some(decimals) => trim_fraction(&format!("{number:.decimals$}")).to_owned(),
        None => format!("{}e{exponent:+03}", trim_fraction(digits)),
    }
}

fn trim_fraction(digits: &str) -> &str {
    if digits.contains('.') { digits.trim_end_matches('0').trim_end_matches('.') } else { digits }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_have_fourteen_digits() {
        for text in
            ["0", "-0", "100", "0.1", "0.0001", "1e-05", "1700000000123", "99999999999999", "1e+14", "1e+100"]
        {
            assert_eq!(format_with_precision(text.parse().unwrap(), 14), text);
        }
        assert_eq!(format_with_precision(123456789012345678.0, 14), "1.2345678901235e+17");
    }
}
