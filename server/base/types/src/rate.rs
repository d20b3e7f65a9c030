use std::num::NonZeroU64;

use serde::{Deserialize, Serialize};

/// A rate in bytes per second; never zero.
#[derive(
    Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, derive_more::Display, Serialize, Deserialize,
)]
#[display("{_0} bytes/s")]
pub struct ByteRate(NonZeroU64);

impl ByteRate {
    pub fn from_u64(bytes_per_second: u64) -> Option<Self> {
        NonZeroU64::new(bytes_per_second).map(Self)
    }

    pub fn get(self) -> u64 {
        self.0.get()
    }
}

impl From<ByteRate> for NonZeroU64 {
    fn from(rate: ByteRate) -> Self {
        rate.0
    }
}
