//! The ids of stream entries.

use std::ops::RangeInclusive;

use crate::error::{CommandError, Result};
use crate::reply::Reply;

pub const INVALID_ID: CommandError =
    CommandError::fixed("ERR Invalid stream ID specified as stream command argument");

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, derive_more::Debug, derive_more::Display)]
#[debug("StreamId")]
#[display("{ms}-{sequence}")]
pub struct StreamId {
    pub ms: u64,
    pub sequence: u64,
}

pub const ALL_IDS: RangeInclusive<StreamId> = StreamId::MIN..=StreamId::MAX;

impl StreamId {
    /// No entry has this id.
    pub const MIN: Self = Self { ms: 0, sequence: 0 };
    pub const MAX: Self = Self { ms: u64::MAX, sequence: u64::MAX };

    /// Parses `ms-sequence`, or `ms` for the first id of that millisecond.
    pub fn parse(text: &[u8]) -> Result<Self> {
        Self::parse_with_default(text, 0)
    }

    /// Also accepts `-` and `+` for the lowest and the highest id.
    pub fn parse_bound(text: &[u8], default_sequence: u64) -> Result<Self> {
        match text {
            b"-" => Ok(Self::MIN),
            b"+" => Ok(Self::MAX),
            _ => Self::parse_with_default(text, default_sequence),
        }
    }

    /// Parses the start of a range. The prefix `(` excludes the id.
    pub fn parse_start(text: &[u8]) -> Result<Self> {
        let Some(excluded) = text.strip_prefix(b"(") else { return Self::parse_bound(text, 0) };
        Self::parse(excluded)?.next().ok_or(CommandError::fixed("ERR invalid start ID for the interval"))
    }

    /// Parses the end of a range. The prefix `(` excludes the id.
    pub fn parse_end(text: &[u8]) -> Result<Self> {
        let Some(excluded) = text.strip_prefix(b"(") else { return Self::parse_bound(text, u64::MAX) };
        let excluded = Self::parse_with_default(excluded, u64::MAX)?;
        excluded.previous().ok_or(CommandError::fixed("ERR invalid end ID for the interval"))
    }

    fn parse_with_default(text: &[u8], default_sequence: u64) -> Result<Self> {
        let text = str::from_utf8(text).map_err(|_| INVALID_ID)?;
        let number = |digits: &str| digits.parse().map_err(|_| INVALID_ID);
        Ok(match text.split_once('-') {
            Some((ms, sequence)) => Self { ms: number(ms)?, sequence: number(sequence)? },
            None => Self { ms: number(text)?, sequence: default_sequence },
        })
    }

    pub fn next(self) -> Option<Self> {
        u128::from(self).checked_add(1).map(Self::from)
    }

    pub fn previous(self) -> Option<Self> {
        u128::from(self).checked_sub(1).map(Self::from)
    }

    /// The bytes sort like the ids.
    pub fn to_bytes(self) -> [u8; 16] {
        u128::from(self).to_be_bytes()
    }
}

impl From<u128> for StreamId {
    fn from(number: u128) -> Self {
        Self { ms: (number >> 64) as u64, sequence: number as u64 }
    }
}

impl From<StreamId> for u128 {
    fn from(id: StreamId) -> Self {
        u128::from(id.ms) << 64 | u128::from(id.sequence)
    }
}

impl From<StreamId> for Reply {
    fn from(id: StreamId) -> Self {
        id.to_string().into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_sequence_covers_the_whole_millisecond() {
        let start = |text: &str| StreamId::parse_start(text.as_bytes()).unwrap().to_string();
        let end = |text: &str| StreamId::parse_end(text.as_bytes()).unwrap().to_string();
        assert_eq!([start("5"), start("(5"), start("(5-18446744073709551615")], ["5-0", "5-1", "6-0"]);
        assert_eq!([end("5"), end("(6-0")], ["5-18446744073709551615"; 2]);
    }

    #[test]
    fn invalid_ids_are_rejected() {
        for text in ["", "-", "+", "1-", "-1", "1-2-3", "1-*", "18446744073709551616"] {
            assert!(StreamId::parse(text.as_bytes()).is_err(), "{text}");
        }
        assert!(StreamId::parse_end(b"(0-0").is_err() && StreamId::parse_start(b"(-").is_err());
    }
}
