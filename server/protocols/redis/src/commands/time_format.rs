//! The units of expiry times, which keys, strings and hashes share.

use crate::context::Context;
use crate::error::CommandError;

/// How an argument or a reply expresses an expiry time.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TimeFormat {
    Seconds,
    Milliseconds,
    UnixSeconds,
    UnixMilliseconds,
}

impl TimeFormat {
    pub const KEYWORDS: &[(&str, Self)] = &[
        ("ex", Self::Seconds),
        ("px", Self::Milliseconds),
        ("exat", Self::UnixSeconds),
        ("pxat", Self::UnixMilliseconds),
    ];

    /// Returns `None` after an overflow.
    pub fn to_unix_ms(self, time: i64, context: &Context<'_>) -> Option<i64> {
        // A time to live of zero must end at once.
        let (origin_ms, unit_ms) =
            self.origin_and_unit(if time > 0 { context.ttl_start_ms() } else { context.now_ms() });
        time.checked_mul(unit_ms.into())?.checked_add_unsigned(origin_ms)
    }

    /// Rounds to the nearest unit.
    pub fn express(self, unix_ms: u64, context: &Context<'_>) -> u64 {
        let (origin_ms, unit_ms) = self.origin_and_unit(context.ttl_start_ms());
        unix_ms.saturating_sub(origin_ms).saturating_add(u64::from(unit_ms / 2)) / u64::from(unit_ms)
    }

    pub fn express_rounded_up(self, unix_ms: u64, context: &Context<'_>) -> u64 {
        let (origin_ms, unit_ms) = self.origin_and_unit(context.ttl_start_ms());
        unix_ms.saturating_sub(origin_ms).div_ceil(unit_ms.into())
    }

    fn origin_and_unit(self, now_ms: u64) -> (u64, u32) {
        match self {
            Self::Seconds => (now_ms, 1000),
            Self::Milliseconds => (now_ms, 1),
            Self::UnixSeconds => (0, 1000),
            Self::UnixMilliseconds => (0, 1),
        }
    }
}

pub fn invalid_expire_time(command: &str) -> CommandError {
    CommandError::new(format!("ERR invalid expire time in '{command}' command"))
}
