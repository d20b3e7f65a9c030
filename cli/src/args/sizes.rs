//! The values of options that are sizes or rates.

use std::fmt;
use std::num::NonZeroU64;
use std::str::FromStr;

use elastickv_types::size::{self, UNITS};

/// Bytes per second. `None` means unlimited.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RateLimit(pub Option<u64>);

impl RateLimit {
    /// The number that is sent to the server. Zero means unlimited.
    pub fn to_wire(self) -> u64 {
        self.0.unwrap_or(0)
    }
}

impl fmt::Display for RateLimit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some(bytes) = self.0 else { return f.write_str("unlimited") };
        let fitting = UNITS.iter().find(|(_, unit)| bytes.is_multiple_of(*unit));
        fitting.map_or(Ok(()), |(name, unit)| write!(f, "{}{name}/s", bytes / unit))
    }
}

impl FromStr for RateLimit {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match (text, size(text.trim_suffix("/s"))) {
            ("unlimited", _) => Ok(RateLimit(None)),
            (_, Some(bytes)) => Ok(RateLimit(Some(bytes.get()))),
            _ => Err(format!("{text:?} is not a rate, such as 20MiB/s, 512KiB/s or unlimited")),
        }
    }
}

/// Parses a number of bytes, such as `20MiB`. The unit is required.
pub fn size(text: &str) -> Option<NonZeroU64> {
    size::parse(text).ok().filter(|_| text.ends_with('B')).and_then(NonZeroU64::new)
}

pub fn rate(text: &str) -> Result<NonZeroU64, String> {
    let bytes = text.trim().strip_suffix("/s").and_then(size);
    bytes.ok_or_else(|| format!("{text:?} is not a rate, such as 50MiB/s"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_read_rates() {
        assert_eq!(rate("50MiB/s").map(NonZeroU64::get), Ok(50 << 20));
        assert_eq!(rate("1 KiB/s").map(NonZeroU64::get), Ok(1024));
        for bad in ["50", "50MiB", "0B/s", "MiB/s", "1.5MiB/s", "99999999999GiB/s"] {
            assert!(rate(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn parses_rates() {
        let rate = |text: &str| text.parse::<RateLimit>();
        assert_eq!(rate("20MiB/s"), Ok(RateLimit(Some(20 << 20))));
        assert_eq!(rate("512KiB"), Ok(RateLimit(Some(512 << 10))));
        assert_eq!(rate("unlimited"), Ok(RateLimit(None)));
        for text in ["20MiB/s", "512KiB/s", "7B/s", "1GiB/s", "unlimited"] {
            assert_eq!(rate(text).unwrap().to_string(), text);
        }
        for bad in ["", "0B", "20", "20MB/s", "-1KiB", "fast", "99999999999GiB"] {
            assert!(rate(bad).is_err(), "{bad}");
        }
    }
}
