//! The encoding of calls between members: [postcard](https://postcard.jamesmunns.com).
//!
//! The encoding contains no field names. So never change or reorder the fields and variants of a serialized type. To
//! extend a format, append a variant.

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

pub fn encode<T: Serialize>(value: &T) -> Bytes {
    postcard::to_allocvec(value).expect("all serialized collections know their length").into()
}

/// Returns `None` unless the input is exactly one valid value.
pub fn decode<T: DeserializeOwned>(raw: &[u8]) -> Option<T> {
    postcard::take_from_bytes(raw).ok().and_then(|(value, rest)| rest.is_empty().then_some(value))
}
