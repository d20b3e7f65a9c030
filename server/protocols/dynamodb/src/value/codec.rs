//! The stored form of an item.
//!
//! ```text
//! item   = version (1 byte: 1), map
//! map    = count, (bytes of the name, value)...      sorted by name
//! value  = tag (1 byte), content
//! bytes  = count, raw bytes                          strings are UTF-8
//! number = varint of (exponent + 256) * 2 + sign, varint of the coefficient
//! ```
//!
//! A varint is an unsigned LEB128 integer, and a count is a varint. A number has the value
//! `coefficient * 10^exponent`; its sign is 1 if it is negative. The tags and their contents are:
//! 0 NULL, 1 false, 2 true, 3 S (bytes), 4 N (number), 5 B (bytes), 6 SS, 7 NS, 8 BS (each a count and the
//! sorted members), 9 L (a count and the values), 10 M (map).

use bytes::Bytes;

use super::{AttributeValue, Item, MAX_DEPTH, Number};

const VERSION: u8 = 1;
const EXPONENT_BIAS: i64 = 256;
/// Protects the stack from damaged rows. Valid items are less deep.
const MAX_DECODED_DEPTH: usize = 4 * MAX_DEPTH;

pub fn encode_item(item: &Item) -> Vec<u8> {
    let mut writer = Writer(vec![VERSION]);
    writer.map(item);
    writer.0
}

/// Returns `None` if the bytes are damaged or have an unknown version.
pub fn decode_item(bytes: &[u8]) -> Option<Item> {
    let mut reader = ValueReader(bytes.strip_prefix(&[VERSION])?);
    reader.map(MAX_DECODED_DEPTH).filter(|_| reader.0.is_empty())
}

struct Writer(Vec<u8>);

impl Writer {
    fn value(&mut self, value: &AttributeValue) {
        match value {
            AttributeValue::Null => self.0.push(0),
            AttributeValue::Bool(false) => self.0.push(1),
            AttributeValue::Bool(true) => self.0.push(2),
            AttributeValue::S(text) => self.tag(3).bytes(text),
            AttributeValue::N(number) => self.tag(4).number(number),
            AttributeValue::B(bytes) => self.tag(5).bytes(bytes),
            AttributeValue::SS(set) => self.tag(6).sequence(set.iter(), Self::bytes),
            AttributeValue::NS(set) => self.tag(7).sequence(set.iter(), Self::number),
            AttributeValue::BS(set) => self.tag(8).sequence(set.iter(), Self::bytes),
            AttributeValue::L(list) => self.tag(9).sequence(list.iter(), Self::value),
            AttributeValue::M(map) => self.tag(10).map(map),
        }
    }

    fn tag(&mut self, tag: u8) -> &mut Self {
        self.0.push(tag);
        self
    }

    fn map(&mut self, map: &Item) {
        self.sequence(map.iter(), |writer, (name, value)| {
            writer.bytes(name);
            writer.value(value);
        });
    }

    fn sequence<T>(&mut self, elements: impl ExactSizeIterator<Item = T>, write: impl Fn(&mut Self, T)) {
        self.varint(elements.len() as u128);
        elements.for_each(|element| write(self, element));
    }

    fn number(&mut self, number: &Number) {
        let (negative, coefficient, exponent) = number.parts();
        self.varint((exponent + EXPONENT_BIAS) as u128 * 2 + u128::from(negative));
        self.varint(coefficient);
    }

    fn bytes(&mut self, bytes: impl AsRef<[u8]>) {
        self.varint(bytes.as_ref().len() as u128);
        self.0.extend_from_slice(bytes.as_ref());
    }

    fn varint(&mut self, mut value: u128) {
        while value >= 0x80 {
            self.0.push(value as u8 | 0x80);
            value >>= 7;
        }
        self.0.push(value as u8);
    }
}

struct ValueReader<'a>(&'a [u8]);

impl<'a> ValueReader<'a> {
    fn value(&mut self, levels: usize) -> Option<AttributeValue> {
        let levels = levels.checked_sub(1)?;
        Some(match self.0.split_off_first()? {
            0 => AttributeValue::Null,
            1 => AttributeValue::Bool(false),
            2 => AttributeValue::Bool(true),
            3 => AttributeValue::S(self.string()?),
            4 => AttributeValue::N(self.number()?),
            5 => AttributeValue::B(self.binary()?),
            6 => AttributeValue::SS(self.sequence(Self::string)?),
            7 => AttributeValue::NS(self.sequence(Self::number)?),
            8 => AttributeValue::BS(self.sequence(Self::binary)?),
            9 => AttributeValue::L(self.sequence(|reader| reader.value(levels))?),
            10 => AttributeValue::M(self.map(levels)?),
            _ => return None,
        })
    }

    fn map(&mut self, levels: usize) -> Option<Item> {
        self.sequence(|reader| Some((reader.string()?, reader.value(levels)?)))
    }

    /// A damaged count allocates nothing, because collecting into an `Option` does not reserve memory.
    fn sequence<T, C: FromIterator<T>>(&mut self, read: impl Fn(&mut Self) -> Option<T>) -> Option<C> {
        (0..self.varint()?).map(|_| read(self)).collect()
    }

    fn number(&mut self) -> Option<Number> {
        let head = i64::try_from(self.varint()?).ok()?;
        Number::new(head % 2 == 1, self.varint()?, head / 2 - EXPONENT_BIAS).ok()
    }

    fn string(&mut self) -> Option<String> {
        str::from_utf8(self.bytes()?).ok().map(str::to_owned)
    }

    fn binary(&mut self) -> Option<Bytes> {
        self.bytes().map(Bytes::copy_from_slice)
    }

    fn bytes(&mut self) -> Option<&'a [u8]> {
        let length = usize::try_from(self.varint()?).ok()?;
        self.0.split_off(..length)
    }

    fn varint(&mut self) -> Option<u128> {
        let mut value = 0;
        for shift in (0..u128::BITS).step_by(7) {
            let byte = *self.0.split_off_first()?;
            value |= u128::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Some(value);
            }
        }
        None
    }
}
