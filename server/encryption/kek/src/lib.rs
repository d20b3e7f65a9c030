//! Key encryption keys (KEKs), which wrap data keys.
//!
//! A [`KekUri`] names the location of a KEK, and [`Kek::open`] loads the KEK. A [`Kek`] wraps and unwraps data keys,
//! with a deadline for each call. It also verifies each unwrapped key. A [`KekProvider`] holds the KEK itself. The KEK
//! comes from a [`file`] or an [`environment`] variable, or it stays in a [`kms`].
//!
//! Providers may be slow or unavailable. Do not call this crate from latency-critical code. This crate knows nothing
//! about clusters, logs or stores.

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
