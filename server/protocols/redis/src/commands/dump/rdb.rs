//! The lengths and strings of RDB, the serialization format of Redis.

use std::cell::Cell;

use bytes::{Buf, BufMut, Bytes};

/// The memory for one decoded payload. Compression and shared field names can make a small payload very large.
const MAX_DECODED_BYTES: usize = 256 << 20;
/// The approximate memory of a decoded element, without its data.
const ELEMENT_OVERHEAD_BYTES: usize = 48;

const LENGTH_14_BITS: u8 = 0x40;
const LENGTH_32_BITS: u8 = 0x80;
const LENGTH_64_BITS: u8 = 0x81;
const STRING_INT_8: u8 = 0xc0;
const STRING_INT_32: u8 = 0xc2;
const STRING_LZF: u8 = 0xc3;

#[derive(Debug)]
pub struct MemoryBudget(Cell<Option<usize>>);

impl MemoryBudget {
    pub fn new() -> Self {
        Self(Cell::new(Some(MAX_DECODED_BYTES)))
    }

    /// Counts one element of this size.
    pub fn charge(&self, bytes: usize) -> Option<()> {
        self.0.update(|left| left?.checked_sub(bytes)?.checked_sub(ELEMENT_OVERHEAD_BYTES));
        self.0.get().map(drop)
    }

    pub fn is_exceeded(&self) -> bool {
        self.0.get().is_none()
    }
}

/// Each method returns `None` if the input is invalid or exceeds the budget.
#[derive(derive_more::Debug)]
#[debug("Reader({} bytes)", input.len())]
pub struct RdbReader<'b> {
    pub input: Bytes,
    pub budget: &'b MemoryBudget,
}

impl RdbReader<'_> {
    pub fn byte(&mut self) -> Option<u8> {
        self.input.try_get_u8().ok()
    }

    pub fn take(&mut self, len: u64) -> Option<Bytes> {
        let len = usize::try_from(len).ok().filter(|len| *len <= self.input.len())?;
        self.budget.charge(len)?;
        Some(self.input.split_to(len))
    }

    pub fn skip(&mut self, len: usize) -> Option<()> {
        (len <= self.input.len()).then(|| self.input.advance(len))
    }

    pub fn big_endian(&mut self, bytes: usize) -> Option<u64> {
        self.input.try_get_uint(bytes).ok()
    }

    pub fn little_endian(&mut self, bytes: usize) -> Option<u64> {
        self.input.try_get_uint_le(bytes).ok()
    }

    /// Reads a signed little-endian number of 1 to 8 bytes, and returns it in decimal.
    pub fn integer_text(&mut self, bytes: usize) -> Option<Bytes> {
        // `Buf::try_get_int_le` does not extend the sign.
        let unused_bits = 64 - 8 * bytes;
        let number = self.little_endian(bytes)?.cast_signed() << unused_bits >> unused_bits;
        self.decimal(number)
    }

    pub fn decimal(&self, number: i64) -> Option<Bytes> {
        let text = number.to_string();
        self.budget.charge(text.len())?;
        Some(text.into())
    }

    pub fn length(&mut self) -> Option<u64> {
        match self.byte()? {
            first @ ..LENGTH_14_BITS => Some(first.into()),
            first @ LENGTH_14_BITS..LENGTH_32_BITS => {
                Some(u16::from_be_bytes([first & 0x3f, self.byte()?]).into())
            }
            LENGTH_32_BITS => self.big_endian(4),
            LENGTH_64_BITS => self.big_endian(8),
            _ => None,
        }
    }

    pub fn string(&mut self) -> Option<Bytes> {
        match *self.input.first()? {
            first @ STRING_INT_8..=STRING_INT_32 => {
                self.skip(1)?;
                self.integer_text(1 << (first - STRING_INT_8))
            }
            STRING_LZF => {
                self.skip(1)?;
                let compressed_len = self.length()?;
                let len = self.length()?.try_into().ok()?;
                self.budget.charge(len)?;
                decompress_lzf(&self.take(compressed_len)?, len).map(Bytes::from)
            }
            _ => self.length().and_then(|len| self.take(len)),
        }
    }

    /// Reads a length, and then that many items. Each item must consume input.
    pub fn sequence<T>(&mut self, mut item: impl FnMut(&mut Self) -> Option<T>) -> Option<Vec<T>> {
        (0..self.length()?).map(|_| item(self)).collect()
    }

    /// Reads a string that contains another encoding.
    pub fn nested(&mut self) -> Option<Self> {
        Some(Self { input: self.string()?, budget: self.budget })
    }
}

/// The crate `lzf` is no longer maintained.
fn decompress_lzf(mut input: &[u8], len: usize) -> Option<Vec<u8>> {
    let mut out = Vec::new();
    while let Ok(control) = input.try_get_u8() {
        let kind = control >> 5;
        let low_bits = control & 0x1f;
        if kind == 0 {
            out.extend_from_slice(input.split_off(..=usize::from(low_bits))?);
        } else {
            let extra = if kind == 7 { input.try_get_u8().ok()? } else { 0 };
            let distance = usize::from(u16::from_be_bytes([low_bits, input.try_get_u8().ok()?])) + 1;
            let start = out.len().checked_sub(distance)?;
            // The source may overlap the new bytes.
            for index in start..start + usize::from(kind) + usize::from(extra) + 2 {
                out.push(*out.get(index)?);
            }
        }
        if out.len() > len {
            return None;
        }
    }
    (out.len() == len).then_some(out)
}

pub fn put_length(out: &mut Vec<u8>, length: u64) {
    match length {
        ..0x40 => out.put_u8(length as u8),
        0x40..0x4000 => out.put_u16(u16::from(LENGTH_14_BITS) << 8 | length as u16),
        0x4000..=0xffff_ffff => out.put_uint(u64::from(LENGTH_32_BITS) << 32 | length, 5),
        _ => {
            out.put_u8(LENGTH_64_BITS);
            out.put_u64(length);
        }
    }
}

pub fn put_string(out: &mut Vec<u8>, string: &[u8]) {
    put_length(out, string.len() as u64);
    out.put_slice(string);
}

pub fn put_sequence<T>(out: &mut Vec<u8>, items: &[T], mut put_item: impl FnMut(&mut Vec<u8>, &T)) {
    put_length(out, items.len() as u64);
    items.iter().for_each(|item| put_item(out, item));
}
