//! Expiry of versions (time to live).
//!
//! A version may have an expiry time, in Unix milliseconds; zero means never. From that time on, the version
//! is hidden. The expiry time is compared with the timestamp of a read, never with a clock. A read at a given
//! timestamp therefore returns the same data on every replica, at any time.

use std::time::Duration;

use elastickv_types::{Timestamp, millis};

/// The expiry time of a version that never expires.
pub const NEVER: u64 = 0;

/// Computes the expiry time of a version from its commit timestamp and its time to live.
///
/// With a time to live below one millisecond, the version expires in the millisecond of its commit. If the
/// expiry time overflows, the version never expires.
pub fn expire_at(commit_ts: Timestamp, ttl: Duration) -> u64 {
    commit_ts.unix_ms().saturating_add(millis(ttl)).max(1)
}

/// Whether a version has expired for a reader at this timestamp.
pub fn is_expired(expire_at: u64, at: Timestamp) -> bool {
    expire_at != NEVER && at.unix_ms() >= expire_at
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_version_expires_at_the_start_of_its_millisecond() {
        let commit_ts = Timestamp::from_u64((1_000 << 16) | 7);
        let expire_at = expire_at(commit_ts, Duration::from_millis(5));
        assert_eq!(expire_at, 1_005);
        assert!(!is_expired(expire_at, Timestamp::from_u64((1_005 << 16) - 1)));
        assert!(is_expired(expire_at, Timestamp::from_unix_ms(1_005)));
        assert!(!is_expired(NEVER, Timestamp::MAX));
    }

    #[test]
    fn a_zero_ttl_is_not_mistaken_for_no_expiry() {
        assert_eq!(expire_at(Timestamp::ZERO, Duration::ZERO), 1);
        assert!(!is_expired(expire_at(Timestamp::from_unix_ms(9), Duration::MAX), Timestamp::MAX));
    }
}
