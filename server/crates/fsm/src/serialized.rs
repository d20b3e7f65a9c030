//! The encoding of the commands, records and calls that concern ranges: [postcard](https://postcard.jamesmunns.com).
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

/// Implements serde for a list that is stored in its encoded form. `$check` validates the bytes.
macro_rules! encoded_list {
    ($name:ident, $check:expr) => {
        impl serde::Serialize for $name {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.serialize_bytes(&self.0)
            }
        }

        impl<'de> serde::Deserialize<'de> for $name {
            fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                let raw = <Bytes as serde::Deserialize>::deserialize(deserializer)?;
                $check(&raw[..]).map_err(|_| serde::de::Error::custom("the list is invalid"))?;
                Ok(Self(raw))
            }
        }
    };
}
pub(crate) use encoded_list;
