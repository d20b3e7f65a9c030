//! Key encryption keys (KEKs), which wrap data keys.
//!
//! A [`KekUri`] names the location of a key, and [`Kek::open`] loads it. A [`Kek`] wraps and unwraps data keys, with a
//! deadline for each call, and verifies that an unwrapped key is the requested one. A [`KekProvider`] holds the KEK,
//! which comes from a [`file`] or an [`environment`] variable, or stays in a [`kms`].
//!
//! Providers may be slow or unavailable, so code that must not wait does not call this crate. This crate
//! knows nothing of clusters, logs or stores.

pub mod environment;
mod error;
pub mod file;
#[cfg(any(test, feature = "testing"))]
pub mod fuzz;
pub mod kms;
mod local;
mod open;
mod provider;
#[cfg(test)]
mod tests;
mod uri;

pub use error::{InvalidKekUri, InvalidKeyFile, InvalidKeyText, KekError, Result};
pub use provider::{Kek, KekProvider, WrappedDataKey};
pub use uri::KekUri;
