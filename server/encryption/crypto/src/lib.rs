//! Data keys and the envelopes they encrypt.
//!
//! A node encrypts the values of its rows and the entries of its Raft logs, with separate keys. This crate is
//! the only place that handles key bytes:
//!
//! - [`KeyMaterial`] is a new or unwrapped data key. It can be wrapped, or turned into a [`Dek`].
//! - A [`Dek`] encrypts and authenticates data with AES-256-GCM. The result is an *envelope*.
//! - A [`WrappingKey`] encrypts data keys. Data keys leave the crate only in this wrapped form.
//!
//! AES-GCM is broken if one key uses a nonce twice. Each encryption therefore consumes a [`FreshNonce`], and a
//! [`NonceSource`] never creates the same nonce twice. Each envelope is also bound to its location: a [`RowContext`] or
//! an [`EntryContext`]. An envelope that was moved to another location cannot be decrypted.
//!
//! This crate does no I/O, has no clock and no source of randomness; callers pass in random bytes. Other
//! crates decide which key to use, and what to do when a nonce source is exhausted.

mod aead;
mod compress;
mod context;
mod envelope;
mod error;
mod file;
#[cfg(any(test, feature = "testing"))]
pub mod fuzz;
mod key;
mod nonce;
#[cfg(any(test, feature = "testing"))]
pub mod nonce_hooks;
#[cfg(not(any(test, feature = "testing")))]
#[path = "no_nonce_hooks.rs"]
mod nonce_hooks;
mod object;
mod raft;
mod storage;
#[cfg(test)]
mod tests;
mod wrapping;

pub use aead::cipher_name;
pub use context::{EntryContext, ROW_HEADER_BYTES, RowContext};
pub use envelope::{ENVELOPE_OVERHEAD_BYTES, EnvelopeHeader};
pub use error::{CryptoError, Result};
pub use file::{FILE_NONCE_BYTES, FileKey, FileSeal, FileSecret};
pub use key::{Dek, KeyMaterial, Raft, Storage, Usage};
pub use nonce::{FreshNonce, NONCES_PER_SOURCE, NonceSalt, NonceSource};
pub use object::{OBJECT_SALT_BYTES, OBJECT_TAG_BYTES};
pub use storage::{Compression, MAX_VALUE_BYTES};
pub use wrapping::{WrapContext, WrappingKey};
