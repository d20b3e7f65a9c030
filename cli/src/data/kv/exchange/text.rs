//! Keys, values and numbers in an export.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// A key or a value. Serialized as a string if it is UTF-8, else as Base64.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct TextOrBase64(pub Vec<u8>);

#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum Form<'a> {
    #[serde(borrow)]
    Plain(std::borrow::Cow<'a, str>),
    Encoded(Encoded),
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Encoded {
    base64: String,
}

impl Serialize for TextOrBase64 {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let form = match std::str::from_utf8(&self.0) {
            Ok(text) => Form::Plain(text.into()),
            Err(_) => Form::Encoded(Encoded { base64: STANDARD.encode(&self.0) }),
        };
        form.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for TextOrBase64 {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        match Form::deserialize(deserializer)? {
            Form::Plain(text) => Ok(Self(text.into_owned().into_bytes())),
            Form::Encoded(encoded) => {
                STANDARD.decode(encoded.base64).map(Self).map_err(|_| D::Error::custom("not base64"))
            }
        }
    }
}

/// Serialized as a string, because many JSON parsers lose precision above 2^53.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub struct DecimalString(pub u64);

impl Serialize for DecimalString {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(&self.0)
    }
}

impl<'de> Deserialize<'de> for DecimalString {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        text.parse().map(Self).map_err(|_| D::Error::custom("not a number"))
    }
}
