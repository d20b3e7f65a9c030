//! Counts decryption failures by cause, for metrics.
//!
//! Waiting for a key to be unwrapped is normal and is not counted. Every counted failure indicates a real problem.

use std::sync::atomic::{AtomicU64, Ordering};

use elastickv_crypto::CryptoError;

use crate::error::KeyLookupError;

/// Why decryption failed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DecryptionFailure {
    /// The key is unknown to this node, or has another purpose.
    Key,
    /// The data was altered or moved.
    Integrity,
    /// The data is not a valid envelope of a supported version.
    Malformed,
}

impl DecryptionFailure {
    pub const ALL: [Self; 3] = [Self::Key, Self::Integrity, Self::Malformed];

    pub fn as_str(self) -> &'static str {
        match self {
            DecryptionFailure::Key => "key",
            DecryptionFailure::Integrity => "integrity",
            DecryptionFailure::Malformed => "malformed",
        }
    }
}

#[derive(Debug, Default)]
pub struct DecryptionFailureCounters {
    key: AtomicU64,
    integrity: AtomicU64,
    malformed: AtomicU64,
}

impl DecryptionFailureCounters {
    pub fn get(&self, failure: DecryptionFailure) -> u64 {
        self.counter(failure).load(Ordering::Relaxed)
    }

    pub fn record_lookup_error(&self, lookup: &KeyLookupError) {
        if !lookup.is_temporary() {
            self.increment(DecryptionFailure::Key);
        }
    }

    pub fn record_crypto_error(&self, error: &CryptoError) {
        let failure = match error {
            CryptoError::Integrity { .. } => DecryptionFailure::Integrity,
            CryptoError::OtherKey { .. } | CryptoError::OtherPurpose { .. } => DecryptionFailure::Key,
            _ => DecryptionFailure::Malformed,
        };
        self.increment(failure);
    }

    fn increment(&self, failure: DecryptionFailure) {
        self.counter(failure).fetch_add(1, Ordering::Relaxed);
    }

    fn counter(&self, failure: DecryptionFailure) -> &AtomicU64 {
        match failure {
            DecryptionFailure::Key => &self.key,
            DecryptionFailure::Integrity => &self.integrity,
            DecryptionFailure::Malformed => &self.malformed,
        }
    }
}

#[cfg(test)]
mod tests {
    use elastickv_types::{KeyId, Purpose};

    use super::*;

    #[test]
    fn only_real_failures_are_counted_by_cause() {
        let (failures, key) = (DecryptionFailureCounters::default(), KeyId::from_u32(7).expect("not zero"));
        let purpose = Purpose::Storage;
        failures.record_lookup_error(&KeyLookupError::NotUnwrapped { key, purpose });
        failures.record_lookup_error(&KeyLookupError::Unknown { key, purpose });
        failures.record_crypto_error(&CryptoError::Integrity { key });
        failures.record_crypto_error(&CryptoError::Integrity { key });
        failures.record_crypto_error(&CryptoError::ShortEnvelope { len: 1 });
        assert_eq!(DecryptionFailure::ALL.map(|failure| failures.get(failure)), [1, 2, 1]);
    }
}
