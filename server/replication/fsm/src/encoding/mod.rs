//! The encoding of all commands and stored records: [MessagePack](https://msgpack.org), derived with serde (ADR 75).
//!
//! A struct is an array of its fields, and a variant is identified by its name. So never reorder the fields or rename
//! the variants of an encoded type. `docs/internals/formats/encoding.md` explains how a type gains a field.
//!
//! Decoding is strict. If a replica skipped an unknown field, it would diverge from the replicas that know the field.

use std::cell::RefCell;
use std::io;

use bytes::{BufMut, Bytes, BytesMut};
use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Serialize};

use crate::command::BoundedText;

pub mod list;

/// Limits the recursion for damaged input. No encoded type is nested this deeply.
const MAX_DEPTH: usize = 32;

/// Why bytes cannot be decoded. The text is truncated, because it can quote the input.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{0}")]
pub struct DecodeError(BoundedText<120>);

impl From<rmp_serde::decode::Error> for DecodeError {
    fn from(error: rmp_serde::decode::Error) -> Self {
        Self(BoundedText::truncated(&error.to_string()))
    }
}

pub fn encode(value: &impl Serialize) -> Bytes {
    rmp_serde::to_vec(value).expect("every encoded type can be serialized").into()
}

pub fn append(value: &impl Serialize, out: &mut BytesMut) {
    rmp_serde::encode::write(&mut out.writer(), value).expect("every encoded type can be serialized");
}

/// Decodes a value. The input must be exactly what [`encode`] returns for that value.
pub fn decode<T: Serialize + DeserializeOwned>(raw: &[u8]) -> Result<T, DecodeError> {
    // A list reserves memory for its declared length. So first check that the input contains that many values.
    let mut outline = rmp_serde::Deserializer::from_read_ref(raw);
    outline.set_max_depth(MAX_DEPTH);
    IgnoredAny::deserialize(&mut outline)?;

    let value = rmp_serde::from_slice(raw)?;
    let mut expected = ExpectedOutput(raw);
    if rmp_serde::encode::write(&mut expected, &value).is_err() || !expected.0.is_empty() {
        return Err(DecodeError(BoundedText::truncated("it has unknown fields or another encoding")));
    }
    Ok(value)
}

/// A writer that stores nothing. It fails if the output differs from these bytes.
struct ExpectedOutput<'a>(&'a [u8]);

impl io::Write for ExpectedOutput<'_> {
    fn write(&mut self, output: &[u8]) -> io::Result<usize> {
        match self.0.split_off(..output.len()) {
            // A shared list is a part of the input, so its bytes need no comparison.
            Some(expected) if std::ptr::eq(expected, output) || expected == output => Ok(output.len()),
            _ => Err(io::ErrorKind::InvalidData.into()),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

thread_local! {
    /// The input of the running [`decode_shared`]. serde has no other way to pass it to the decoder of a field.
    static SHARED_INPUT: RefCell<Bytes> = const { RefCell::new(Bytes::new()) };
}

/// Like [`decode`], but the [lists](list) in the value refer to the memory of the input instead of copying it.
pub fn decode_shared<T: Serialize + DeserializeOwned>(raw: &Bytes) -> Result<T, DecodeError> {
    SHARED_INPUT.set(raw.clone());
    let decoded = decode(raw);
    SHARED_INPUT.take();
    decoded
}

pub fn share_or_copy(part: &[u8]) -> Bytes {
    SHARED_INPUT.with_borrow(|input| {
        if input.as_ptr_range().contains(&part.as_ptr()) {
            input.slice_ref(part)
        } else {
            Bytes::copy_from_slice(part)
        }
    })
}

#[cfg(test)]
mod tests;
