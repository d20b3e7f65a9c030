//! Random numbers from the operating system.

use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;

/// A random number that needs no system call. Do not use it for secrets.
pub fn fast_u64() -> u64 {
    RandomState::new().hash_one(())
}

/// Like [`fast_u64`].
pub fn fast_bytes<const N: usize>() -> [u8; N] {
    std::array::from_fn(|_| fast_u64() as u8)
}

pub trait Random: Send + Sync + std::fmt::Debug + 'static {
    fn fill(&self, bytes: &mut [u8]);

    fn bytes16(&self) -> [u8; 16] {
        let mut bytes = [0; 16];
        self.fill(&mut bytes);
        bytes
    }

    fn u64(&self) -> u64 {
        let mut bytes = [0; 8];
        self.fill(&mut bytes);
        u64::from_be_bytes(bytes)
    }
}

pub type SharedRandom = Arc<dyn Random>;

/// The random number generator of the operating system.
#[derive(Debug)]
pub struct SystemRandom;

impl SystemRandom {
    pub fn shared() -> SharedRandom {
        Arc::new(Self)
    }
}

impl Random for SystemRandom {
    fn fill(&self, bytes: &mut [u8]) {
        if let Err(error) = getrandom::fill(bytes) {
            // Continuing with predictable ids would be worse than stopping.
            panic!("cannot get random numbers from the kernel: {error}");
        }
    }
}
