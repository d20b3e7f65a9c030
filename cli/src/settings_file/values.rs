//! The values that the file writes as text. Each is printed exactly, so that an export loses nothing.

use std::borrow::Cow;
use std::fmt;
use std::marker::PhantomData;
use std::path::PathBuf;

use elastickv_types::millis;
use elastickv_types::size::{self, UNITS};
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::de::{self, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{DAY_MS, MINUTE_MS};
use crate::args::sizes::RateLimit;
use crate::args::{duration, window};

const TIME_UNITS: [(&str, u64); 5] =
    [("d", DAY_MS), ("h", 60 * MINUTE_MS), ("m", MINUTE_MS), ("s", 1000), ("ms", 1)];

/// In milliseconds.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Time(pub u64);

/// In bytes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Size(pub u64);

/// In bytes per second. Zero means unlimited.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Rate(pub u64);

/// Its start and its end, in minutes after midnight UTC.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Window(pub [u32; 2]);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct OrOff<T>(pub Option<T>);

#[derive(Clone, PartialEq, Eq, Debug, derive_more::Display)]
pub enum SecretSource {
    #[display("file:{}", _0.display())]
    File(PathBuf),
    #[display("env:{_0}")]
    Variable(String),
}

/// An error never repeats the text, because it may be a secret.
pub trait TextValue: fmt::Display + Sized {
    const EXPECTED: &'static str;
    const EXAMPLES: &'static [&'static str];
    const CAN_BE_OFF: bool = false;

    fn parse(text: &str) -> Option<Self>;
}

fn write_exactly(f: &mut fmt::Formatter<'_>, amount: u64, units: &[(&str, u64)]) -> fmt::Result {
    let fitting = units.iter().find(|(_, unit)| amount.is_multiple_of(*unit));
    fitting.map_or(Ok(()), |(name, unit)| write!(f, "{}{name}", amount / unit))
}

impl TextValue for Time {
    const EXPECTED: &'static str = "a duration, such as 30s, 12h or 90d";
    const EXAMPLES: &'static [&'static str] = &["30s", "12h", "90d"];

    fn parse(text: &str) -> Option<Self> {
        Some(Self(millis(duration(text).ok()?).max(1)))
    }
}

impl fmt::Display for Time {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_exactly(f, self.0, &TIME_UNITS)
    }
}

impl TextValue for Size {
    const EXPECTED: &'static str = "a size, such as 500MiB or 10GiB";
    const EXAMPLES: &'static [&'static str] = &["500MiB", "10GiB"];

    fn parse(text: &str) -> Option<Self> {
        size::parse(text).ok().filter(|_| text.ends_with('B')).map(Self)
    }
}

impl fmt::Display for Size {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_exactly(f, self.0, &UNITS)
    }
}

impl TextValue for Rate {
    const EXPECTED: &'static str = "a rate, such as 20MiB/s or unlimited";
    const EXAMPLES: &'static [&'static str] = &["20MiB/s"];

    fn parse(text: &str) -> Option<Self> {
        Some(Self(text.parse::<RateLimit>().ok()?.to_wire()))
    }
}

impl fmt::Display for Rate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        RateLimit(Some(self.0).filter(|rate| *rate > 0)).fmt(f)
    }
}

impl TextValue for Window {
    const EXPECTED: &'static str = "two times of day in UTC, such as 01:00-05:00";
    const EXAMPLES: &'static [&'static str] = &["01:00-05:00"];

    fn parse(text: &str) -> Option<Self> {
        window(text).ok().map(Self)
    }
}

impl fmt::Display for Window {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [start, end] = self.0;
        write!(f, "{:02}:{:02}-{:02}:{:02}", start / 60, start % 60, end / 60, end % 60)
    }
}

impl TextValue for String {
    const EXPECTED: &'static str = "a URL, such as s3://BUCKET/PREFIX";
    const EXAMPLES: &'static [&'static str] = &["s3://BUCKET/PREFIX"];

    fn parse(text: &str) -> Option<Self> {
        (!text.is_empty()).then(|| text.to_owned())
    }
}

impl TextValue for SecretSource {
    const EXPECTED: &'static str =
        "file:PATH or env:NAME, because the secret itself must not be in this file";
    const EXAMPLES: &'static [&'static str] = &["file:secrets/shop.token", "env:SHOP_TOKEN"];

    fn parse(text: &str) -> Option<Self> {
        match text.split_once(':').filter(|(_, place)| !place.is_empty())? {
            ("file", path) => Some(Self::File(path.into())),
            ("env", name) => Some(Self::Variable(name.to_owned())),
            _ => None,
        }
    }
}

impl<T: TextValue> TextValue for OrOff<T> {
    const EXPECTED: &'static str = T::EXPECTED;
    const EXAMPLES: &'static [&'static str] = T::EXAMPLES;
    const CAN_BE_OFF: bool = true;

    fn parse(text: &str) -> Option<Self> {
        match text {
            // Tools with YAML 1.1, such as Helm, turn `off` into `false`.
            "off" | "false" => Some(Self(None)),
            _ => T::parse(text).map(Some).map(Self),
        }
    }
}

impl<T: fmt::Display> fmt::Display for OrOff<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            Some(value) => value.fmt(f),
            None => f.write_str("off"),
        }
    }
}

fn expected<T: TextValue>() -> String {
    format!("{}{}", if T::CAN_BE_OFF { "off, or " } else { "" }, T::EXPECTED)
}

/// The YAML library gives an error the position of its value only if the error comes from the visitor.
struct TextVisitor<T>(PhantomData<T>);

impl<T: TextValue> Visitor<'_> for TextVisitor<T> {
    type Value = T;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&expected::<T>())
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<T, E> {
        T::parse(text).ok_or_else(|| E::custom(format!("expected {}", expected::<T>())))
    }
}

macro_rules! written_as_text {
    ($($type:ty),+) => {$(
        impl Serialize for $type {
            fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
                to.collect_str(self)
            }
        }

        impl<'de> Deserialize<'de> for $type {
            fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
                from.deserialize_str(TextVisitor(PhantomData))
            }
        }

        impl JsonSchema for $type {
            fn inline_schema() -> bool {
                true
            }

            fn schema_name() -> Cow<'static, str> {
                stringify!($type).into()
            }

            fn json_schema(_: &mut SchemaGenerator) -> Schema {
                let examples = Vec::from_iter(Self::EXAMPLES.iter().chain(Self::CAN_BE_OFF.then_some(&"off")));
                json_schema!({ "type": "string", "description": expected::<Self>(), "examples": examples })
            }
        }
    )+};
}

written_as_text!(Time, Size, Rate, SecretSource, OrOff<Time>, OrOff<Window>, OrOff<String>);
