//! The value of options that select a state of the data, such as `--at`.

use std::str::FromStr;
use std::time::Duration;

use elastickv_types::{Timestamp, millis};

use crate::output::amounts::unix_ms;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PointInTime {
    Timestamp(Timestamp),
    UnixMs(u64),
    Ago(Duration),
}

/// Commit timestamps contain their time. A smaller number would be a time in 1970, so it is probably Unix time.
const MIN_TIMESTAMP: u64 = 1 << 48;

impl FromStr for PointInTime {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let timestamp = text.parse().ok().filter(|raw| *raw >= MIN_TIMESTAMP).map(Timestamp::from_u64);
        let ago = || humantime::parse_duration(text.strip_suffix("ago")?.trim()).ok().map(Self::Ago);
        timestamp.map(Self::Timestamp).or_else(ago).or_else(|| unix_ms(text).map(Self::UnixMs)).ok_or(
            "expected '10m ago', a time with its zone such as 2026-11-21T08:15:00Z, or a commit timestamp",
        )
    }
}

impl PointInTime {
    pub fn unix_ms(self, now_ms: u64) -> u64 {
        match self {
            Self::Timestamp(at) => at.unix_ms(),
            Self::UnixMs(unix_ms) => unix_ms,
            Self::Ago(age) => now_ms.saturating_sub(millis(age)),
        }
    }

    /// For a time, this is the last timestamp of its millisecond. It is never zero, which means "now" in requests.
    pub fn timestamp(self, now_ms: u64) -> u64 {
        match self {
            Self::Timestamp(at) => at.get(),
            time => Timestamp::from_unix_ms(time.unix_ms(now_ms) + 1).previous().get(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_ages_times_and_timestamps() {
        let now_ms = 1_795_248_900_000;
        let time = |text: &str| text.parse::<PointInTime>().map(|at| at.unix_ms(now_ms)).ok();
        assert_eq!(time("1h 10m ago"), Some(now_ms - 4_200_000));
        assert_eq!(time("2026-11-21T08:15:00Z"), Some(now_ms));
        assert_eq!(time("2026-11-21T17:15:00.250+09:00"), Some(now_ms + 250));
        assert_eq!(time(&Timestamp::from_unix_ms(now_ms).get().to_string()), Some(now_ms));
        for ambiguous in ["10m", "2026-11-21T08:15:00", "1795248900", "1795248900000", "0", "ago", ""] {
            assert_eq!(time(ambiguous), None, "{ambiguous}");
        }
    }
}
