//! Strings as arrays of bits. Bit zero is the most significant bit of the first byte.

mod bitfield;

use std::ops::Range;

use super::strings::{StringUpdate, clamped_range, is_reversed, value_or_empty};
use crate::args::Args;
use crate::context::{Command, Context};
use crate::error::{CommandError, Result, SYNTAX};
use crate::number::parse_integer;
use crate::reply::Reply;

pub const COMMANDS: &[Command] = &[
    Command::read("bitcount", -2, bitcount, "Count the bits that are set"),
    Command::write("bitfield", -2, bitfield::bitfield, "Read and change integers of any width in a string"),
    Command::read("bitfield_ro", -2, bitfield::bitfield_ro, "Read integers of any width from a string"),
    Command::write("bitop", -4, bitop, "Combine strings bit by bit, and store the result").keys(2, -1, 1),
    Command::read("bitpos", -3, bitpos, "Find the first bit with a given value"),
    Command::read("getbit", 3, getbit, "Get one bit"),
    Command::write("setbit", 4, setbit, "Set one bit, and return its old value"),
];

const INVALID_OFFSET: CommandError = CommandError::fixed("ERR bit offset is not an integer or out of range");

/// Accepts all offsets that Redis accepts. Only a write is limited by the maximum size of a string.
fn checked_offset(offset: Option<i64>) -> Result<u64> {
    offset.and_then(|offset| u32::try_from(offset).ok()).map(u64::from).ok_or(INVALID_OFFSET)
}

/// The bits after the end of the string are zero.
fn bit_at(value: &[u8], offset: u64) -> bool {
    value.get((offset / 8) as usize).is_some_and(|byte| byte & (0x80 >> (offset % 8)) != 0)
}

fn set_bit_at(value: &mut [u8], offset: u64, bit: bool) {
    let mask = 0x80 >> (offset % 8);
    if let Some(byte) = value.get_mut((offset / 8) as usize) {
        *byte = if bit { *byte | mask } else { *byte & !mask };
    }
}

fn getbit(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    let key = args.bytes()?;
    let offset = checked_offset(parse_integer(args.bytes()?))?;
    Ok(bit_at(&value_or_empty(context.db(), key)?, offset).into())
}

fn setbit(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    let key = args.bytes()?;
    let offset = checked_offset(parse_integer(args.bytes()?))?;
    let bit = args.one_of(&[("0", false), ("1", true)]);
    let bit = bit.ok_or(CommandError::fixed("ERR bit is not an integer or out of range"))?;
    let string = StringUpdate::open(context.db(), key)?;
    let mut value = string.padded(offset / 8 + 1)?;
    set_bit_at(&mut value, offset, bit);
    string.save_if_changed(value)?;
    Ok(bit_at(string.old_bytes(), offset).into())
}

/// The arguments `[start [end [BYTE | BIT]]]`.
struct BitRange {
    start: Option<i64>,
    end: Option<i64>,
    unit_bits: u64,
}

impl BitRange {
    fn parse(args: &mut Args<'_>) -> Result<Self> {
        let mut index = || (!args.is_empty()).then(|| args.integer()).transpose();
        let start = index()?;
        let end = index()?;
        let unit_bits = args.one_of(&[("byte", 8), ("bit", 1)]).unwrap_or(8);
        args.end().map(|()| Self { start, end, unit_bits })
    }

    fn offsets(&self, value: &[u8]) -> Range<u64> {
        let len = value.len() as u64 * 8 / self.unit_bits;
        let units = clamped_range(self.start.unwrap_or(0), self.end.unwrap_or(-1), len);
        units.start * self.unit_bits..units.end * self.unit_bits
    }
}

/// Splits a range into the bits before its first whole byte, the whole bytes, and the bits after them.
fn split_at_bytes(value: &[u8], offsets: Range<u64>) -> (Range<u64>, &[u8], Range<u64>) {
    let start = offsets.start.next_multiple_of(8).min(offsets.end);
    let end = (offsets.end / 8 * 8).max(start);
    let bytes = value.get((start / 8) as usize..(end / 8) as usize).unwrap_or_default();
    (offsets.start..start, bytes, end..offsets.end)
}

fn count_ones(value: &[u8], offsets: Range<u64>) -> usize {
    let (head, bytes, tail) = split_at_bytes(value, offsets);
    let in_bytes: usize = bytes.iter().map(|byte| byte.count_ones() as usize).sum();
    in_bytes + head.chain(tail).filter(|offset| bit_at(value, *offset)).count()
}

fn find_bit(value: &[u8], offsets: Range<u64>, bit: bool) -> Option<u64> {
    let (head, bytes, tail) = split_at_bytes(value, offsets);
    let without_bit = if bit { 0 } else { 0xff };
    let skipped = bytes.iter().take_while(|byte| **byte == without_bit).count() as u64;
    let rest = head.end + skipped * 8..tail.end;
    head.chain(rest).find(|offset| bit_at(value, *offset) == bit)
}

fn bitcount(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    let key = args.bytes()?;
    let range = BitRange::parse(args)?;
    let is_empty = match (range.start, range.end) {
        (Some(_), None) => return Err(SYNTAX),
        (Some(start), Some(end)) => is_reversed(start, end),
        (None, _) => false,
    };
    let value = value_or_empty(context.db(), key)?;
    Ok(if is_empty { 0 } else { count_ones(&value, range.offsets(&value)) }.into())
}

fn bitpos(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    let (key, bit) = match (args.bytes()?, args.integer()?) {
        (key, bit @ (0 | 1)) => (key, bit == 1),
        _ => return Err(CommandError::fixed("ERR The bit argument must be 1 or 0.")),
    };
    let range = BitRange::parse(args)?;
    let Some(string) = context.db().string(key)? else { return Ok(Reply::Integer(if bit { -1 } else { 0 })) };
    let offsets = range.offsets(&string.value);
    // Without an explicit end, the string counts as padded with zeroes.
    let padding = (!bit && range.end.is_none() && !offsets.is_empty()).then_some(offsets.end);
    Ok(find_bit(&string.value, offsets, bit).or(padding).map_or(Reply::Integer(-1), Reply::from))
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum BitOperator {
    And,
    Or,
    Xor,
    Not,
}

fn bitop(context: &Context<'_>, args: &mut Args<'_>) -> Result<Reply> {
    use BitOperator::{And, Not, Or, Xor};
    let operator = args.one_of(&[("and", And), ("or", Or), ("xor", Xor), ("not", Not)]).ok_or(SYNTAX)?;
    let db = context.db();
    let destination = args.bytes()?;
    let first = args.bytes()?;
    if operator == Not && !args.is_empty() {
        return Err(CommandError::fixed("ERR BITOP NOT must be called with a single source key."));
    }
    let mut result = value_or_empty(db, first)?.to_vec();
    let mut length = result.len();
    if operator == Not {
        result.iter_mut().for_each(|byte| *byte = !*byte);
    }
    for key in args.rest() {
        let operand = value_or_empty(db, key)?;
        length = length.max(operand.len());
        // For `AND`, the result is padded with zeroes only after the loop. So short operands are cheap, even after a
        // long one.
        result.resize(if operator == And { result.len().min(operand.len()) } else { length }, 0);
        result.iter_mut().zip(&operand).for_each(|(byte, other)| match operator {
            And => *byte &= other,
            Or => *byte |= other,
            Xor | Not => *byte ^= other,
        });
    }
    result.resize(length, 0);
    match length {
        0 => db.delete(destination).map(drop)?,
        _ => db.set_string(destination, result.into(), None)?,
    }
    Ok(length.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whole_bytes_give_the_same_results_as_single_bits() {
        let value = [0x00, 0xff, 0xff, 0x5a, 0x00, 0x00, 0x81];
        for offsets in (0..=56).flat_map(|start| (start..=56).map(move |end| start..end)) {
            let having = |bit| offsets.clone().filter(move |offset| bit_at(&value, *offset) == bit);
            assert_eq!(count_ones(&value, offsets.clone()), having(true).count());
            for bit in [false, true] {
                assert_eq!(find_bit(&value, offsets.clone(), bit), having(bit).next());
            }
        }
    }
}
