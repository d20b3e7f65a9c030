//! `BITFIELD`: integers of any width at any bit offset of a string.

use std::ops::{Range, RangeInclusive};

use bytes::Bytes;

use super::{bit_at, checked_offset, set_bit_at};
use crate::args::Args;
use crate::commands::strings::StringUpdate;
use crate::context::Context;
use crate::error::{CommandError, Result, SYNTAX};
use crate::number::parse_integer;
use crate::reply::Reply;

const INVALID_TYPE: CommandError = CommandError::fixed(
    "ERR Invalid bitfield type. Use something like i16 u8. Note that u64 is not supported but i64 is.",
);

#[derive(Clone, Copy)]
struct Bitfield {
    is_signed: bool,
    width: u64,
    offset: u64,
}

#[derive(Clone, Copy)]
enum Overflow {
    Wrap,
    Saturate,
    Fail,
}

#[derive(Clone, Copy)]
enum BitfieldChange {
    Set(i64),
    Increment(i64),
}

struct FieldOperation {
    field: Bitfield,
    /// `None` for `GET`.
    change: Option<BitfieldChange>,
    overflow: Overflow,
}

pub fn bitfield(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    execute(context, args.bytes()?, &parse_operations(args)?)
}

pub fn bitfield_ro(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    let key = args.bytes()?;
    let operations = parse_operations(args)?;
    if operations.iter().any(|operation| operation.change.is_some()) {
        return Err(CommandError::fixed("ERR BITFIELD_RO only supports the GET subcommand"));
    }
    execute(context, key, &operations)
}

fn parse_operations(args: &mut Args<'_>) -> Result<Vec<FieldOperation>> {
    let mut operations = Vec::new();
    let mut overflow = Overflow::Wrap;
    while let Some(name) = args.optional() {
        let (field, change) = match (name.to_ascii_lowercase().as_slice(), args.len()) {
            (b"get", 2..) => (Bitfield::parse(args)?, None),
            (b"set", 3..) => (Bitfield::parse(args)?, Some(BitfieldChange::Set(args.integer()?))),
            (b"incrby", 3..) => (Bitfield::parse(args)?, Some(BitfieldChange::Increment(args.integer()?))),
            (b"overflow", 1..) => {
                let modes = [("wrap", Overflow::Wrap), ("sat", Overflow::Saturate), ("fail", Overflow::Fail)];
                overflow =
                    args.one_of(&modes).ok_or(CommandError::fixed("ERR Invalid OVERFLOW type specified"))?;
                continue;
            }
            _ => return Err(SYNTAX),
        };
        operations.push(FieldOperation { field, change, overflow });
    }
    Ok(operations)
}

fn execute(context: &Context<'_>, key: &Bytes, operations: &[FieldOperation]) -> Result<Reply> {
    let string = StringUpdate::open(context.db(), key)?;
    let writes = operations.iter().filter(|operation| operation.change.is_some());
    let Some(end) = writes.map(|operation| operation.field.offsets().end).max() else {
        return Ok(Reply::array(operations.iter().map(|operation| operation.field.read(string.old_bytes()))));
    };
    let mut value = string.padded(end.div_ceil(8))?;
    let reply = Reply::array(operations.iter().map(|operation| operation.apply(&mut value)));
    string.save_if_changed(value)?;
    Ok(reply)
}

impl FieldOperation {
    /// Returns `None` if the operation fails because of an overflow.
    fn apply(&self, value: &mut [u8]) -> Option<i64> {
        let Self { field, change, overflow } = *self;
        let old = field.read(value);
        let wanted = match change {
            None => return Some(old),
            Some(BitfieldChange::Set(number)) if field.is_signed => number.into(),
            // For an unsigned field, Redis treats a negative number as too large.
            Some(BitfieldChange::Set(number)) => number.cast_unsigned().into(),
            Some(BitfieldChange::Increment(number)) => i128::from(old) + i128::from(number),
        };
        let new = field.fit(wanted, overflow)?;
        field.write(value, new);
        Some(if matches!(change, Some(BitfieldChange::Set(_))) { old } else { new })
    }
}

impl Bitfield {
    /// Parses a type such as `i16` and an offset. The offset `#n` means `n` times the width.
    fn parse(args: &mut Args<'_>) -> Result<Self> {
        let (sign, width) = args.bytes()?.split_first().ok_or(INVALID_TYPE)?;
        let (is_signed, width) = match (sign, parse_integer(width)) {
            (b'i', Some(width @ 1..=64)) => (true, width),
            (b'u', Some(width @ 1..=63)) => (false, width),
            _ => return Err(INVALID_TYPE),
        };
        let offset = match args.bytes()?.as_ref() {
            [b'#', index @ ..] => parse_integer(index).and_then(|index| index.checked_mul(width)),
            offset => parse_integer(offset),
        };
        Ok(Self { is_signed, width: width.unsigned_abs(), offset: checked_offset(offset)? })
    }

    fn offsets(self) -> Range<u64> {
        self.offset..self.offset + self.width
    }

    fn limits(self) -> RangeInclusive<i128> {
        let min = if self.is_signed { -(1 << (self.width - 1)) } else { 0 };
        min..=min + (1 << self.width) - 1
    }

    fn wrap(self, number: i128) -> i64 {
        let min = *self.limits().start();
        (min + (number - min).rem_euclid(1 << self.width)) as i64
    }

    fn fit(self, number: i128, overflow: Overflow) -> Option<i64> {
        let limits = self.limits();
        match overflow {
            Overflow::Wrap => Some(self.wrap(number)),
            Overflow::Saturate => Some(number.clamp(*limits.start(), *limits.end()) as i64),
            Overflow::Fail => limits.contains(&number).then_some(number as i64),
        }
    }

    fn read(self, value: &[u8]) -> i64 {
        self.wrap(self.offsets().fold(0, |number, offset| number << 1 | i128::from(bit_at(value, offset))))
    }

    fn write(self, value: &mut [u8], number: i64) {
        for (shift, offset) in self.offsets().rev().enumerate() {
            set_bit_at(value, offset, number >> shift & 1 == 1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_widest_field_overflows_in_each_mode() {
        let (field, mut value) = (Bitfield { is_signed: true, width: 64, offset: 3 }, [0; 9]);
        field.write(&mut value, i64::MAX);
        let results = [Overflow::Fail, Overflow::Saturate, Overflow::Wrap].map(|overflow| {
            FieldOperation { field, change: Some(BitfieldChange::Increment(1)), overflow }.apply(&mut value)
        });
        assert_eq!(results, [None, Some(i64::MAX), Some(i64::MIN)]);
        assert_eq!(value, [0x10, 0, 0, 0, 0, 0, 0, 0, 0]);
    }
}
