//! The values that the sidecar stores as strings. Use this module with `#[serde(with = "text")]`.
//!
//! Each value has exactly one valid spelling. The checksum is computed from the parsed values, so it would not detect
//! a change from one spelling to another.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use elastickv_types::{ClusterId, Commitment, GroupId, KeyId, LoadToken, NodeName, WrappedKey};
use jiff::Timestamp;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

pub(super) trait TextForm: Sized {
    fn to_text(&self) -> String;
    fn from_text(text: &str) -> Option<Self>;
}

/// For a value that is not directly a field of a struct.
#[derive(Serialize, Deserialize)]
#[serde(transparent)]
pub(super) struct Text<T: TextForm>(#[serde(with = "self")] pub T);

pub(super) fn serialize<S: Serializer>(value: &impl TextForm, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(&value.to_text())
}

pub(super) fn deserialize<'de, T: TextForm, D: Deserializer<'de>>(deserializer: D) -> Result<T, D::Error> {
    let text = String::deserialize(deserializer)?;
    let value = T::from_text(&text).filter(|value| value.to_text() == text);
    value.ok_or_else(|| de::Error::custom("not in canonical form"))
}

/// No valid id, name or timestamp is longer than this.
const MAX_SHORT_BYTES: usize = 256;

/// Refuses long texts first, because a parser could copy them into its error.
fn parse_short<T: std::str::FromStr>(text: &str) -> Option<T> {
    (text.len() <= MAX_SHORT_BYTES).then_some(text)?.parse().ok()
}

macro_rules! text_form {
    ($type:ty, |$value:ident| $write:expr, |$text:ident| $read:expr) => {
        impl TextForm for $type {
            fn to_text(&self) -> String {
                let $value = self;
                $write
            }

            fn from_text($text: &str) -> Option<Self> {
                $read
            }
        }
    };
}

text_form!(ClusterId, |id| id.to_string(), |text| parse_short(text));
text_form!(NodeName, |name| name.to_string(), |text| parse_short(text));
text_form!(Timestamp, |time| time.to_string(), |text| parse_short(text));
text_form!(GroupId, |id| id.get().to_string(), |text| Self::from_u64(parse_short(text)?));
text_form!(KeyId, |id| id.get().to_string(), |text| Self::from_u32(parse_short(text)?));
text_form!(Commitment, |hash| hex::encode(hash.as_bytes()), |text| Self::from_slice(
    &hex::decode(text).ok()?
));
text_form!(LoadToken, |token| format!("{:016x}", token.get()), |text| {
    u64::from_str_radix(text, 16).ok().map(Self::new)
});
text_form!(WrappedKey, |key| STANDARD.encode(key.as_bytes()), |text| {
    Self::new(Bytes::from(STANDARD.decode(text).ok()?))
});
