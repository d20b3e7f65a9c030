//! Commit timestamps and durations.

use std::time::Duration;

const LOGICAL_BITS: u32 = 16;

/// Converts a duration to whole milliseconds. Saturates at `u64::MAX`.
pub fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// A short duration for people: `2.0s`, `45s`, `12m`, `3h`, `9d`.
pub fn duration_text(time: Duration) -> String {
    let seconds = time.as_secs();
    match seconds {
        0..=9 => format!("{}.{}s", seconds, time.subsec_millis() / 100),
        10..=119 => format!("{seconds}s"),
        120..=7_199 => format!("{}m", seconds / 60),
        7_200..=172_799 => format!("{}h", seconds / 3_600),
        _ => format!("{}d", seconds / 86_400),
    }
}

/// A hybrid timestamp: Unix time in milliseconds (48 bits) and a logical counter (16 bits).
#[derive(
    Clone,
    Copy,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    Debug,
    Default,
    derive_more::Display,
    serde::Serialize,
    serde::Deserialize,
)]
pub struct Timestamp(u64);

impl Timestamp {
    pub const ZERO: Timestamp = Timestamp(0);
    pub const MAX: Timestamp = Timestamp(u64::MAX);

    pub const fn from_u64(raw: u64) -> Self {
        Self(raw)
    }

    /// The first timestamp of a millisecond, or the maximum if `ms` is out of range.
    pub const fn from_unix_ms(ms: u64) -> Self {
        match ms >> (u64::BITS - LOGICAL_BITS) {
            0 => Self(ms << LOGICAL_BITS),
            _ => Self::MAX,
        }
    }

    pub const fn get(self) -> u64 {
        self.0
    }

    pub const fn unix_ms(self) -> u64 {
        self.0 >> LOGICAL_BITS
    }

    /// The next timestamp; `None` if this is the highest timestamp.
    pub const fn next(self) -> Option<Self> {
        self.checked_add(1)
    }

    /// The next timestamp. Saturates at the maximum timestamp.
    pub const fn saturating_next(self) -> Self {
        Self(self.0.saturating_add(1))
    }

    /// The previous timestamp. Saturates at zero.
    pub const fn previous(self) -> Self {
        Self(self.0.saturating_sub(1))
    }

    /// The timestamp `count` steps later; `None` on overflow.
    pub const fn checked_add(self, count: u64) -> Option<Self> {
        match self.0.checked_add(count) {
            Some(raw) => Some(Self(raw)),
            None => None,
        }
    }

    /// Adds `ms` milliseconds. Saturates at the maximum timestamp.
    pub const fn saturating_add_ms(self, ms: u64) -> Self {
        Self(self.0.saturating_add(Self::from_unix_ms(ms).0))
    }

    /// Subtracts `ms` milliseconds. Saturates at zero.
    pub const fn saturating_sub_ms(self, ms: u64) -> Self {
        Self(self.0.saturating_sub(Self::from_unix_ms(ms).0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_upper_bits_are_milliseconds() {
        let stamp = Timestamp::from_unix_ms(1_700_000_000_123);
        assert_eq!(stamp.unix_ms(), 1_700_000_000_123);
        assert_eq!(stamp.next().map(Timestamp::unix_ms), Some(1_700_000_000_123));
        assert_eq!(Timestamp::MAX.next(), None);
    }

    #[test]
    fn arithmetic_saturates() {
        let stamp = Timestamp::from_u64((7 << LOGICAL_BITS) | 5);
        assert_eq!(stamp.saturating_add_ms(3), Timestamp::from_u64((10 << LOGICAL_BITS) | 5));
        assert_eq!(stamp.saturating_sub_ms(3), Timestamp::from_u64((4 << LOGICAL_BITS) | 5));
        assert_eq!(stamp.saturating_sub_ms(8), Timestamp::ZERO);
        for ms in [1 << 48, u64::MAX] {
            assert_eq!(Timestamp::from_unix_ms(ms), Timestamp::MAX);
            assert_eq!(stamp.saturating_add_ms(ms), Timestamp::MAX);
            assert_eq!(stamp.saturating_sub_ms(ms), Timestamp::ZERO);
        }
        assert_eq!(Timestamp::from_unix_ms((1 << 48) - 1).saturating_add_ms(1), Timestamp::MAX);
    }
}
