//! Reads protobuf fields without building structs.
//!
//! An empty list element takes two bytes, but a generated protobuf decoder builds a whole struct for it. So a decoded
//! list can take fifty times the memory of its input. Lists are therefore checked before they are decoded: [`check`]
//! counts the elements and rejects those that are too short to be valid. This check keeps the memory use close to the
//! size of the input.
//!
//! [`FieldReader`] reads the fields of a message in order, and accepts only the canonical encoding.

use bytes::{Buf, Bytes};
use prost::encoding::{WireType, decode_key, decode_varint, encoded_len_varint};

/// Why a message cannot be decoded.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum DecodeError {
    Malformed(String),
    /// The message has an unknown field, or a known field has a non-canonical encoding or order.
    Unknown,
    Invalid(&'static str),
}

impl From<&'static str> for DecodeError {
    fn from(reason: &'static str) -> Self {
        DecodeError::Invalid(reason)
    }
}

/// Limits of a repeated or nested field: the number of elements and the length of each.
#[derive(Debug)]
pub struct FieldLimits {
    pub field: u8,
    pub max_count: usize,
    /// The error message for more than `max_count` elements.
    pub too_many: &'static str,
    /// Length of one element.
    pub bytes: std::ops::RangeInclusive<usize>,
    pub within: &'static [FieldLimits],
}

impl FieldLimits {
    /// Limits for a nested message that occurs at most once. `within` limits the fields of that message.
    pub const fn once(field: u8, within: &'static [FieldLimits]) -> Self {
        Self { field, max_count: 1, too_many: "a field occurs twice", bytes: 0..=usize::MAX, within }
    }
}

/// Checks the limits of all `parts`, without allocating.
pub fn check(message: &[u8], parts: &[FieldLimits]) -> Result<(), DecodeError> {
    for part in parts {
        let mut reader = FieldReader::new(message);
        let mut found = 0;
        while let Some((field, bytes)) = reader.any()? {
            if field != u32::from(part.field) {
                continue;
            }
            let bytes = bytes.ok_or(DecodeError::Unknown)?;
            found += 1;
            if found > part.max_count {
                return Err(DecodeError::Invalid(part.too_many));
            }
            if !part.bytes.contains(&bytes.len()) {
                return Err(DecodeError::Invalid("a list element is too short or too long"));
            }
            check(bytes, part.within)?;
        }
    }
    Ok(())
}

/// A field number and, if the field is length-delimited, its bytes.
type Field<'a> = (u32, Option<&'a [u8]>);

/// The unread rest of a message.
#[derive(Clone, Copy, Debug)]
pub struct FieldReader<'a>(&'a [u8]);

impl<'a> FieldReader<'a> {
    pub fn new(message: &'a [u8]) -> Self {
        Self(message)
    }

    /// Reads the next field, regardless of its number.
    pub fn any(&mut self) -> Result<Option<Field<'a>>, DecodeError> {
        if self.0.is_empty() {
            return Ok(None);
        }
        let (field, kind) =
            decode_key(&mut self.0).map_err(|error| DecodeError::Malformed(error.to_string()))?;
        let part = match kind {
            WireType::Varint => self.number().map(|_| None)?,
            WireType::SixtyFourBit => self.bytes(8).map(|_| None)?,
            WireType::ThirtyTwoBit => self.bytes(4).map(|_| None)?,
            WireType::LengthDelimited => Some(self.sized()?),
            // Groups are a deprecated wire type that we never write.
            WireType::StartGroup | WireType::EndGroup => return Err(DecodeError::Unknown),
        };
        Ok(Some((field, part)))
    }

    /// Reads the next field if its number is `field`.
    pub fn part(&mut self, field: u8) -> Result<Option<&'a [u8]>, DecodeError> {
        if self.is_next(field, WireType::LengthDelimited) { self.sized().map(Some) } else { Ok(None) }
    }

    /// Reads the next field if its number is `field`. An encoded zero is an error, because zero has to be
    /// omitted.
    pub fn fixed64(&mut self, field: u8) -> Result<u64, DecodeError> {
        if !self.is_next(field, WireType::SixtyFourBit) {
            return Ok(0);
        }
        match self.bytes(8)?.get_u64_le() {
            0 => Err(DecodeError::Unknown),
            value => Ok(value),
        }
    }

    /// Reads the next field if its number is `field`. An encoded `false` is an error, because `false` has to
    /// be omitted.
    pub fn flag(&mut self, field: u8) -> Result<bool, DecodeError> {
        if !self.is_next(field, WireType::Varint) {
            return Ok(false);
        }
        if self.number()? == 1 { Ok(true) } else { Err(DecodeError::Unknown) }
    }

    /// Reads the next field if its number is `field`. An empty value is an error, because empty values have
    /// to be omitted.
    pub fn optional_part(&mut self, field: u8) -> Result<&'a [u8], DecodeError> {
        match self.part(field)? {
            Some([]) => Err(DecodeError::Unknown),
            part => Ok(part.unwrap_or_default()),
        }
    }

    pub fn rest(&self) -> &'a [u8] {
        self.0
    }

    /// Skips all consecutive occurrences of this field and returns their encoded bytes.
    pub fn run(&mut self, field: u8) -> Result<&'a [u8], DecodeError> {
        let before = self.0;
        while self.part(field)?.is_some() {}
        Ok(before.split_at_checked(before.len() - self.0.len()).map_or(&[], |(run, _)| run))
    }

    /// Iterates over consecutive occurrences of this field.
    pub fn parts(mut self, field: u8) -> impl Iterator<Item = &'a [u8]> {
        std::iter::from_fn(move || self.part(field).ok().flatten())
    }

    /// Checks that the rest of the message contains only elements of this field, and that `check` accepts
    /// each element.
    pub fn check_list<T>(
        mut self,
        field: u8,
        check: impl Fn(&'a [u8]) -> Result<T, DecodeError>,
    ) -> Result<(), DecodeError> {
        while let Some(element) = self.part(field)? {
            check(element)?;
        }
        self.end()
    }

    /// Fails unless the whole message was read.
    pub fn end(self) -> Result<(), DecodeError> {
        if self.0.is_empty() { Ok(()) } else { Err(DecodeError::Unknown) }
    }

    /// Consumes the field's tag if it comes next. Tags of field numbers below 16 take one byte.
    fn is_next(&mut self, field: u8, kind: WireType) -> bool {
        match self.0.split_first() {
            Some((key, rest)) if *key == field << 3 | kind as u8 => {
                self.0 = rest;
                true
            }
            _ => false,
        }
    }

    fn sized(&mut self) -> Result<&'a [u8], DecodeError> {
        let len = self.number()?;
        self.bytes(usize::try_from(len).unwrap_or(usize::MAX))
    }

    fn bytes(&mut self, len: usize) -> Result<&'a [u8], DecodeError> {
        let (bytes, rest) = self
            .0
            .split_at_checked(len)
            .ok_or_else(|| DecodeError::Malformed("unexpected end of a field".to_owned()))?;
        self.0 = rest;
        Ok(bytes)
    }

    /// Reads a varint. Fails if its encoding is longer than necessary.
    fn number(&mut self) -> Result<u64, DecodeError> {
        let before = self.0.len();
        let number = decode_varint(&mut self.0).map_err(|error| DecodeError::Malformed(error.to_string()))?;
        if before - self.0.len() == encoded_len_varint(number) {
            Ok(number)
        } else {
            Err(DecodeError::Unknown)
        }
    }
}

/// Splits a message before its last field, which is a list. The caller can then decode the first part as a
/// whole, and the list one element at a time.
pub fn split_list(raw: &Bytes, list: u8) -> Result<(Bytes, Bytes), DecodeError> {
    let mut reader = FieldReader::new(raw);
    loop {
        let before = raw.len() - reader.rest().len();
        match reader.any()? {
            Some((field, _)) if field != u32::from(list) => {}
            _ => return Ok((raw.slice(..before), raw.slice(before..))),
        }
    }
}

/// Decodes a list of messages into a vector that has no spare capacity. The limits are checked first.
pub fn read_list<M: prost::Message + Default, T>(
    list: &Bytes,
    part: &'static FieldLimits,
    read_one: impl Fn(M) -> Result<T, DecodeError>,
) -> Result<Vec<T>, DecodeError> {
    check(list, std::slice::from_ref(part))?;
    FieldReader::new(list).check_list(part.field, Ok)?;
    let elements = || FieldReader::new(list).parts(part.field);
    let mut built = Vec::with_capacity(elements().count());
    for element in elements() {
        built.push(read_one(read(list.slice_ref(element))?)?);
    }
    Ok(built)
}

/// Decodes a message. It has to be in canonical encoding.
pub fn read<M: prost::Message + Default>(raw: Bytes) -> Result<M, DecodeError> {
    let read = M::decode(raw.clone()).map_err(|error| DecodeError::Malformed(error.to_string()))?;
    if read.encode_to_vec() == raw { Ok(read) } else { Err(DecodeError::Unknown) }
}
