//! Test hooks. A test can observe all nonces, and can make a nonce source start close to its last nonce.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

use elastickv_types::KeyId;

use crate::aead::NONCE_BYTES;

type Observer = Box<dyn Fn(KeyId, &[u8; NONCE_BYTES]) + Send + Sync>;

static OBSERVER: OnceLock<Observer> = OnceLock::new();
static FIRST_COUNTER: AtomicU64 = AtomicU64::new(1);

/// Calls `observer` with each nonce that this process creates, before the nonce is used.
pub fn observe(observer: impl Fn(KeyId, &[u8; NONCE_BYTES]) + Send + Sync + 'static) {
    OBSERVER.get_or_init(|| Box::new(observer));
}

/// Makes new nonce sources skip all nonces before this counter value.
pub fn begin_at(counter: u64) {
    FIRST_COUNTER.store(counter, Ordering::SeqCst);
}

pub(crate) fn skipped_nonces() -> u64 {
    FIRST_COUNTER.load(Ordering::SeqCst).saturating_sub(1)
}

pub(crate) fn created(key: KeyId, nonce: &[u8; NONCE_BYTES]) {
    if let Some(observer) = OBSERVER.get() {
        observer(key, nonce);
    }
}
