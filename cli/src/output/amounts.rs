//! Formats numbers, durations and sizes, for JSON output and for tables.

use std::borrow::Cow;
use std::fmt;
use std::time::Duration;

pub use elastickv_types::duration_text;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Serialize, Serializer};

/// An index, term, size or timestamp. Serialized as a string, because many JSON parsers lose precision above 2^53.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, derive_more::Display)]
pub struct Decimal(pub u64);

impl Serialize for Decimal {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(&self.0)
    }
}

impl JsonSchema for Decimal {
    fn schema_name() -> Cow<'static, str> {
        "Decimal".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({
            "type": "string",
            "pattern": "^[0-9]+$",
            "description": "A number that may exceed 2^53, as a string",
        })
    }
}

/// A duration in whole milliseconds, written as a number.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, JsonSchema)]
#[serde(transparent)]
pub struct Millis(pub u64);

impl From<Duration> for Millis {
    fn from(time: Duration) -> Self {
        Self(u64::try_from(time.as_millis()).unwrap_or(u64::MAX))
    }
}

impl Millis {
    /// The time for the `remaining` work, if `done` took `elapsed`. `None` if nothing is done or nothing remains.
    pub fn to_finish(remaining: u64, done: u64, elapsed: Millis) -> Option<Self> {
        let time = (u128::from(remaining) * u128::from(elapsed.0)).checked_div(done.into())?;
        u64::try_from(time).ok().filter(|_| remaining > 0).map(Self)
    }
}

impl fmt::Display for Millis {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&duration_text(Duration::from_millis(self.0)))
    }
}

/// A size in binary units: `812 B`, `1.5 KiB`, `340 MiB`.
pub fn bytes_text(bytes: u64) -> String {
    const UNITS: [&str; 6] = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];
    let mut unit = 0;
    let mut rest = bytes as f64;
    while rest >= 999.95 && unit + 1 < UNITS.len() {
        rest /= 1024.0;
        unit += 1;
    }
    let name = UNITS.get(unit).copied().unwrap_or("PiB");
    if unit == 0 || rest >= 99.95 { format!("{rest:.0} {name}") } else { format!("{rest:.1} {name}") }
}

/// A number with a noun: `1 range`, `2 ranges`.
pub fn counted(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

/// Formats `used` as a percentage of `limit`, with one decimal place.
pub fn percent_text(used: u64, limit: u64) -> String {
    let tenths = used.min(limit).saturating_mul(1000) / limit.max(1);
    format!("{}.{} %", tenths / 10, tenths % 10)
}

/// A time in RFC 3339 and UTC, with milliseconds.
pub fn utc(unix_ms: u64) -> String {
    let time = i64::try_from(unix_ms).ok().and_then(|ms| jiff::Timestamp::from_millisecond(ms).ok());
    time.map_or_else(|| "unknown".to_owned(), |time| format!("{time:.3}"))
}

/// Converts an RFC 3339 time to Unix milliseconds.
pub fn unix_ms(time: &str) -> Option<u64> {
    let time: jiff::Timestamp = time.parse().ok()?;
    u64::try_from(time.as_millisecond()).ok()
}

pub fn non_empty(text: &str) -> Option<String> {
    (!text.is_empty()).then(|| text.to_owned())
}

/// Shortens an RFC 3339 time to the time of day, such as `08:14:03Z`.
pub fn time_of_day(time: &str) -> String {
    format!("{}Z", time.get(11..19).unwrap_or(time))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_durations_briefly() {
        let text = |ms| duration_text(Duration::from_millis(ms));
        let texts = [0, 349, 9_999, 10_000, 119_999, 120_000, 7_200_000, 172_800_000].map(text);
        assert_eq!(texts, ["0.0s", "0.3s", "9.9s", "10s", "119s", "2m", "2h", "2d"]);
    }

    #[test]
    fn sizes_are_in_binary_units() {
        let texts = [0, 999, 1000, 1536, 102_400, 1 << 30, u64::MAX].map(bytes_text);
        assert_eq!(texts, ["0 B", "999 B", "1.0 KiB", "1.5 KiB", "100 KiB", "1.0 GiB", "16384 PiB"]);
    }

    #[test]
    fn times_are_utc() {
        assert_eq!(utc(1_793_520_843_007), "2026-11-01T08:14:03.007Z");
        assert_eq!(utc(u64::MAX), "unknown");
    }

    #[test]
    fn large_numbers_are_strings() {
        let json = serde_json::to_string(&(Decimal(u64::MAX), Millis(7))).unwrap();
        assert_eq!(json, r#"["18446744073709551615",7]"#);
    }
}
