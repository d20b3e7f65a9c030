//! The encoding of the records that other crates store. It is the encoding of the state machine (ADR 75).
//!
//! - A record is a struct with named fields. A bare number, list or enum cannot gain a field.
//! - [`decode`] encodes its result again and compares the bytes. Equal values must therefore have equal bytes: use
//!   `BTreeMap`, never `HashMap`.
//! - For the same reason, `#[serde(default)]` alone is not enough for a new field. Append an `Option` with
//!   `#[serde(default, skip_serializing_if = "Option::is_none")]`.
//! - serde treats `Vec<u8>` and `[u8; N]` as lists of numbers, which take up to twice the space. Use `Bytes`, or
//!   `#[serde(with = "serde_bytes")]`.
//! - A record that cannot be decoded is an error. A default in its place would hide the damage, and the next write
//!   would make the loss permanent.
//!
//! Each record has a test that calls `assert_format`, which needs the feature `testing` of this crate.

#[cfg(any(test, feature = "testing"))]
mod testing;

pub use crate::encoding::{DecodeError, decode, encode};
#[cfg(any(test, feature = "testing"))]
pub use testing::assert_format;
