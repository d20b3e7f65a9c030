//! Converts between replies and Lua values.

use bytes::Bytes;
use mlua::{IntoLua, Lua, LuaString, Result, Table, Value};

use super::watchdog::{Meter, create_string};
use crate::number::format_float;
use crate::reply::{Protocol, Reply};

/// Replies are converted, encoded and dropped recursively, so their depth must be limited.
const MAX_DEPTH: usize = 128;

/// The value that a script sees for the reply of a command.
pub fn to_lua(lua: &Lua, reply: &Reply, protocol: Protocol) -> Result<Value> {
    let resp3 = protocol == Protocol::Resp3;
    let string = |bytes: &[u8]| create_string(lua, bytes).map(Value::String);
    let convert = |reply| to_lua(lua, reply, protocol);
    match reply {
        Reply::Status(text) => tagged(lua, "ok", text.as_ref()),
        Reply::Error(text) => tagged(lua, "err", text.as_ref()),
        Reply::Integer(number) => Ok(Value::Number(*number as f64)),
        Reply::Null | Reply::NullArray => Ok(if resp3 { Value::Nil } else { Value::Boolean(false) }),
        Reply::Double(number) if resp3 => tagged(lua, "double", *number),
        Reply::Double(number) => string(format_float(*number).as_bytes()),
        Reply::Boolean(value) if resp3 => Ok(Value::Boolean(*value)),
        Reply::Boolean(value) => Ok(Value::Integer((*value).into())),
        Reply::BigNumber(digits) if resp3 => tagged(lua, "big_number", string(digits)?),
        Reply::Verbatim(format, text) if resp3 => {
            let fields = [("format", string(format)?), ("string", string(text)?)];
            tagged(lua, "verbatim_string", lua.create_table_from(fields)?)
        }
        Reply::Bulk(bytes) | Reply::BigNumber(bytes) | Reply::Verbatim(_, bytes) => string(bytes),
        Reply::Set(items) if resp3 => {
            let set = lua.create_table()?;
            items.iter().try_for_each(|item| set.raw_set(convert(item)?, true))?;
            tagged(lua, "set", set)
        }
        Reply::Map(pairs) if resp3 => {
            let map = lua.create_table()?;
            pairs.iter().try_for_each(|(key, value)| map.raw_set(convert(key)?, convert(value)?))?;
            tagged(lua, "map", map)
        }
        Reply::Pairs(pairs) if resp3 => array(
            lua,
            pairs.iter().map(|(first, second)| array(lua, [first, second].into_iter().map(convert))),
        ),
        Reply::Array(items) | Reply::Set(items) | Reply::Push(items) => array(lua, items.iter().map(convert)),
        Reply::Map(pairs) | Reply::Pairs(pairs) => {
            array(lua, pairs.iter().flat_map(|(first, second)| [first, second]).map(convert))
        }
    }
}

/// The value of `KEYS` or `ARGV`.
pub fn string_array(lua: &Lua, items: &[Bytes]) -> Result<Value> {
    array(lua, items.iter().map(|item| create_string(lua, item).map(Value::String)))
}

fn tagged(lua: &Lua, tag: &str, value: impl IntoLua) -> Result<Value> {
    lua.create_table_from([(tag, value)]).map(Value::Table)
}

/// Converts the items one by one, because Rust can hold only a few thousand references to Lua values at a time.
fn array(lua: &Lua, items: impl Iterator<Item = Result<Value>>) -> Result<Value> {
    let table = lua.create_table_with_capacity(items.size_hint().0, 0)?;
    items.zip(1..).try_for_each(|(item, index)| table.raw_seti(index, item?))?;
    Ok(Value::Table(table))
}

/// The reply for the result of a script. `protocol` is the protocol that the script has selected.
pub fn to_reply(lua: &Lua, value: &Value, protocol: Protocol) -> Result<Reply> {
    ReplyBuilder { meter: Meter::new(lua), protocol }.value(value, 0)
}

/// Uses only raw access to tables, so no code of the script runs.
struct ReplyBuilder<'l> {
    meter: Meter<'l>,
    protocol: Protocol,
}

impl ReplyBuilder<'_> {
    fn value(&mut self, value: &Value, depth: usize) -> Result<Reply> {
        if let Value::String(string) = value {
            return self.bytes(string).map(Reply::Bulk);
        }
        self.meter.allocate_value(0)?;
        Ok(match value {
            Value::Boolean(value) if self.protocol == Protocol::Resp3 => Reply::Boolean(*value),
            Value::Boolean(true) => Reply::Integer(1),
            Value::Integer(number) => Reply::Integer(*number),
            Value::Number(number) => Reply::Integer(*number as i64),
            Value::Table(_) if depth == MAX_DEPTH => Reply::error("ERR reached lua stack limit"),
            Value::Table(table) => match self.tagged_scalar(table)? {
                Some(reply) => reply,
                None => self.collection(table, depth + 1)?,
            },
            _ => Reply::Null,
        })
    }

    fn tagged_scalar(&mut self, table: &Table) -> Result<Option<Reply>> {
        Ok(Some(if let Value::String(text) = table.raw_get("err")? {
            Reply::error(self.line(&text)?)
        } else if let Value::String(text) = table.raw_get("ok")? {
            Reply::status(self.line(&text)?)
        } else if let Some(number) = as_number(&table.raw_get("double")?) {
            Reply::Double(number)
        } else if let Value::String(digits) = table.raw_get("big_number")? {
            Reply::BigNumber(self.line(&digits)?.into())
        } else if let Value::Table(fields) = table.raw_get("verbatim_string")?
            && let (Value::String(format), Value::String(text)) =
                (fields.raw_get("format")?, fields.raw_get("string")?)
        {
            Reply::Verbatim(format.as_bytes().first_chunk().copied().unwrap_or(*b"txt"), self.bytes(&text)?)
        } else {
            return Ok(None);
        }))
    }

    fn collection(&mut self, table: &Table, depth: usize) -> Result<Reply> {
        let mut convert = |value: Value| self.value(&value, depth);
        if let Value::Table(map) = table.raw_get("map")? {
            let pairs =
                map.pairs().map(|pair| pair.and_then(|(key, value)| Ok((convert(key)?, convert(value)?))));
            return pairs.collect::<Result<_>>().map(Reply::Map);
        }
        if let Value::Table(set) = table.raw_get("set")? {
            return set
                .pairs::<_, Value>()
                .map(|pair| convert(pair?.0))
                .collect::<Result<_>>()
                .map(Reply::Set);
        }
        table.sequence_values().map(|item| convert(item?)).collect::<Result<_>>().map(Reply::Array)
    }

    fn bytes(&mut self, string: &LuaString) -> Result<Bytes> {
        self.meter.copy(&string.as_bytes()).map(Bytes::from)
    }

    fn line(&mut self, string: &LuaString) -> Result<String> {
        Ok(String::from_utf8_lossy(&self.bytes(string)?).replace(['\r', '\n'], " "))
    }
}

/// Lua 5.1 has only floats, but `mlua` presents whole numbers as integers.
pub fn as_number(value: &Value) -> Option<f64> {
    value.as_number().or_else(|| value.as_integer().map(|number| number as f64))
}
